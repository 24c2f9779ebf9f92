//! Lets the writer of a store keep the readers out for a moment.

use std::io;

use parking_lot::RwLock;

/// Each read of a page goes through this lock. Its flag is set while rows may be missing in memory.
#[derive(Default)]
pub(super) struct Reads(RwLock<bool>);

impl Reads {
    pub(super) fn run<R>(&self, read: impl FnOnce() -> io::Result<R>) -> io::Result<R> {
        let is_incomplete = self.0.read();
        if *is_incomplete {
            return Err(io::Error::other("a compaction of the tables failed; restart the server"));
        }
        read()
    }

    /// Runs `work` while no read runs. If it fails or panics, so do all later reads.
    pub(super) fn exclude(&self, work: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let mut is_incomplete = self.0.write();
        *is_incomplete = true;
        work().inspect(|()| *is_incomplete = false)
    }

    /// Waits for the reads that are running.
    pub(super) fn wait(&self) {
        drop(self.0.write());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_read_sees_the_result_of_failed_work() {
        let reads = Reads::default();
        reads.exclude(|| Ok(())).unwrap();
        reads.run(|| Ok(())).unwrap();
        reads.exclude(|| Err(io::ErrorKind::Other.into())).unwrap_err();
        reads.run(|| Ok(())).unwrap_err();
    }
}
