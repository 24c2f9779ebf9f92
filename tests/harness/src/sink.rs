//! Destinations for the output of a process: a file, or a stream that accepts no data.

use std::fs::File;
use std::io::{PipeReader, PipeWriter, Write as _, pipe};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;

/// The destination of stdout and stderr.
#[derive(Debug, Clone, Default)]
pub enum Sink {
    /// The log file of the process.
    #[default]
    Log,
    /// Another file.
    File(PathBuf),
    /// A named pipe. The test must read it when the process starts.
    Fifo(PathBuf),
    /// A pipe without a reader, as in `2> >(head -1)`.
    Closed,
    /// A full disk.
    Full,
    /// A full pipe that nobody reads.
    Stuck(Arc<(PipeReader, PipeWriter)>),
}

impl Sink {
    pub fn stuck() -> Self {
        let (reader, mut writer) = pipe().expect("a pipe");
        rustix::io::ioctl_fionbio(&writer, true).expect("a non-blocking pipe");
        while writer.write(&[b'.'; 512]).is_ok() {}
        while writer.write(b".").is_ok() {}
        rustix::io::ioctl_fionbio(&writer, false).expect("a blocking pipe");
        Self::Stuck(Arc::new((reader, writer)))
    }

    /// Opens stdout and stderr for a process. `log` is its log file.
    pub fn open(&self, log: &Path) -> (Stdio, Stdio) {
        let end = match self {
            Self::Log => File::options().create(true).append(true).open(log).map(OwnedFd::from),
            Self::File(path) => return Self::Log.open(path),
            Self::Fifo(path) => File::options().write(true).open(path).map(OwnedFd::from),
            Self::Full => File::options().write(true).open("/dev/full").map(OwnedFd::from),
            Self::Closed => pipe().map(|(_reader, writer)| OwnedFd::from(writer)),
            Self::Stuck(pipe) => pipe.1.try_clone().map(OwnedFd::from),
        };
        let end = end.unwrap_or_else(|error| panic!("cannot open {self:?}: {error}"));
        (end.try_clone().expect("a second handle").into(), end.into())
    }
}
