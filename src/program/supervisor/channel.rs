//! The socket between a holder and its watchdog. Besides lines of JSON, it carries the pipes of a command.

use std::io::{self, BufRead as _, BufReader, IoSlice, IoSliceMut, Read, Write as _};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;

use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage,
    SendFlags, recvmsg, sendmsg,
};
use tokio::io::Interest;

use super::protocol::{Answer, Order, encode};

/// The ends of a command's pipes that its watchdog gets: stdin, stdout and stderr, and then a reader of each of the
/// last two. Without those, SIGPIPE would end a command that cleans up after the holder's death.
pub(super) type PipeEnds = [OwnedFd; PIPE_ENDS];
const PIPE_ENDS: usize = 5;
const SPACE: usize = rustix::cmsg_space!(ScmRights(PIPE_ENDS));

/// Sends the pipes for the next order. They travel with a space, which JSON ignores.
pub(super) async fn send_pipes(socket: &tokio::net::UnixStream, ends: PipeEnds) -> io::Result<()> {
    let files = ends.each_ref().map(AsFd::as_fd);
    let send = || {
        let mut space = [MaybeUninit::uninit(); SPACE];
        let mut control = SendAncillaryBuffer::new(&mut space);
        control.push(SendAncillaryMessage::ScmRights(&files));
        Ok(sendmsg(socket, &[IoSlice::new(b" ")], &mut control, SendFlags::NOSIGNAL)?)
    };
    socket.async_io(Interest::WRITABLE, send).await.map(drop)
}

/// The watchdog's end.
pub(super) struct Channel {
    reader: BufReader<Socket>,
    /// The part of the next order that has arrived.
    line: Vec<u8>,
}

/// Keeps the files that arrive while it is read.
struct Socket {
    stream: UnixStream,
    files: Vec<OwnedFd>,
}

impl Read for Socket {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut space = [MaybeUninit::uninit(); SPACE];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        let received =
            recvmsg(&self.stream, &mut [IoSliceMut::new(buffer)], &mut control, RecvFlags::CMSG_CLOEXEC)?;
        for message in control.drain() {
            if let RecvAncillaryMessage::ScmRights(files) = message {
                self.files.extend(files);
            }
        }
        Ok(received.bytes)
    }
}

impl Channel {
    pub(super) fn new(stream: UnixStream) -> Self {
        Self { reader: BufReader::new(Socket { stream, files: Vec::new() }), line: Vec::new() }
    }

    pub(super) fn set_nonblocking(&self, is_nonblocking: bool) -> io::Result<()> {
        self.reader.get_ref().stream.set_nonblocking(is_nonblocking)
    }

    /// Reads the next order.
    ///
    /// # Errors
    /// `WouldBlock` if it has not arrived in full. Any other error means that the holder is gone.
    pub(super) fn receive(&mut self) -> io::Result<Order> {
        self.reader.read_until(b'\n', &mut self.line)?;
        Ok(serde_json::from_slice(&std::mem::take(&mut self.line))?)
    }

    /// Takes the pipes that have come with the last order.
    pub(super) fn take_pipes(&mut self) -> io::Result<PipeEnds> {
        let files = std::mem::take(&mut self.reader.get_mut().files);
        files
            .try_into()
            .map_err(|_| io::Error::other("its pipes have not arrived; raise the limit of open files"))
    }

    /// # Errors
    /// If the holder is gone.
    pub(super) fn send(&mut self, answer: &Answer) -> io::Result<()> {
        self.reader.get_mut().stream.write_all(&encode(answer))
    }
}

impl AsFd for Channel {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.reader.get_ref().stream.as_fd()
    }
}
