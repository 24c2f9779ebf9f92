//! Builds requests as bytes, and then changes only the parts that differ.

use std::io::Write;

use quorate_api::paths;
use rand::distr::{Alphanumeric, SampleString as _};

use crate::cli::connection::common::ReadName;

/// Prefix of the counters' names. A number of fixed width follows it, so that a name can be changed
/// in place.
pub(super) const KEY: &str = "bench-";
/// The same for registers. A name has only one kind.
const TEXT_KEY: &str = "bench-text-";

/// Writes `number` into the `width` digits at the position `at`.
fn patch(bytes: &mut [u8], at: usize, width: usize, mut number: u32) {
    for digit in bytes[at..at + width].iter_mut().rev() {
        *digit = b'0' + (number % 10) as u8;
        number /= 10;
    }
}

fn push_number(bytes: &mut Vec<u8>, number: u64) {
    // Writing into a vector cannot fail.
    let _ = write!(bytes, "{number}");
}

/// A fast generator of random keys (xorshift64*). The keys need no other quality than a uniform
/// distribution.
#[derive(Debug)]
pub(super) struct Keys {
    state: u64,
    keys: u32,
    pub(super) prefix: &'static str,
}

impl Keys {
    pub(super) fn new(keys: u32, seed: u64) -> Self {
        Self { state: seed | 1, keys, prefix: KEY }
    }

    /// Turns the names into those of registers.
    pub(super) fn of_registers(self) -> Self {
        Self { prefix: TEXT_KEY, ..self }
    }

    fn width(&self) -> usize {
        (self.keys - 1).to_string().len()
    }

    /// The name of a random counter.
    pub(super) fn name(&mut self) -> String {
        let number = self.next();
        self.nth(number)
    }

    /// The name with this number. After the last name, they begin again.
    pub(super) fn nth(&self, number: u32) -> String {
        format!("{}{:0width$}", self.prefix, number % self.keys, width = self.width())
    }

    /// Whether [`Self::name`] can return this name.
    pub(super) fn contains(&self, name: &str) -> bool {
        let digits = name.strip_prefix(self.prefix).filter(|digits| digits.len() == self.width());
        digits.and_then(quorate_machine::number::whole).is_some_and(|key| key < self.keys.into())
    }

    fn next(&mut self) -> u32 {
        self.state ^= self.state >> 12;
        self.state ^= self.state << 25;
        self.state ^= self.state >> 27;
        let random = self.state.wrapping_mul(0x2545_F491_4F6C_DD1D) >> 32;
        ((random * u64::from(self.keys)) >> 32) as u32
    }
}

/// In the template of a body, stands for a random key.
const NEW_KEY: char = '?';
/// Stands for the key before it again.
const SAME_KEY: char = '=';

/// Where the digits of a key are in a body.
#[derive(Debug)]
struct Digits {
    at: usize,
    is_new: bool,
}

/// Builds the commands of one client.
#[derive(Debug)]
pub(super) struct Commands {
    path: String,
    /// The whole request.
    bytes: Vec<u8>,
    /// Length of the part of the head that is the same in all requests.
    fixed: usize,
    body: Vec<u8>,
    digits: Vec<Digits>,
    keys: Keys,
}

