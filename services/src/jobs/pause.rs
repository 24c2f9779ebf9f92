//! Pauses and resumes a queue, for the service `queues`.

use quorate_service::{Context, Refusal, Tables};
use serde::{Deserialize, Serialize};

use super::editor::{QueueEditor, ensure_queue};
use super::stored::{PAUSED, SERVICE, is_paused};
use super::{check_queue, query};

/// The reply to `pause` and `resume`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Paused {
    /// Whether the queue is paused now.
    pub paused: bool,
    /// False if the queue was in that state already.
    pub changed: bool,
    /// Whether the pause has created the queue.
    pub created: bool,
}

/// The event on `paused:QUEUE`.
#[derive(Serialize)]
struct PausedEvent {
    paused: bool,
}

pub(crate) fn pause(
    tables: &mut Tables<'_>,
    context: &mut Context<'_>,
    name: &String,
) -> Result<Paused, Refusal> {
    check_queue(name)?;
    let created = query::queue(tables, name).is_err();
    let changed = !is_paused(tables, name);
    if changed {
        ensure_queue(tables, name)?;
        QueueEditor::open(tables, context, name).close();
        tables.put(&PAUSED, name, &());
        context.emit_for(SERVICE, format!("paused:{name}"), &PausedEvent { paused: true });
    }
    Ok(Paused { paused: true, changed, created })
}

pub(crate) fn resume(
    tables: &mut Tables<'_>,
    context: &mut Context<'_>,
    name: &String,
) -> Result<Paused, Refusal> {
    query::queue(tables, name)?;
    let changed = is_paused(tables, name);
    if changed {
        tables.remove(&PAUSED, name);
        context.emit_for(SERVICE, format!("paused:{name}"), &PausedEvent { paused: false });
        let mut editor = QueueEditor::open(tables, context, name);
        editor.wake_workers();
        editor.close();
    }
    Ok(Paused { paused: false, changed, created: false })
}
