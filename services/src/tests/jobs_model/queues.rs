//! The steps that use the service `queues`.

use quorate_machine::delta::Command as Delta;
use quorate_service::{Service as _, codec};

use super::{BACKOFF, Model};
use crate::jobs::State;
use crate::queues::{Command, Queues, Reply, Submit};
use crate::tests::decoded;

impl Model {
    fn send_to_queues(&mut self, command: &Command) -> Result<Reply, String> {
        let delta = Delta::sessionless(Queues::NAME, codec::encode(command));
        decoded(&self.replicas.apply(self.time, &[delta])[0].result)
    }

    /// `key` is both the job's key and its unique key.
    pub(super) fn submit_unique(&mut self, key: &'static str, time: u64) {
        let submit = Submit {
            key: Some(key.to_owned()),
            priority: 4,
            attempts: 2,
            backoff_ms: BACKOFF,
            unique_for_ms: Some(time),
            ..Submit::new("q", "", key)
        };
        let Ok(Reply::Submitted(reply)) = self.send_to_queues(&Command::Submit(submit)) else {
            panic!("the submission failed")
        };
        if let Some((first, until)) = self.unique.get(key)
            && *until > self.time
            && self.jobs[first].state != State::Cancelled
        {
            return assert_eq!((reply.id, reply.created), (*first, false));
        }
        assert!(reply.created);
        if let Some((cancelled, until)) = self.unique.insert(key, (reply.id, self.time + time))
            && until > self.time
        {
            self.succeeded.push(cancelled);
        }
        self.add_job(reply.id, Some(key), 4, 0, 2);
    }

    pub(super) fn set_paused(&mut self, paused: bool) {
        let (queue, exists) = ("q".to_owned(), self.ask("queues", "")["queues"][0].is_object());
        match self.send_to_queues(&if paused { Command::Pause { queue } } else { Command::Resume { queue } })
        {
            Ok(Reply::Paused(reply)) => {
                assert_eq!(
                    (reply.paused, reply.changed, reply.created),
                    (paused, paused != self.paused, !exists)
                );
            }
            refused => assert_eq!((refused, paused, exists), (Err("unknown_queue".to_owned()), false, false)),
        }
        self.paused = paused;
    }
}
