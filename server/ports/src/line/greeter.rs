//! Answers `<C1, client>` on an HTTP port. No HTTP request begins with `<`, so the first byte of a
//! connection shows its protocol. Both protocols share the port's slots and time limits.

use std::io;
use std::sync::Arc;

use tokio::io::{AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;

use super::{Input, Message, Offer, Reader, refusal};
use crate::close::hang_up_stream;
use crate::pipelined::MARK;
use crate::slots::{ConnectionSlot, InFlight};
use crate::stream::Stream;

const ONLY_HELLO: &str = "this port answers only <NAME, client>: send requests to the text port of a server";
const SECURED: &str = "this cluster is secured, and a line has no token: send it to the text port of a \
                       server, or use GET /v1/hello with TLS and a token";

/// Tells clients of the line protocol which servers they can use.
pub struct Greeter {
    own: &'static str,
    offer: Box<dyn Fn() -> Offer + Send + Sync>,
}

impl Greeter {
    /// `own` is the name of this process in refusals.
    pub fn new(own: &'static str, offer: impl Fn() -> Offer + Send + Sync + 'static) -> Self {
        Self { own, offer: Box::new(offer) }
    }

    /// Waits for the first byte of a connection, and returns whether it begins a message.
    pub(crate) async fn begins(stream: &TcpStream) -> bool {
        let mut first = [0];
        // After an error, the HTTP connection fails with the same error.
        stream.peek(&mut first).await.is_ok() && (first == *b"<" || MARK.starts_with(&first))
    }

    /// Serves a connection until it ends. A secured port tells strangers nothing about its cluster.
    pub(crate) async fn serve(&self, stream: TcpStream, slot: Arc<ConnectionSlot>, is_secured: bool) {
        let mut stream = BufReader::new(Stream::plain(stream, Arc::clone(&slot.activity.stall)));
        let ended =
            if is_secured { Ok(Some(SECURED.to_owned())) } else { self.answer(&mut stream, &slot).await };
        // After an error, the client is gone.
        if let Ok(Some(why)) = ended {
            let last_word = refusal("-", self.own, &format!("{why}. The connection is closed")) + "\n";
            hang_up_stream(stream.into_inner(), last_word.into_bytes());
        }
    }

    /// Answers until the connection ends. Returns the reason, if the client has yet to learn it.
    async fn answer(
        &self,
        stream: &mut BufReader<Stream>,
        slot: &Arc<ConnectionSlot>,
    ) -> io::Result<Option<String>> {
        let mut reader = Reader::default();
        loop {
            let texts = match reader.next(stream).await? {
                Input::Texts(texts) => texts,
                Input::Foreign => return Ok(Some(ONLY_HELLO.to_owned())),
                Input::Unreadable(why) => return Ok(Some(why)),
                Input::End => return Ok(None),
            };
            let Some(_in_flight) = InFlight::begin(slot) else { return Ok(None) };
            for text in texts {
                let Some(Message::Hello(client)) = Message::parse(text) else {
                    return Ok(Some(ONLY_HELLO.to_owned()));
                };
                let answer = (self.offer)().answer(client, self.own) + "\n";
                stream.write_all(answer.as_bytes()).await?;
            }
        }
    }
}
