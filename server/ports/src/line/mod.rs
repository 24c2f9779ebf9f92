//! The line protocol: messages in angle brackets, for the text port of a server and for the manager.
//!
//! ```text
//! <C1, S1, 8, BODY, request>   ->  <C1, S1, 8, VALUE, reply>
//! <LFD1, S1, 3, heartbeat>     ->  <LFD1, S1, 3, heartbeat>
//! <C1, client>                 ->  <C1, active, S1;S2;S3, ready>  or  <C1, passive, S1, ready>
//! ```
//!
//! The blanks after the commas are optional. A body may contain commas and brackets, so the last
//! field says what kind of message it is. [`Reader`] finds where a message ends.

mod greeter;
mod reader;

use quorate_machine::secrets;

pub use self::greeter::Greeter;
pub use self::reader::{Input, MAX_LINE, Reader};

/// The fields of a request.
#[derive(Debug, PartialEq, Eq)]
pub struct Request<'a> {
    /// The name of the client's session.
    pub client: &'a str,
    /// The name of the server that the client means to ask.
    pub server: &'a str,
    /// The sequence in the session, not yet checked.
    pub number: &'a str,
    /// The command, without the one blank that may follow the comma.
    pub body: &'a str,
}

/// A message from a client.
#[derive(Debug, PartialEq, Eq)]
pub enum Message<'a> {
    /// A command for a server.
    Request(Request<'a>),
    /// Asks whether a server is alive.
    Heartbeat {
        /// The sender's name, not yet checked.
        from: &'a str,
        /// The name of the server that the sender means to ask.
        server: &'a str,
    },
    /// The client with this name asks which servers it can use.
    Hello(&'a str),
}

impl<'a> Message<'a> {
    /// Returns `None` if `text` is not a message.
    pub fn parse(text: &'a str) -> Option<Self> {
        let inner = quorate_text::trim(text).strip_prefix('<')?.strip_suffix('>')?;
        let (fields, kind) = inner.rsplit_once(',')?;
        let mut fields = fields.splitn(4, ',');
        let client = fields.next()?.trim();
        match (kind.trim(), fields.next(), fields.next(), fields.next()) {
            ("request", Some(server), Some(number), Some(body)) => {
                let body = body.strip_prefix(' ').unwrap_or(body);
                Some(Self::Request(Request { client, server: server.trim(), number: number.trim(), body }))
            }
            ("heartbeat", Some(server), Some(number), None) => quorate_machine::number::whole(number.trim())
                .map(|_| Self::Heartbeat { from: client, server: server.trim() }),
            ("client", None, ..) if !client.is_empty() && !client.contains(char::is_control) => {
                Some(Self::Hello(client))
            }
            _ => None,
        }
    }
}

/// What the answer to a [`Message::Hello`] is made of.
#[derive(Debug, Clone, Default)]
pub struct Offer {
    /// Whether only the primary serves clients.
    pub is_passive: bool,
    /// The primary's name, if there is one.
    pub primary: Option<String>,
    /// The names of the data servers that are ready, in any order.
    pub ready: Vec<String>,
}

impl Offer {
    /// Returns the answer of the process `own` to the hello of `client`.
    pub fn answer(self, client: &str, own: &str) -> String {
        let Self { is_passive, primary, mut ready } = self;
        ready.retain(|name| primary.as_ref().is_some_and(|primary| !is_passive || name == primary));
        if ready.is_empty() {
            return refusal(client, own, "no server is ready for clients: retry later");
        }
        ready.sort();
        ready.dedup();
        let mode = if is_passive { "passive" } else { "active" };
        format!("<{}, {mode}, {}, ready>", secrets::redact(client), ready.join(";"))
    }
}

/// Formats the refusal of the process `own` for input that has no number. `client` is `-` if its name
/// is unknown too.
pub fn refusal(client: &str, own: &str, why: &str) -> String {
    let why = why.replace(['\r', '\n'], " ");
    secrets::redact(&format!("<{client}, {own}, 0, {why}, refused>")).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blanks_are_optional_and_a_body_may_contain_commas() {
        for (text, number, body) in [
            ("<C1, S1, 8, add 5, request>", "8", "add 5"),
            ("<C1,S1,8,add 5, request>\r\n", "8", "add 5"),
            ("<C1,S1,9,x,request>", "9", "x"),
            ("<C1, S1, 8, a, b, request>, <c>, request>", "8", "a, b, request>, <c>"),
            ("<C1, S1, 8,  a,request , request>", "8", " a,request "),
            ("<C1, S1, 8, , request>", "8", ""),
            ("<C1, S1, eight, x, request>", "eight", "x"),
        ] {
            let request = Request { client: "C1", server: "S1", number, body };
            assert_eq!(Message::parse(text), Some(Message::Request(request)), "{text:?}");
        }
        for (text, from) in
            [("<LFD1,S1,8,heartbeat>", "LFD1"), ("<my monitor, S1, 8, heartbeat>", "my monitor")]
        {
            assert_eq!(Message::parse(text), Some(Message::Heartbeat { from, server: "S1" }));
        }
        for text in ["<C1, client>", "<C1,client>\n"] {
            assert_eq!(Message::parse(text), Some(Message::Hello("C1")));
        }
    }

    #[test]
    fn other_text_is_no_message() {
        for text in [
            "",
            "hello",
            "<>",
            "<C1, S1, 8, request>",
            "<C1, S1, 8, x, reply>",
            "<C1, S1, 8, x, Request>",
            "<C1, S1, 8, x, request> more",
            "<LFD1, S1, heartbeat>",
            "<LFD1, S1, +8, heartbeat>",
            "<LFD1, S1, 8, 9, heartbeat>",
            "<client>",
            "<, client>",
            "<C\r1, client>",
            "<C1, S1, client>",
        ] {
            assert_eq!(Message::parse(text), None, "{text:?}");
        }
    }

    #[test]
    fn a_hello_is_answered_with_the_servers_that_serve_clients() {
        let answer = |is_passive, primary: Option<&str>, ready: &[&str]| {
            let ready = ready.iter().map(|name| (*name).to_owned()).collect();
            Offer { is_passive, primary: primary.map(str::to_owned), ready }.answer("C1", "RM")
        };
        assert_eq!(answer(false, Some("S2"), &["S1", "S3", "S2", "S3"]), "<C1, active, S1;S2;S3, ready>");
        assert_eq!(answer(true, Some("S2"), &["S1", "S2"]), "<C1, passive, S2, ready>");
        let refused = "<C1, RM, 0, no server is ready for clients: retry later, refused>";
        assert_eq!(answer(false, None, &["S1"]), refused);
        assert_eq!(answer(true, Some("W"), &["S1"]), refused);
    }
}
