//! The events of the cluster itself, such as elections and repairs.

use std::collections::HashSet;

use quorate_api::events::{ClusterEvent, ClusterEvents};
use quorate_api::paths;

use super::{Client, Reply, Result};

/// A [`ClusterEventReader`] begins to forget ids at this number. A server keeps half as many events.
const REMEMBERED: usize = 2_000;

impl Client {
    /// What has happened to the cluster, oldest first: the newest `limit` events, or all that the
    /// answering server keeps. This also works without a primary.
    ///
    /// ```no_run
    /// # async fn example(client: quorate_client::Client) -> quorate_client::Result<()> {
    /// for event in &client.cluster_events(Some(20)).await?.events {
    ///     println!("{} {}: {}", event.server, event.kind.as_str(), event.cause);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn cluster_events(&self, limit: Option<u32>) -> Result<Reply<ClusterEvents>> {
        self.get_events(Vec::from_iter(limit.map(|limit| ("limit", limit.to_string())))).await
    }

    async fn get_events(&self, query: Vec<(&str, String)>) -> Result<Reply<ClusterEvents>> {
        self.get(paths::cluster::EVENTS, query).await
    }
}

/// Returns each event of a cluster once, whichever servers answer.
///
/// ```no_run
/// # async fn example(client: quorate_client::Client) -> quorate_client::Result<()> {
/// let mut reader = quorate_client::ClusterEventReader::default();
/// loop {
///     for event in reader.read(&client).await? {
///         println!("{} {}: {}", event.server, event.kind.as_str(), event.cause);
///     }
///     tokio::time::sleep(std::time::Duration::from_millis(200)).await;
/// }
/// # }
/// ```
#[derive(Debug, Clone, Default)]
pub struct ClusterEventReader {
    cursor: Option<String>,
    /// The ids that servers have sent lately, and before that.
    recent: HashSet<String>,
    older: HashSet<String>,
}

impl ClusterEventReader {
    /// Returns the events that no earlier call has returned, oldest first. It does not wait for new
    /// ones. After an error, call it again: nothing was skipped.
    pub async fn read(&mut self, client: &Client) -> Result<Vec<ClusterEvent>> {
        let query = Vec::from_iter(self.cursor.clone().map(|cursor| ("after", cursor)));
        Ok(self.take_new(client.get_events(query).await?.data))
    }

    fn take_new(&mut self, ClusterEvents { mut events, cursor, .. }: ClusterEvents) -> Vec<ClusterEvent> {
        events.retain(|event| self.recent.insert(event.id.clone()) && !self.older.contains(&event.id));
        self.cursor = Some(cursor);
        if self.recent.len() >= REMEMBERED {
            // The next answer has all events that are still kept, so their ids become recent again.
            (self.older, self.cursor) = (std::mem::take(&mut self.recent), None);
        }
        events
    }
}

#[cfg(test)]
mod tests {
    use quorate_api::events::EventKind;

    use super::*;

    #[test]
    fn an_old_event_is_not_repeated_after_many_others() {
        let mut reader = ClusterEventReader::default();
        let mut returned = Vec::new();
        for number in 1..=3 * REMEMBERED {
            // The server keeps event 0 and the newest one. In the end, another server answers.
            let old = (reader.cursor.is_none() || number == 3 * REMEMBERED).then_some(0);
            let event = |id: usize| {
                ClusterEvent::new(id.to_string(), 0, EventKind::Dead, String::new(), String::new())
            };
            let mut answer = ClusterEvents::default();
            answer.events = old.into_iter().chain([number]).map(event).collect();
            returned.extend(reader.take_new(answer).into_iter().map(|event| event.id));
        }
        assert!(returned.into_iter().eq((0..=3 * REMEMBERED).map(|id| id.to_string())));
        assert!(reader.recent.len() + reader.older.len() <= 2 * REMEMBERED);
    }
}
