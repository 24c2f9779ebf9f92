//! Keeps a restored or cloned cluster from repeating work.

use std::ops::{Bound, ControlFlow};

use quorate_service::{Context, Tables};

use super::details::DETAILS;
use super::editor::{JOBS, QUEUES, QueueEditor};
use super::stored::{PAUSED, State};

const MAY_HAVE_STARTED: &str = "it may have started before the restore, and it may start at most once";

/// Makes a dead letter of each at-most-once job that was due before now. Its claim may be among the lost writes.
pub(super) fn end_at_most_once(tables: &mut Tables<'_>, context: &mut Context<'_>) {
    let mut ids = Vec::new();
    tables.range(&DETAILS, (Bound::Unbounded, Bound::Unbounded), |id, details| {
        ids.extend(details.at_most_once.then_some(id));
        ControlFlow::Continue(())
    });
    for id in ids {
        // A new dead letter can evict an older ended job.
        let Some(mut job) = tables.get(&JOBS, &id) else { continue };
        if matches!(job.state, State::Waiting | State::Delayed | State::Ready) && job.due_ms <= context.time()
        {
            MAY_HAVE_STARTED.clone_into(&mut job.error);
            let mut editor = QueueEditor::open(tables, context, &job.queue);
            editor.end(id, &mut job, State::Dead);
            editor.close();
        }
    }
}

pub(super) fn pause_all(tables: &mut Tables<'_>) {
    let mut names = Vec::new();
    tables.range(&QUEUES, (Bound::Unbounded, Bound::Unbounded), |name, _| {
        names.push(name);
        ControlFlow::Continue(())
    });
    for name in names {
        tables.put(&PAUSED, &name, &());
    }
}
