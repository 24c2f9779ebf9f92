//! Empty sites challenge an idle original that they cannot reach.
//!
//! The peers run the product's bootstrap. A server's own poll does real I/O, so the operator calls
//! `Locations::decide` for the original.

use quorate_policy::epochs::{Contents, Locations, Observation, POLL, SHORT_WAIT, Server, Step};
use tokio::time::sleep;

use super::bucket::{Bucket, LOCATION};
use super::{BOUND, Operator};
use crate::faults;
use crate::world::{Broken, pick};

const ONE_SUCCESSOR: &str = "one successor";
const STOPPED: &str = "replaced means stopped";

impl Operator {
    pub(super) async fn challenge(&mut self, backups: &Bucket) -> Result<(), Broken> {
        let bucket = backups.without_signs_of_life();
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

/// One poll of the original.
fn answer(bucket: &Bucket) -> Step {
    let contents = Contents::default();
    let seen = Observation { location: LOCATION.to_owned(), last: bucket.last_epoch(), contents };
    let step = Locations::new(&bucket.origin.cluster_id, "", LOCATION, &[]).decide(&seen, &Server::default());
    if let Step::Create(next) = &step {
        bucket.create_epoch(next);
    }
    step
}
