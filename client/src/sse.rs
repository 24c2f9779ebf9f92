//! Parses server-sent events.
//!
//! Unlike browsers, this also returns events that have an id but no data: servers send the position
//! of a watch in this way.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::{Buf as _, BytesMut};
use futures_util::stream::{self, BoxStream};
use tokio::time::timeout;

/// The stream fails if the server sends nothing for this long. Servers send a sign of life several
/// times within this period.
pub(crate) const SILENCE_MAX: Duration = Duration::from_secs(20);
/// The error of such a stream.
pub(crate) const SILENT: &str = "the server sends nothing";
/// Maximum size of an event, in bytes. Those of servers are much smaller.
const EVENT_MAX: usize = 16 << 20;

/// A server-sent event.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ServerSent {
    /// The id; empty if the event has none.
    pub id: String,
    /// The name; empty if the event has none.
    pub name: String,
    /// The data; `None` if the event only has an id.
    pub data: Option<String>,
}

/// Returns the events in the body of a response. The stream ends after an error, or if the
/// connection is silent.
pub fn events(response: reqwest::Response) -> BoxStream<'static, Result<ServerSent, String>> {
    events_within(response, SILENCE_MAX, SILENCE_MAX)
}

/// Like [`events`], with limits for the silence before the `first` bytes, and `later`.
pub(crate) fn events_within(
    response: reqwest::Response,
    first: Duration,
    later: Duration,
) -> BoxStream<'static, Result<ServerSent, String>> {
    let begin = (Some(response), Parser::default(), first);
    Box::pin(stream::unfold(begin, move |(mut response, mut parser, mut limit)| async move {
        loop {
            if let Some(event) = parser.ready.pop_front() {
                return Some((Ok(event), (response, parser, limit)));
            }
            let silence = std::mem::replace(&mut limit, later);
            let error = match timeout(silence, response.as_mut()?.chunk()).await {
                Ok(Ok(Some(chunk))) => match parser.push(&chunk) {
                    Ok(()) => continue,
                    Err(error) => error,
                },
                Ok(Ok(None)) => return None,
                Ok(Err(error)) => error.to_string(),
                Err(_) => SILENT.to_owned(),
            };
            return Some((Err(error), (None, parser, limit)));
        }
    }))
}

#[derive(Default)]
struct Parser {
    /// The beginning of the next line.
    rest: BytesMut,
    /// The fields of the current event.
    event: ServerSent,
    ready: VecDeque<ServerSent>,
}

impl Parser {
    fn push(&mut self, chunk: &[u8]) -> Result<(), String> {
        let mut searched = self.rest.len();
        self.rest.extend_from_slice(chunk);
        while let Some(length) = self.rest[searched..].iter().position(|byte| *byte == b'\n') {
            let line = self.rest.split_to(searched + length);
            self.rest.advance(1);
            searched = 0;
            let line = std::str::from_utf8(line.strip_suffix(b"\r").unwrap_or(&line));
            self.line(line.map_err(|_| "the events are not UTF-8".to_owned())?);
        }
        let data = self.event.data.as_ref().map_or(0, String::len);
        match self.rest.len() + data <= EVENT_MAX {
            true => Ok(()),
            false => Err(format!("an event is larger than {EVENT_MAX} bytes")),
        }
    }

    fn line(&mut self, line: &str) {
        if line.is_empty() {
            let event = std::mem::take(&mut self.event);
            if event.data.is_some() || !event.id.is_empty() {
                self.ready.push_back(event);
            }
            return;
        }
        // A comment has an empty name.
        let (name, value) = line.split_once(':').unwrap_or((line, ""));
        let value = value.strip_prefix(' ').unwrap_or(value);
        match (name, &mut self.event.data) {
            ("id", _) => value.clone_into(&mut self.event.id),
            ("event", _) => value.clone_into(&mut self.event.name),
            ("data", Some(data)) => data.extend(["\n", value]),
            ("data", data) => *data = Some(value.to_owned()),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STREAM: &str = ": hello\n\nid: 41.0\nevent: hits\ndata: {\"a\":\ndata:1}\n\n:\n\nid: 42\r\n\r\nretry: \
                          5\n\ndata\n\nevent: only\n\ndata: unfinished\n";

    #[test]
    fn events_are_found_however_the_bytes_are_split() {
        let event = |id: &str, name: &str, data: Option<&str>| ServerSent {
            id: id.to_owned(),
            name: name.to_owned(),
            data: data.map(str::to_owned),
        };
        let wanted =
            [event("41.0", "hits", Some("{\"a\":\n1}")), event("42", "", None), event("", "", Some(""))];
        for size in 1..=STREAM.len() {
            let mut parser = Parser::default();
            STREAM.as_bytes().chunks(size).for_each(|chunk| parser.push(chunk).unwrap());
            assert_eq!(parser.ready, wanted, "{size} bytes at once");
        }
    }

    #[test]
    fn an_endless_event_is_an_error() {
        let mut parser = Parser::default();
        let line = format!("data: {}\n", "a".repeat(1 << 20));
        assert!((0..15).all(|_| parser.push(line.as_bytes()).is_ok()));
        assert!((0..2).any(|_| parser.push(line.as_bytes()).is_err()));
        assert!(Parser::default().push(&vec![b'a'; EVENT_MAX + 1]).is_err());
    }
}
