//! The frames of the peer protocol: `length u32, CRC-32 u32`, then
//! `version u8, kind u8, id u64, cluster [16], from u64, to u64`, then the content. Numbers are
//! little-endian. The length and the checksum cover everything after the checksum.

use std::io;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use quorate_service::codec;
use quorate_storage::raft_types::NodeId;
use serde::Serialize;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

use crate::{OLDEST_PROTOCOL_VERSION, PROTOCOL_VERSION};

/// Maximum length of a frame, enough for one read of the log (4 MiB) or one large entry.
pub const MAX_FRAME: usize = 24 << 20;
/// Maximum length of a frame from a sender that is not known to be a member.
const UNKNOWN_PEER_FRAME: usize = 64 << 10;
/// The first byte of a TLS record that contains an alert.
const TLS_ALERT: u8 = 21;
/// The first byte of a TLS connection.
const TLS_HANDSHAKE: u8 = 22;
/// Approximate size of one write; smaller frames are gathered.
const WRITE_BYTES: usize = 256 << 10;
const PREFIX: usize = 8;
const HEADER: usize = 42;
/// Maximum length of a frame's content.
pub const MAX_CONTENT: usize = MAX_FRAME - HEADER;

/// The id of a cluster: 128 random bits.
pub type ClusterId = [u8; 16];

/// The cluster id in the frames of a server that joins and does not know the id yet.
pub const NO_CLUSTER: ClusterId = [0; 16];

/// The sender and the target of a frame. A joining server does not know the ids yet and sends
/// zeros.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Route {
    /// The cluster id.
    pub cluster: ClusterId,
    /// The sender's node id.
    pub from: NodeId,
    /// The target's node id. 0 addresses whichever node listens there.
    pub to: NodeId,
}

impl Route {
    /// Returns whether a reply with the route `reply` comes from the server that this request
    /// addresses.
    pub fn is_answered_by(self, reply: Self) -> bool {
        let same_cluster = self.cluster == NO_CLUSTER || self.cluster == reply.cluster;
        same_cluster && (self.to == 0 || self.to == reply.from)
    }
}

/// The kind of a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// A request that may be handled concurrently with others.
    Request = 0,
    /// An append, which is handled and answered in order with the others of its connection.
    Ordered = 1,
    /// The reply to the request with the same id.
    Reply = 2,
}

impl Kind {
    fn read(byte: u8) -> io::Result<Self> {
        match byte {
            0 => Ok(Self::Request),
            1 => Ok(Self::Ordered),
            2 => Ok(Self::Reply),
            other => Err(invalid(format!("unknown frame kind {other}"))),
        }
    }
}

/// One message of the peer protocol.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Frame {
    /// Request or reply.
    pub kind: Kind,
    /// The request's number on its connection. The reply has the same number.
    pub id: u64,
    /// The sender and the target.
    pub route: Route,
    /// The encoded message.
    pub content: Bytes,
}

/// Appends a frame to `out`. `content` appends its content.
fn encode(kind: Kind, id: u64, route: Route, out: &mut Vec<u8>, content: impl FnOnce(&mut Vec<u8>)) {
    let start = out.len();
    out.put_bytes(0, PREFIX);
    out.put_u8(OLDEST_PROTOCOL_VERSION);
    out.put_u8(kind as u8);
    out.put_u64_le(id);
    out.put_slice(&route.cluster);
    out.put_u64_le(route.from);
    out.put_u64_le(route.to);
    content(out);
    let (mut prefix, rest) = out[start..].split_at_mut(PREFIX);
    prefix.put_u32_le(rest.len() as u32);
    prefix.put_u32_le(crc32fast::hash(rest));
}

impl Frame {
    /// Appends the frame's bytes to `out`.
    pub fn encode_into(&self, out: &mut Vec<u8>) {
        encode(self.kind, self.id, self.route, out, |out| out.put_slice(&self.content));
    }

