//! Keeps the events in `DIR/events.jsonl`, so that they survive a restart of all servers.
//!
//! The file has one event in each line. It is never synced, so it does not compete with the log. A
//! damaged line is skipped, and no error stops the server: the other servers have the events, too.
//!
//! The file is opened once and changed in place. A new file could appear in a directory that
//! somebody has just emptied or unmounted, and would keep the next server from starting there.

use std::io::{self, Read as _};
use std::path::Path;
use std::sync::Arc;

use quorate_storage::fs::{File, FileSystem, Open};
use quorate_storage::task::Blocking;
use rustix::fs::OFlags;
use tokio::sync::Mutex;

use super::journal::Journal;
use super::list::CAPACITY;
use crate::message::events::Event;

const NAME: &str = "events.jsonl";
/// A file that would grow beyond this size is written anew. A full list is smaller.
const MAX_BYTES: u64 = 1 << 20;

/// Opens or creates the file in `dir`, and reads its events. Without a file, they stay in memory.
pub(crate) async fn open(
    fs: Arc<dyn FileSystem>,
    blocking: Blocking,
    dir: &Path,
) -> (Option<Arc<dyn File>>, Vec<Event>) {
    let path = dir.join(NAME);
    match blocking.run(move || read(&*fs, &path)).await.flatten() {
        Ok((file, events)) => (Some(file.into()), events),
        Err(error) => {
            tracing::warn!(file = NAME, %error, "cannot read the events of earlier runs");
            (None, Vec::new())
        }
    }
}

fn read(fs: &dyn FileSystem, path: &Path) -> io::Result<(Box<dyn File>, Vec<Event>)> {
    let mut file = fs.open(path, Open::READ.with(OFlags::RDWR | OFlags::CREATE).private())?;
    let mut bytes = Vec::new();
    (&mut file).take(MAX_BYTES).read_to_end(&mut bytes)?;
    let events = bytes.split(|byte| *byte == b'\n').filter_map(|line| serde_json::from_slice(line).ok());
    Ok((file, events.collect()))
}

/// Appends the events from the index `first_new` on. If the file is full, replaces it by all `events`.
fn write(file: &dyn File, events: &[Event], first_new: usize) -> io::Result<()> {
    let size = file.size()?;
    let new = lines(&events[first_new..])?;
    if size + new.len() as u64 <= MAX_BYTES {
        return file.write_all_at(&new, size);
    }
    let all = lines(events)?;
    file.write_all_at(&all, 0)?;
    file.set_len(all.len() as u64)
}

/// Each event begins a line, because a crash may have left the previous one unfinished.
fn lines(events: &[Event]) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    for event in events {
        bytes.push(b'\n');
        serde_json::to_writer(&mut bytes, event)?;
    }
    Ok(bytes)
}

/// The part that writes new events to the file.
pub(crate) struct EventFile {
    journal: Arc<Journal>,
    file: Option<Arc<dyn File>>,
    blocking: Blocking,
    /// The position of the list up to which the file has its events. Held during a write.
    saved: Mutex<u64>,
}

impl EventFile {
    /// `journal` must have only the events that [`open`] has returned with `file`.
    pub(crate) fn new(journal: Arc<Journal>, file: Option<Arc<dyn File>>, blocking: Blocking) -> Self {
        let saved = Mutex::new(journal.list.borrow().position());
        Self { journal, file, blocking, saved }
    }

    /// Writes the events that the file lacks. After an error, the next call writes them again.
    pub(crate) async fn save(&self) {
        let Some(file) = self.file.clone() else { return };
        let mut saved = self.saved.lock().await;
        let (new, (events, position)) = {
            let list = self.journal.list.borrow();
            (list.after(*saved, CAPACITY).0.len(), list.after(0, CAPACITY))
        };
        match self.blocking.run(move || write(&*file, &events, events.len() - new)).await.flatten() {
            Ok(()) => *saved = position,
            // Other parts report a disk that is full or broken.
            Err(error) => tracing::debug!(file = NAME, %error, "events not saved"),
        }
    }
}

/// Saves the events after each change.
pub(crate) async fn keep(file: Arc<EventFile>) {
    let mut list = file.journal.list.subscribe();
    loop {
        file.save().await;
        if list.changed().await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_storage::fs::Os;

    use super::*;
    use crate::message::events::{EventId, Phase};

    fn event(time: u64) -> Event {
        let id = EventId::new("term7", time, Phase::Begin);
        Event { time, id, kind: "elected".to_owned(), server: "S1".to_owned(), cause: "why".to_owned() }
    }

    #[test]
    fn a_damaged_line_loses_only_its_event() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(NAME);
        let line = r#"{"time":1,"id":{"subject":"term7","episode":1,"phase":"Begin"},"kind":"elected","server":"S1","cause":"why"}"#;
        std::fs::write(&path, [b"\0\0\xff\n", line.as_bytes(), b"\n", &line.as_bytes()[..40]].concat())
            .unwrap();
        let (file, events) = read(&Os, &path).unwrap();
        assert_eq!(events, [event(1)]);
        write(&*file, &[event(1), event(2)], 1).unwrap();
        assert_eq!(read(&Os, &path).unwrap().1, [event(1), event(2)]);
    }

    #[test]
    fn a_full_file_is_written_anew() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(NAME);
        let (file, _) = read(&Os, &path).unwrap();
        file.set_len(MAX_BYTES).unwrap();
        write(&*file, &[event(1), event(2)], 1).unwrap();
        assert!(file.size().unwrap() < 1_000);
        assert_eq!(read(&Os, &path).unwrap().1, [event(1), event(2)]);
    }
}
