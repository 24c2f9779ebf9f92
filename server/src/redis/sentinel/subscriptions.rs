//! A connection's subscriptions to the events of Sentinel. There are no other channels.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_redis::{Reply, glob_matches};
use tokio::sync::broadcast::Receiver;
use tokio::sync::broadcast::error::RecvError;

use super::{Announcement, Sentinel};
use crate::redis::listeners::Mode;

/// Maximum number of channels and patterns of a connection.
const MAX_SUBSCRIPTIONS: usize = 64;
/// Maximum length of a channel or a pattern, in bytes.
const MAX_LENGTH: usize = 64;

#[derive(Default)]
pub(in crate::redis) struct Subscriptions {
    channels: BTreeSet<Bytes>,
    patterns: BTreeSet<Bytes>,
    /// Exists while there is a subscription.
    announcements: Option<Receiver<Announcement>>,
}

impl Subscriptions {
    pub(in crate::redis) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The numbers of channels and of patterns.
    pub(in crate::redis) fn counts(&self) -> (usize, usize) {
        (self.channels.len(), self.patterns.len())
    }

    fn len(&self) -> usize {
        self.channels.len() + self.patterns.len()
    }

    /// Carries out `SUBSCRIBE`, `PSUBSCRIBE`, `UNSUBSCRIBE` or `PUNSUBSCRIBE` for `names`. Returns a
    /// confirmation for each name, or one error.
    pub(in crate::redis) fn change(
        &mut self,
        sentinel: &Sentinel,
        mode: Mode,
        command: &str,
        names: &[&[u8]],
    ) -> Vec<Reply> {
        let (of_patterns, adds) = (command.starts_with('P'), !command.ends_with("UNSUBSCRIBE"));
        // Some clients subscribe to a channel of their own on every sentinel.
        if adds && mode == Mode::Standalone && !names.iter().all(|name| is_of_sentinel(name)) {
            return vec![Reply::error(format!(
                "{command} is not supported for this channel: Quorate stores only strings, and publishes only \
                 the events of Sentinel. To follow changes of keys, use a watch"
            ))];
        }
        if adds && names.iter().any(|name| name.len() > MAX_LENGTH) {
            return vec![Reply::error(format!("a channel or a pattern has at most {MAX_LENGTH} bytes"))];
        }
        if names.len() + if adds { self.len() } else { 0 } > MAX_SUBSCRIPTIONS {
            return vec![Reply::error(format!("a connection has at most {MAX_SUBSCRIPTIONS} subscriptions"))];
        }
        let names: Vec<Bytes> = match names {
            [] => self.set(of_patterns).iter().cloned().collect(),
            names => names.iter().copied().map(Bytes::copy_from_slice).collect(),
        };
        let confirm = |name, count: usize| {
            Reply::Push(vec![Reply::bulk(command.to_ascii_lowercase()), name, Reply::Integer(count as i64)])
        };
        let mut replies = Vec::new();
        for name in names {
            let set = self.set(of_patterns);
            if adds {
                set.insert(name.clone());
            } else {
                set.remove(&name);
            }
            replies.push(confirm(Reply::Bulk(name), self.len()));
        }
        if replies.is_empty() {
            replies.push(confirm(Reply::Null, self.len()));
        }
        let receiver = self.announcements.take().unwrap_or_else(|| sentinel.announcements.subscribe());
        self.announcements = (!self.is_empty()).then_some(receiver);
        replies
    }

    fn set(&mut self, of_patterns: bool) -> &mut BTreeSet<Bytes> {
        if of_patterns { &mut self.patterns } else { &mut self.channels }
    }

    /// Waits for the next announcement, and returns its messages for these subscriptions, which may be
    /// none. Nothing is lost if the future is dropped.
    pub(in crate::redis) async fn next(&mut self) -> Vec<Reply> {
        while let Some(announcements) = &mut self.announcements {
            match announcements.recv().await {
                Ok(announcement) => return self.messages(&announcement),
                Err(RecvError::Lagged(_)) => {}
                Err(RecvError::Closed) => break,
            }
        }
        std::future::pending().await
    }

    fn messages(&self, announcement: &[(&'static str, String)]) -> Vec<Reply> {
        let mut messages = Vec::new();
        for (channel, text) in announcement {
            let event = [Reply::bulk(*channel), Reply::bulk(text.clone())];
            if self.channels.contains(channel.as_bytes()) {
                messages.push(Reply::Push([&[Reply::bulk("message")][..], &event].concat()));
            }
            for pattern in self.patterns.iter().filter(|pattern| glob_matches(pattern, channel.as_bytes())) {
                let head = [Reply::bulk("pmessage"), Reply::Bulk(pattern.clone())];
                messages.push(Reply::Push([head, event.clone()].concat()));
            }
        }
        messages
    }
}

/// Whether a channel or a pattern is meant for Sentinel, whose events begin with a sign. A subscriber to
/// any other channel would wait for ever. node-redis asks for `switch-master` without the sign.
fn is_of_sentinel(name: &[u8]) -> bool {
    matches!(name, [b'+' | b'-', ..] | [b'[', b'+' | b'-', ..] | b"*" | b"switch-master")
}