    /// Takes one frame from the start of `buffer`; returns `None` until the whole frame is there.
    ///
    /// # Errors
    /// `InvalidData` when the bytes are not a frame. The connection cannot be used any more. Each
    /// part of the header is checked as soon as it has arrived, so that nobody waits for the rest
    /// of something that is not a frame.
    pub fn decode(buffer: &mut BytesMut) -> io::Result<Option<Self>> {
        let Some(mut length) = buffer.get(..4) else {
            return Ok(None);
        };
        let length = length.get_u32_le() as usize;
        let prefix = &buffer[..];
        if !(HEADER..=MAX_FRAME).contains(&length) {
            if prefix.starts_with(b"HTTP") {
                let text = "the peer answers in HTTP: this is its client address (--listen), not its peer \
                            address (--peer-listen)";
                return Err(invalid(text.to_owned()));
            }
            return Err(invalid(format!("invalid frame length {length}")));
        }
        // The version is checked first, so that the error names it if the peer has another version.
        if let Some(&version) = buffer.get(PREFIX)
            && !(OLDEST_PROTOCOL_VERSION..=PROTOCOL_VERSION).contains(&version)
        {
            return Err(invalid(format!(
                "the peer uses protocol version {version}, but this build uses version {PROTOCOL_VERSION}"
            )));
        }
        if let Some(&kind) = buffer.get(PREFIX + 1) {
            Kind::read(kind)?;
        }
        if buffer.len() < PREFIX + length {
            return Ok(None);
        }
        let mut checksum = &buffer[4..PREFIX];
        let checksum = checksum.get_u32_le();
        buffer.advance(PREFIX);
        let mut bytes = buffer.split_to(length).freeze();
        if crc32fast::hash(&bytes) != checksum {
            return Err(invalid("a frame has a wrong checksum".to_owned()));
        }
        bytes.advance(1);
        let kind = Kind::read(bytes.get_u8())?;
        let id = bytes.get_u64_le();
        let mut cluster = [0; 16];
        bytes.copy_to_slice(&mut cluster);
        let route = Route { cluster, from: bytes.get_u64_le(), to: bytes.get_u64_le() };
        Ok(Some(Self { kind, id, route, content: bytes }))
    }
}

/// Queues frames and writes them to a stream. After a cancelled write, the next one continues at the
/// same byte, so frames never mix.
pub(super) struct FrameWriter<S> {
    stream: S,
    buffer: Vec<u8>,
    /// The number of bytes in `buffer` that the stream has taken.
    written: usize,
}

impl<S: AsyncWrite + Unpin> FrameWriter<S> {
    pub(super) fn new(stream: S) -> Self {
        Self { stream, buffer: Vec::new(), written: 0 }
    }

    /// The bytes that were queued since the last complete flush.
    pub(super) fn len(&self) -> usize {
        self.buffer.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.buffer.is_empty()
    }

    /// Whether another frame may be queued before the next flush.
    pub(super) fn has_room(&self) -> bool {
        self.buffer.len() < WRITE_BYTES
    }

    pub(super) fn push(&mut self, frame: &Frame) {
        frame.encode_into(&mut self.buffer);
    }

    /// Like [`Self::push`], but encodes the content in place, which saves a copy.
    pub(super) fn push_message(&mut self, kind: Kind, id: u64, route: Route, message: &impl Serialize) {
        encode(kind, id, route, &mut self.buffer, |out| codec::encode_into(message, out));
    }

    /// Writes all queued frames.
    pub(super) async fn flush(&mut self) -> io::Result<()> {
        while self.written < self.buffer.len() {
            match self.stream.write(&self.buffer[self.written..]).await? {
                0 => return Err(io::ErrorKind::WriteZero.into()),
                bytes => self.written += bytes,
            }
        }
        // TLS may keep the end of the data until the flush.
        self.stream.flush().await?;
        self.buffer.clear();
        self.written = 0;
        Ok(())
    }
}

