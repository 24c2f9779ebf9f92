//! Finds where the messages of a connection end.
//!
//! A message ends at a line feed, at the end of the input, or at its `>` if nothing follows. A body
//! may contain `, request>` too, and a line may arrive in pieces. So only a pause shows that a
//! bracket is the last one. A client that has ended its last message that way does not wait again.

use std::io;
use std::time::Duration;

use tokio::io::{AsyncBufRead, AsyncBufReadExt as _};
use tokio::time::timeout;

use super::Message;
use crate::pipelined::{MARK, is_utf16};

/// Maximum number of bytes in a line, line end included.
pub const MAX_LINE: usize = 4096;
/// How long the rest of a line may take after text that is a message by itself. This is longer than
/// a delayed acknowledgement or a first retransmission of TCP on a local network.
const PAUSE: Duration = Duration::from_millis(500);
const UTF16: &str = "this is not a request: the line is in UTF-16. Send it as UTF-8";

/// The next input on a connection.
#[derive(Debug, PartialEq, Eq)]
pub enum Input<'a> {
    /// Texts for [`Message::parse`]: none for a blank line, and several if no line feed separates them.
    Texts(Vec<&'a str>),
    /// Input of another protocol: it does not begin with `<`.
    Foreign,
    /// Input that is too long, or not UTF-8. The text says so to the client.
    Unreadable(String),
    /// The client has closed the connection.
    End,
}

/// Reads the messages of one connection.
#[derive(Debug, Default)]
pub struct Reader {
    line: Vec<u8>,
    /// Whether the last input has ended at a `>`, without a line feed.
    omits_line_feeds: bool,
}

impl Reader {
    /// Reads the next input. Returns at once, without waiting for the line's end, if the line is too
    /// long or does not begin with `<`.
    ///
    /// # Errors
    /// Those of `input`.
    pub async fn next(&mut self, input: &mut (impl AsyncBufRead + Unpin)) -> io::Result<Input<'_>> {
        self.line.clear();
        let mut begun = false;
        self.omits_line_feeds = loop {
            let bytes = match self.pause() {
                None => input.fill_buf().await?,
                Some(pause) => match timeout(pause, input.fill_buf()).await {
                    Ok(bytes) => bytes?,
                    Err(_) => break true,
                },
            };
            if bytes.is_empty() && self.line.is_empty() {
                return Ok(Input::End);
            }
            let end = bytes.iter().position(|byte| *byte == b'\n');
            let taken = end.map_or(bytes.len(), |end| end + 1);
            if self.line.is_empty() && is_utf16(bytes) {
                return Ok(Input::Unreadable(UTF16.to_owned()));
            }
            // The bytes of a byte order mark can arrive one by one.
            let is_content = |byte: &&u8| !byte.is_ascii_whitespace() && !MARK.contains(byte);
            if !begun && let Some(first) = bytes[..taken].iter().find(is_content) {
                if *first != b'<' {
                    return Ok(Input::Foreign);
                }
                begun = true;
            }
            if self.line.len() + taken > MAX_LINE {
                return Ok(Input::Unreadable(format!("a line has at most {MAX_LINE} bytes")));
            }
            self.line.extend_from_slice(&bytes[..taken]);
            input.consume(taken);
            if end.is_some() || taken == 0 {
                break false;
            }
        };
        Ok(match str::from_utf8(&self.line).map(quorate_text::trim) {
            Err(_) => Input::Unreadable("the line is not UTF-8".to_owned()),
            Ok("") => Input::Texts(Vec::new()),
            // Such a line is one request, whatever its body contains. Programs rely on that.
            Ok(line) if !self.omits_line_feeds && line.ends_with(", request>") => Input::Texts(vec![line]),
            Ok(texts) => Input::Texts(split(texts)),
        })
    }

    /// How long to wait for more of the line. `None`: without a limit, because it is incomplete.
    fn pause(&self) -> Option<Duration> {
        let texts = split(str::from_utf8(&self.line).ok()?);
        // No request for a server begins like a hello.
        let is_hello = matches!(Message::parse(texts.last()?)?, Message::Hello(_)) && texts.len() == 1;
        Some(if is_hello || self.omits_line_feeds { Duration::ZERO } else { PAUSE })
    }
}

