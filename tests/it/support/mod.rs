//! Helpers that only these tests need. Clusters, processes and loads come from `quorate_harness`.

pub(crate) mod bench;
pub(crate) mod front;
pub(crate) mod screen;
pub(crate) mod watched;
pub(crate) mod wire;

use std::path::{Path, PathBuf};

/// The timeout of a client whose first requests must succeed and whose last one must time out. It
/// outlasts several stalls of a busy disk, and is short enough to wait for.
pub(crate) const BRIEF_TIMEOUT: &str = "5s";

/// Returns the file with the end of the log in the server's directory `data`, and the position of
/// the end in it. The rest of the file is unused.
pub(crate) fn end_of_log(data: &Path) -> (PathBuf, u64) {
    let files = std::fs::read_dir(data.join("log")).expect("the log's files");
    let files = files.map(|file| file.expect("a file").path());
    let logs = files.filter(|path| path.extension().is_some_and(|extension| extension == "wal"));
    let ends = logs.filter_map(|path| {
        let last = std::fs::read(&path).expect("a file").iter().rposition(|byte| *byte != 0)?;
        Some((path, last as u64 + 1))
    });
    ends.max().expect("a file that is in use")
}