/// Reads frames from a stream. Cancelling a read loses no data.
pub struct FrameReader<S> {
    stream: S,
    buffer: BytesMut,
    /// The cluster whose members may send large frames.
    own_cluster: Option<ClusterId>,
}

impl<S: AsyncRead + Unpin> FrameReader<S> {
    /// Creates a reader of `stream`.
    pub fn new(stream: S) -> Self {
        Self { stream, buffer: BytesMut::with_capacity(UNKNOWN_PEER_FRAME), own_cluster: None }
    }

    /// Rejects large frames that do not name `cluster`, as soon as their header has arrived.
    #[must_use]
    pub fn for_cluster(mut self, cluster: ClusterId) -> Self {
        self.own_cluster = Some(cluster);
        self
    }

    /// Returns the next frame, or `None` at the end of the stream.
    ///
    /// # Errors
    /// Those of [`Frame::decode`] and of the stream.
    pub async fn next(&mut self) -> io::Result<Option<Frame>> {
        loop {
            if let Some(frame) = self.take()? {
                return Ok(Some(frame));
            }
            if !self.fill().await? {
                return Ok(None);
            }
        }
    }

    /// Returns the next frame if it has been read completely.
    ///
    /// # Errors
    /// Those of [`Frame::decode`].
    pub fn take(&mut self) -> io::Result<Option<Frame>> {
        if let Some(frame) = Frame::decode(&mut self.buffer)? {
            return Ok(Some(frame));
        }
        if let Some(own_cluster) = self.own_cluster {
            self.check_unknown_peer(own_cluster)?;
        }
        Ok(None)
    }

    /// Reads the available bytes into the buffer. Returns false at the end of the stream.
    ///
    /// # Errors
    /// Those of the stream, and `UnexpectedEof` when the stream ends within a frame.
    pub async fn fill(&mut self) -> io::Result<bool> {
        if self.stream.read_buf(&mut self.buffer).await? > 0 {
            return Ok(true);
        }
        match &self.buffer[..] {
            [] => Ok(false),
            // An alert, which a TLS server sends if the client does not use TLS.
            [TLS_ALERT, 3, _, 0, 2, _, _] => {
                let text = "the peer uses TLS, because its cluster is secured. To join it, this server needs a \
                            token (--token-file)";
                Err(invalid(text.to_owned()))
            }
            _ => Err(io::ErrorKind::UnexpectedEof.into()),
        }
    }

    /// Rejects an unfinished frame if its header names another cluster and a length above the limit
    /// for unknown peers.
    fn check_unknown_peer(&self, own_cluster: ClusterId) -> io::Result<()> {
        let Some(header) = self.buffer.get(..PREFIX + HEADER) else {
            return Ok(());
        };
        let mut length = &header[..4];
        let cluster = &header[PREFIX + 10..][..16];
        let length = length.get_u32_le() as usize;
        if length <= UNKNOWN_PEER_FRAME || cluster == own_cluster {
            return Ok(());
        }
        Err(invalid(format!(
            "a frame of another cluster has {length} bytes, more than is accepted from outside the cluster"
        )))
    }

    /// Returns whether the buffer starts like an HTTP request. It cannot be a frame: read as a
    /// length, those letters exceed the maximum.
    pub fn looks_like_http(&self) -> bool {
        // Four bytes each, because a frame is rejected as soon as the four bytes of its length are
        // there.
        const METHODS: [&[u8]; 7] = [b"GET ", b"POST", b"PUT ", b"DELE", b"HEAD", b"PATC", b"OPTI"];
        METHODS.iter().any(|method| self.buffer.starts_with(method))
    }

    /// Returns whether the buffer starts like a TLS connection.
    pub fn looks_like_tls(&self) -> bool {
        self.buffer.starts_with(&[TLS_HANDSHAKE, 3])
    }