/// Splits `text` wherever one message directly follows another.
fn split(text: &str) -> Vec<&str> {
    let (mut texts, mut start) = (Vec::new(), 0);
    for (at, _) in text.match_indices('<') {
        if Message::parse(&text[start..at]).is_some() {
            texts.push(&text[start..at]);
            start = at;
        }
    }
    if Message::parse(&text[start..]).is_none() {
        // The last bracket has begun no message, so it belongs to a body.
        start -= texts.pop().map_or(0, str::len);
    }
    texts.push(&text[start..]);
    texts
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncWriteExt as _, BufReader, DuplexStream, duplex};
    use tokio::time::{Instant, sleep};

    use super::*;

    const NESTED: &str = "<C1, S1, 8, é,request><C2, S1, 9, b, request>, <c, client>, request>";

    /// Returns a connection whose client sends `pieces`, with `gap` after each, and then stays silent.
    fn sending(pieces: &[&[u8]], gap: Duration) -> BufReader<DuplexStream> {
        let (near, mut far) = duplex(3 * MAX_LINE);
        let pieces: Vec<Vec<u8>> = pieces.iter().map(|piece| piece.to_vec()).collect();
        tokio::spawn(async move {
            for piece in pieces {
                far.write_all(&piece).await.unwrap();
                sleep(gap).await;
            }
            sleep(Duration::from_hours(1)).await;
        });
        BufReader::with_capacity(100, near)
    }

    #[tokio::test(start_paused = true)]
    async fn a_line_is_one_request_wherever_it_is_cut() {
        let line = format!("{NESTED}\r\n");
        let halves = (0..line.len()).map(|at| <[_; 2]>::from(line.as_bytes().split_at(at)).to_vec());
        for pieces in halves.chain([line.as_bytes().chunks(1).collect()]) {
            let mut input = sending(&pieces, PAUSE * 9 / 10);
            assert_eq!(Reader::default().next(&mut input).await.unwrap(), Input::Texts(vec![NESTED]));
        }
        let (mut input, mut reader) = (NESTED.as_bytes(), Reader::default());
        assert_eq!(reader.next(&mut input).await.unwrap(), Input::Texts(vec![NESTED]), "at the input's end");
        assert_eq!(reader.next(&mut input).await.unwrap(), Input::End);
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_first_request_without_a_line_feed_waits() {
        let (request, gap) = ("<C1,S1,9,a>b,request>", Duration::from_secs(10));
        let sent = [
            (request, vec![request], PAUSE),
            (request, vec![request], Duration::ZERO),
            ("\n", vec![], Duration::ZERO),
            (request, vec![request], PAUSE),
            ("\n", vec![], Duration::ZERO),
            ("<C1, client>", vec!["<C1, client>"], Duration::ZERO),
        ];
        let mut input = sending(&sent.each_ref().map(|(piece, ..)| piece.as_bytes()), gap);
        let (mut reader, mut sent_at) = (Reader::default(), Instant::now());
        for (_, texts, pause) in sent {
            assert_eq!(reader.next(&mut input).await.unwrap(), Input::Texts(texts));
            assert_eq!(sent_at.elapsed(), pause);
            sent_at += gap;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_incomplete_message_waits_for_its_rest() {
        let mut input = sending(&[b"<C1, S1, 8, <a>", b", request>"], PAUSE * 100);
        let texts = vec!["<C1, S1, 8, <a>, request>"];
        assert_eq!(Reader::default().next(&mut input).await.unwrap(), Input::Texts(texts));
    }

    #[tokio::test(start_paused = true)]
    async fn messages_may_follow_each_other_without_line_feeds() {
        let texts = vec!["<C1, client>", "<C1, S1, 1, a, request> ", "<C1, S1, 2, b,request><c, request>"];
        let mut input = sending(&[texts.concat().as_bytes()], PAUSE);
        assert_eq!(Reader::default().next(&mut input).await.unwrap(), Input::Texts(texts));
    }

    #[tokio::test(start_paused = true)]
    async fn a_line_that_is_too_long_is_detected_before_its_end() {
        let (longest, long) = (format!("<{}", "x".repeat(MAX_LINE - 2)), "y".repeat(MAX_LINE));
        let mut input = sending(&[format!("{longest}\n<{long}").as_bytes()], PAUSE);
        let mut reader = Reader::default();
        assert_eq!(reader.next(&mut input).await.unwrap(), Input::Texts(vec![&longest]));
        let refused = Input::Unreadable("a line has at most 4096 bytes".to_owned());
        assert_eq!(reader.next(&mut input).await.unwrap(), refused);
        assert!(reader.line.len() <= MAX_LINE);
    }

    #[tokio::test(start_paused = true)]
    async fn another_protocol_is_detected_at_its_first_byte() {
        for foreign in ["GET / HTTP/1.1\r\n", "\x16\x03\x01", " \tx", "\0", "\u{feff}x", "hello"] {
            let (mut input, begin) = (sending(&[foreign.as_bytes()], PAUSE), Instant::now());
            assert_eq!(Reader::default().next(&mut input).await.unwrap(), Input::Foreign, "{foreign:?}");
            assert_eq!(begin.elapsed(), Duration::ZERO);
        }
    }
}
