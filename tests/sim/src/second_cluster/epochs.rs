//! Empty sites challenge an idle original that they cannot reach.
//!
//! The peers run the product's bootstrap. A server's own look at its home does real I/O, so the operator calls
//! `decide` for the original.

use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use quorate_policy::epochs::{POLL, Party, SHORT_WAIT, Server, Step, decide};
use tokio::time::sleep;

use super::bucket::Bucket;
use super::{BOUND, Operator};
use crate::faults;
use crate::world::{Broken, pick};

const ONE_SUCCESSOR: &str = "one successor";
const STOPPED: &str = "replaced means stopped";

impl Operator {
    pub(super) async fn challenge(&mut self, backups: &Bucket) -> Result<(), Broken> {
        // Without known voters or an archive that grows, only the epochs show that the original lives.
        let bucket = Arc::new(Bucket {
            origin: backups.origin.clone(),
            snapshot: backups.snapshot.clone(),
            voters: Vec::new(),
            lost: OnceLock::from(Duration::ZERO),
            epochs: Mutex::default(),
        });
        answer(&bucket);
        faults::tell(None, "a second site starts beside the idle original");
        self.restore(self.second, &bucket, false);
        for _ in 0..8 {
            sleep(POLL).await;
            answer(&bucket);
        }
        faults::tell(None, "the original loses its uplink, and a peer of the second site restarts");
        pick(&mut self.rng, self.second).cut_power();
        self.start(self.second);
        sleep(SHORT_WAIT * 3).await;
        if self.restored() > 0 {
            return Err(Broken::new(ONE_SUCCESSOR, "a site has restored a cluster that answered it"));
        }

        faults::tell(None, "three sites of one machine each start at once");
        self.second.iter().for_each(|machine| self.start_empty(&[machine], &bucket, false));
        sleep(BOUND / 2).await;
        if self.restored() != 1 {
            return Err(Broken::new(ONE_SUCCESSOR, format!("{} sites have restored", self.restored())));
        }
        match answer(&bucket) {
            Step::Stop => Ok(()),
            step => Err(Broken::new(STOPPED, format!("when its uplink returns, the original does {step:?}"))),
        }
    }

    fn restored(&self) -> usize {
        self.second.iter().filter(|machine| machine.node().is_some()).count()
    }
}

/// One look of the original at its home.
fn answer(bucket: &Bucket) -> Step {
    let original = Party {
        cluster: bucket.origin.cluster_id.clone(),
        server: Some(Server::default()),
        ..Party::default()
    };
    let step = decide(&bucket.last_epoch(), &original, None);
    if let Step::Create(next) = &step {
        bucket.create_epoch(next);
    }
    step
}