    /// Returns the sender that the header of the current frame names, and the number of bytes of
    /// the frame that have arrived. Returns `None` unless the frame is larger than unknown peers may
    /// send.
    pub fn large(&self) -> Option<(NodeId, usize)> {
        let header = self.buffer.get(..PREFIX + HEADER)?;
        let mut length = &header[..4];
        let mut from = &header[PREFIX + 26..][..8];
        let large = length.get_u32_le() as usize > UNKNOWN_PEER_FRAME;
        large.then(|| (from.get_u64_le(), self.buffer.len()))
    }

    /// Returns the length of the frame that is being received, or 0 until its header is complete
    /// and checked. Returns `None` between frames.
    pub fn arriving(&self) -> Option<usize> {
        match self.buffer.get(..PREFIX + HEADER) {
            Some(mut header) => Some(header.get_u32_le() as usize),
            None => (!self.buffer.is_empty()).then_some(0),
        }
    }
}

fn invalid(text: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, text)
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::Index;
    use proptest::test_runner::RngSeed;

    use super::*;

    fn frame() -> Frame {
        let route = Route { cluster: [7; 16], from: 1, to: 2 };
        Frame { kind: Kind::Ordered, id: 9, route, content: Bytes::from_static(b"hello") }
    }

    fn bytes() -> BytesMut {
        let mut out = Vec::new();
        frame().encode_into(&mut out);
        out[..].into()
    }

    #[test]
    fn a_frame_that_arrives_byte_by_byte_is_decoded() {
        let all = bytes();
        let mut buffer = BytesMut::new();
        for (n, byte) in all.iter().enumerate() {
            buffer.put_u8(*byte);
            let decoded = Frame::decode(&mut buffer).unwrap();
            assert_eq!(decoded.is_some(), n + 1 == all.len());
            if let Some(decoded) = decoded {
                assert_eq!(decoded, frame());
            }
        }
    }

    #[test]
    fn a_frame_with_a_flipped_bit_is_never_accepted() {
        for bit in 0..bytes().len() * 8 {
            let mut bad = bytes();
            bad[bit / 8] ^= 1 << (bit % 8);
            let decoded = Frame::decode(&mut bad);
            assert!(!matches!(decoded, Ok(Some(_))), "the flipped bit {bit} was not noticed");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 20_000, rng_seed: RngSeed::Fixed(1), ..Default::default() })]

        #[test]
        fn a_reader_survives_any_damage_and_any_end(damage in vec(any::<(Index, u8)>(), 0..6), end: Index) {
            let mut reader = FrameReader::new(tokio::io::empty()).for_cluster([7; 16]);
            reader.buffer = BytesMut::from(&bytes().repeat(2)[..]);
            for (at, byte) in damage {
                *at.get_mut(&mut reader.buffer) = byte;
            }
            reader.buffer.truncate(end.index(reader.buffer.len() + 1));
            while let Ok(Some(taken)) = reader.take() {
                prop_assert_eq!(taken, frame());
            }
            let _ = (reader.large(), reader.arriving(), reader.looks_like_http());
        }
    }

    #[test]
    fn wrong_lengths_versions_and_kinds_are_rejected_at_once() {
        let mut long = BytesMut::from(&[0xff, 0xff, 0xff, 0xff, 0, 0, 0, 0][..]);
        assert!(Frame::decode(&mut long).is_err());
        let mut foreign = bytes();
        foreign.truncate(9);
        foreign[8] = 77;
        assert!(Frame::decode(&mut foreign).unwrap_err().to_string().contains("version 77"));
        for foreign in ["GET ", "POST", "HTTP", "<C1,", "\x16\x03\x01\x02"] {
            assert!(Frame::decode(&mut BytesMut::from(foreign)).is_err(), "{foreign:?}");
        }
        // Read as a length, the start of a short TLS hello is valid.
        let mut hello = BytesMut::from(&[0x16, 3, 1, 0, 0xf8, 1, 0, 0, 0xf4][..]);
        assert!(Frame::decode(&mut hello).is_err());
        let mut kind = bytes();
        kind.truncate(10);
        kind[9] = 3;
        assert!(Frame::decode(&mut kind).is_err());
    }
}
