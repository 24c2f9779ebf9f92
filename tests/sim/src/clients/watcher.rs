//! A client that watches the journal. The Rust client resumes the watch when a server fails. The
//! watcher also ends it at random times, and later resumes it from its position, as a program does
//! after a restart.

use std::rc::Rc;
use std::time::Duration;

use quorate_client::{Client, Position};
use quorate_service::Service as _;
use rand::{random_bool, random_range};
use tokio::time::{Instant, sleep, timeout_at};

use super::mix::pick;
use super::recorder::Recorder;
use crate::cluster::Cluster;
use crate::history::Watch;
use crate::http;
use crate::journal::{Entry, Journal};
use crate::world::trace;

/// The longest time for which a watch stays open. A server sends its position every 5 s.
const MAX_OPEN: Duration = Duration::from_secs(8);
const MAX_CLOSED: Duration = Duration::from_secs(1);

/// The process of a watcher. It runs until it is killed.
pub(super) async fn run(cluster: &'static Cluster, recorder: Rc<Recorder>) {
    let key = rand::random::<bool>().then(|| recorder.mix.key());
    let number = recorder.history.borrow().watches.len();
    recorder.history.borrow_mut().watches.push(Watch { key, ..Watch::default() });
    let topic = key.map(|key| key.to_string());
    let any = http::client(Client::builder().servers(cluster.urls()));
    let mut position = Position::after(0);
    loop {
        let client = if random_bool(0.5) { any.node(pick(&cluster.machines).name()) } else { any.clone() };
        trace!("watch {number} resumes after {position}");
        let mut watch = client.watch(Journal::NAME, topic.as_deref().as_slice(), Some(position));
        let end = Instant::now() + random_range(Duration::ZERO..MAX_OPEN);
        loop {
            let next = timeout_at(end, watch.next()).await;
            position = watch.position().unwrap_or(position);
            let recorded = &mut recorder.history.borrow_mut().watches[number];
            recorded.position = position.revision;
            let Ok(Ok(event)) = next else { break };
            trace!("watch {number} returns {}", event.position);
            let change = serde_json::from_value(event.data).expect("an event is a change");
            recorded.events.push(Entry { revision: event.position.revision, change });
        }
        drop(watch);
        sleep(random_range(Duration::ZERO..MAX_CLOSED)).await;
    }
}