impl Commands {
    /// Creates adds of 1, with `batch` of them in each request.
    pub(super) fn adds(batch: u32, keys: Keys) -> Self {
        if batch == 1 {
            return Self::new(paths::service("counter", "add"), r#"{"name":"?","amount":1}"#, keys);
        }
        let adds = vec![r#"{"counter":{"add":{"name":"?","amount":1}}}"#; batch as usize];
        Self::new(paths::BATCH.to_owned(), &format!("[{}]", adds.join(",")), keys)
    }

    /// Creates commands that set a register. The text is random, so that it hardly compresses.
    pub(super) fn sets(size: u32, keys: Keys) -> Self {
        let text = Alphanumeric.sample_string(&mut rand::rng(), size as usize);
        Self::new(
            paths::service("register", "set"),
            &format!(r#"{{"name":"?","text":"{text}"}}"#),
            keys.of_registers(),
        )
    }

    /// Creates transactions that move 1 between two counters, under a condition that always holds.
    pub(super) fn transfers(keys: Keys) -> Self {
        let template = concat!(
            r#"{"if":[{"at_least":{"counter":"?","value":-1000000000000}}],"#,
            r#""then":[{"minus":{"counter":"=","amount":1}},{"add":{"counter":"?","amount":1}}]}"#
        );
        Self::new(paths::service("quorate-keys", "transaction"), template, keys)
    }

    /// Creates orders that sell a stock, which the exchange never refuses. The account is the
    /// random key.
    pub(super) fn orders(keys: Keys) -> Self {
        let template = r#"{"stock":"GameStart","side":"sell","quantity":1,"client":"?"}"#;
        Self::new(paths::service("exchange", "order"), template, keys)
    }

    /// Creates chat messages to everyone.
    pub(super) fn messages(keys: Keys) -> Self {
        Self::new(paths::service("chat", "say"), r#"{"text":"hello, all, from ?"}"#, keys)
    }

    fn new(path: String, template: &str, keys: Keys) -> Self {
        let (mut body, mut digits, name) = (String::new(), Vec::new(), keys.nth(0));
        for symbol in template.chars() {
            if matches!(symbol, NEW_KEY | SAME_KEY) {
                digits.push(Digits { at: body.len() + keys.prefix.len(), is_new: symbol == NEW_KEY });
                body.push_str(&name);
            } else {
                body.push(symbol);
            }
        }
        Self { path, bytes: Vec::new(), fixed: 0, body: body.into_bytes(), digits, keys }
    }

    /// Prepares the requests for a new connection to `host`. `lines` are further header lines.
    pub(super) fn connect(&mut self, host: &str, lines: &str, session: u64) {
        self.bytes = format!(
            "POST {} HTTP/1.1\r\nhost: {host}\r\n{lines}\
             content-type: application/json\r\ncontent-length: {}\r\n\
             quorate-session: {session}\r\nquorate-sequence: ",
            self.path,
            self.body.len()
        )
        .into_bytes();
        self.fixed = self.bytes.len();
    }

    /// Chooses the keys of the next request.
    pub(super) fn choose(&mut self) {
        let (width, mut key) = (self.keys.width(), 0);
        for digits in &self.digits {
            if digits.is_new {
                key = self.keys.next();
            }
            patch(&mut self.body, digits.at, width, key);
        }
    }

    /// Returns the request with the chosen keys. It acknowledges all replies before `sequence`.
    pub(super) fn request(&mut self, sequence: u64) -> &[u8] {
        self.bytes.truncate(self.fixed);
        push_number(&mut self.bytes, sequence);
        self.bytes.extend_from_slice(b"\r\nquorate-acked: ");
        push_number(&mut self.bytes, sequence - 1);
        self.bytes.extend_from_slice(b"\r\n\r\n");
        self.bytes.extend_from_slice(&self.body);
        &self.bytes
    }
}

/// Builds the reads of one client.
#[derive(Debug)]
pub(super) struct Gets {
    bytes: Vec<u8>,
    at: usize,
    read: ReadName,
    keys: Keys,
}

impl Gets {
    pub(super) fn new(read: ReadName, keys: Keys) -> Self {
        Self { bytes: Vec::new(), at: 0, read, keys }
    }

    /// Prepares the requests for a new connection to `host`.
    pub(super) fn connect(&mut self, host: &str, lines: &str) {
        let read = match self.read {
            ReadName::Linearizable => "linearizable",
            ReadName::Lease => "lease",
            ReadName::Stale => "stale",
        };
        let front = format!("GET {}?name={KEY}", paths::service("counter", "get"));
        self.at = front.len();
        let key = format!("{:0width$}", 0, width = self.keys.width());
        self.bytes = format!("{front}{key}&read={read} HTTP/1.1\r\nhost: {host}\r\n{lines}\r\n").into_bytes();
    }

    /// Chooses the counter of the next request.
    pub(super) fn choose(&mut self) {
        let key = self.keys.next();
        patch(&mut self.bytes, self.at, self.keys.width(), key);
    }

    pub(super) fn request(&self) -> &[u8] {
        &self.bytes
    }
}

/// Builds a request that is not part of the load. `lines` are further header lines.
pub(super) fn plain(method: &str, path: &str, host: &str, lines: &str, body: &str) -> Vec<u8> {
    format!(
        "{method} {path} HTTP/1.1\r\nhost: {host}\r\n{lines}\
         content-type: application/json\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    )
    .into_bytes()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use serde_json::Value;

    use super::*;

    /// Returns the head and the body of a request, and checks its Content-Length.
    fn parts(request: &[u8]) -> (String, Value) {
        let text = std::str::from_utf8(request).unwrap();
        let (head, body) = text.split_once("\r\n\r\n").unwrap();
        assert!(head.contains(&format!("content-length: {}\r\n", body.len())), "{head}");
        (head.to_owned(), serde_json::from_str(body).unwrap())
    }

    fn first(mut commands: Commands) -> (String, Value) {
        commands.connect("h:1", "", 1);
        commands.choose();
        parts(commands.request(1))
    }

    #[test]
    fn builds_adds() {
        let mut adds = Commands::adds(1, Keys::new(1_000, 7));
        adds.connect("h:1", "quorate-cluster: c\r\n", 17);
        let mut names = BTreeSet::new();
        for sequence in 1..=5_000 {
            adds.choose();
            let (head, body) = parts(adds.request(sequence));
            assert!(head.starts_with("POST /v1/counter/add HTTP/1.1\r\nhost: h:1\r\n"), "{head}");
            let numbers =
                format!("session: 17\r\nquorate-sequence: {sequence}\r\nquorate-acked: {}", sequence - 1);
            assert!(head.ends_with(&numbers) && head.contains("\r\nquorate-cluster: c\r\n"), "{head}");
            assert_eq!(body["amount"], 1);
            names.insert(body["name"].as_str().unwrap().to_owned());
        }
        assert!(names.len() > 950, "only {} of 1,000 keys were used", names.len());
        assert!(names.iter().all(|name| name.len() == "bench-000".len()));
    }

    #[test]
    fn knows_its_own_names() {
        let mut keys = Keys::new(500, 7);
        let name = keys.name();
        assert!([&name, "bench-000", "bench-499"].iter().all(|name| keys.contains(name)));
        for other in ["bench-500", "bench-7", "bench-0007", "bench-+07", "bench-abc", "bench-", "007"] {
            assert!(!keys.contains(other), "{other}");
        }
    }

    #[test]
    fn builds_batches() {
        let mut adds = Commands::adds(50, Keys::new(10_000, 7));
        adds.connect("h:1", "", 1);
        adds.choose();
        let (head, body) = parts(adds.request(51));
        assert!(head.starts_with("POST /v1/batch HTTP/1.1\r\n"), "{head}");
        let entries = body.as_array().unwrap();
        assert_eq!(entries.len(), 50);
        let names: BTreeSet<_> =
            entries.iter().map(|entry| entry["counter"]["add"]["name"].as_str().unwrap()).collect();
        assert!(names.len() > 40);
        // A retry has the same body.
        let again = parts(adds.request(51)).1;
        assert_eq!(again, body);
    }

    #[test]
    fn builds_sets_of_the_given_size() {
        let (head, body) = first(Commands::sets(4_096, Keys::new(10, 7)));
        assert!(head.starts_with("POST /v1/register/set "), "{head}");
        assert_eq!(body["text"].as_str().unwrap().len(), 4_096);
    }

    #[test]
    fn a_transfer_checks_the_counter_from_which_it_takes() {
        let (_, body) = first(Commands::transfers(Keys::new(1_000_000, 7)));
        let checked = &body["if"][0]["at_least"]["counter"];
        assert_eq!(checked, &body["then"][0]["minus"]["counter"]);
        assert_ne!(checked, &body["then"][1]["add"]["counter"]);
    }

    #[test]
    fn builds_orders_and_messages() {
        let (head, body) = first(Commands::orders(Keys::new(10, 7)));
        assert!(head.starts_with("POST /v1/exchange/order "), "{head}");
        assert!(body["client"].as_str().unwrap().starts_with("bench-"), "{body}");
        let (head, body) = first(Commands::messages(Keys::new(10, 7)));
        assert!(head.starts_with("POST /v1/chat/say "), "{head}");
        assert!(body["text"].as_str().unwrap().starts_with("hello, all, from bench-"), "{body}");
    }

    #[test]
    fn builds_gets() {
        let mut gets = Gets::new(ReadName::Lease, Keys::new(10, 3));
        gets.connect("h:1", "");
        gets.choose();
        let text = std::str::from_utf8(gets.request()).unwrap();
        assert!(
            text.starts_with("GET /v1/counter/get?name=bench-") && text.contains("&read=lease HTTP/1.1\r\n")
        );
    }
}
