//! Destinations for the output of a process: a file, or a stream that accepts no data.

use std::fs::{File, OpenOptions};
use std::io::{PipeReader, PipeWriter, Write as _, pipe};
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
        let twice = |file: File| (file.try_clone().expect("the file twice").into(), file.into());
        match self {
            Self::Log => twice(OpenOptions::new().create(true).append(true).open(log).expect("the log file")),
            Self::File(path) => Self::Log.open(path),
            Self::Fifo(path) => twice(OpenOptions::new().write(true).open(path).expect("the pipe")),
            Self::Full => twice(OpenOptions::new().write(true).open("/dev/full").expect("/dev/full")),
            Self::Closed => {
                // The reader is dropped here, which closes the pipe.
                let (_, writer) = pipe().expect("a pipe");
                (writer.try_clone().expect("the pipe twice").into(), writer.into())
            }
            Self::Stuck(pipe) => {
                let writer = || pipe.1.try_clone().expect("the pipe once more").into();
                (writer(), writer())
            }
        }
    }
}
