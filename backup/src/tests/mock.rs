//! A small S3 server on the loopback interface. It has no bulk delete, and can lose replies.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::io::{self, BufRead as _, BufReader, Read, Write};
use std::net::TcpListener;
use std::sync::{Arc, Mutex};

use quorate_tls::rustls::{ServerConfig, ServerConnection, StreamOwned};
use reqwest::Url;

pub(super) const NO_SUCH_KEY: &str = "<Error><Code>NoSuchKey</Code></Error>";

/// What happens to a request.
pub(super) enum Fate {
    Answered,
    /// The request has its effect, and the connection closes without a reply.
    ReplyLost,
    /// The request has no effect, and the reply is not HTTP.
    RequestLost,
    /// A write replaces an object in spite of its condition.
    Unconditional,
    /// The reply is an error with this body.
    Forbidden(&'static str),
    /// The request has no effect, and the reply has this status and body.
    Reply(u16, &'static str),
    /// A missing object is forbidden, as for a caller who may not list the whole bucket.
    HidesAbsence,
    /// A write is a bad request unless it has this header line.
    NeedsHeader(&'static str),
    /// A write is a bad request unless it has a checksum, or with `false` unless it has none.
    NeedsChecksum(bool),
}

pub(super) struct Mock {
    pub(super) url: String,
    /// The objects by the paths of their URLs.
    pub(super) objects: Mutex<BTreeMap<String, Vec<u8>>>,
    /// Decides by the method and the path.
    fate: Box<dyn Fn(&str) -> Fate + Send + Sync>,
}

impl Mock {
    pub(super) fn start(
        tls: Option<ServerConfig>,
        fate: impl Fn(&str) -> Fate + Send + Sync + 'static,
    ) -> Arc<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url =
            format!("http{}://{}", if tls.is_some() { "s" } else { "" }, listener.local_addr().unwrap());
        let mock = Arc::new(Self { url, objects: Mutex::default(), fate: Box::new(fate) });
        let served = Arc::clone(&mock);
        let tls = tls.map(Arc::new);
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let mock = Arc::clone(&served);
                let tls = tls.clone();
                std::thread::spawn(move || match tls {
                    Some(tls) => mock.serve(StreamOwned::new(ServerConnection::new(tls).unwrap(), stream)),
                    None => mock.serve(stream),
                });
            }
        });
        mock
    }

    fn serve(&self, stream: impl Read + Write) -> io::Result<()> {
        let mut stream = BufReader::new(stream);
        let lines = stream.by_ref().lines().map_while(Result::ok);
        let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
        let Some(mut words) = head.first().map(|line| line.split(' ')) else { return Ok(()) };
        let method = words.next().unwrap();
        let url = Url::parse(&format!("{}{}", self.url, words.next().unwrap())).unwrap();
        let header = |name| head.iter().find_map(|line| line.strip_prefix(name));
        let mut body = vec![0; header("content-length: ").map_or(0, |length| length.parse().unwrap())];
        stream.read_exact(&mut body)?;
        let is_conditional = header("if-none-match: ").is_some();
        let (status, body) = match (self.fate)(&format!("{method} {}", url.path())) {
            Fate::NeedsChecksum(needed)
                if method == "PUT" && needed != header("x-amz-checksum-sha256: ").is_some() =>
            {
                (400, Vec::new())
            }
            Fate::NeedsHeader(line) if method == "PUT" && header(line).is_none() => (400, Vec::new()),
            Fate::Answered | Fate::NeedsChecksum(_) | Fate::NeedsHeader(_) => {
                self.perform(method, &url, is_conditional, body)
            }
            Fate::HidesAbsence => match self.perform(method, &url, is_conditional, body) {
                (404, _) => (403, "<Error><Code>AccessDenied</Code></Error>".into()),
                reply => reply,
            },
            Fate::Reply(status, body) => (status, body.into()),
            Fate::Unconditional => self.perform(method, &url, false, body),
            Fate::ReplyLost => {
                self.perform(method, &url, is_conditional, body);
                return Ok(());
            }
            Fate::RequestLost => return stream.get_mut().write_all(b"noise\r\n\r\n"),
            Fate::Forbidden(body) => (403, body.into()),
        };
        let head = format!(
            "HTTP/1.1 {status} X\r\nconnection: close\r\netag: \"1\"\r\n\
             last-modified: Thu, 01 Jan 2026 00:00:00 GMT\r\ncontent-length: {}\r\n\r\n",
            body.len()
        );
        stream.get_mut().write_all(&[head.into_bytes(), body].concat())?;
        stream.get_mut().flush()
    }

    fn perform(&self, method: &str, url: &Url, is_conditional: bool, body: Vec<u8>) -> (u16, Vec<u8>) {
        let mut objects = self.objects.lock().unwrap();
        let path = url.path();
        let prefix = url.query_pairs().find(|(name, _)| name == "prefix").map(|(_, prefix)| prefix);
        match (method, prefix) {
            ("GET", Some(prefix)) => (200, list(&objects, &prefix).into()),
            ("GET", None) => {
                objects.get(path).map_or((404, NO_SUCH_KEY.into()), |found| (200, found.clone()))
            }
            ("PUT", _) if is_conditional && objects.contains_key(path) => (412, Vec::new()),
            ("PUT", _) => {
                objects.insert(path.to_owned(), body);
                (200, Vec::new())
            }
            ("DELETE", _) => {
                objects.remove(path);
                (204, Vec::new())
            }
            _ => (405, Vec::new()),
        }
    }
}

fn list(objects: &BTreeMap<String, Vec<u8>>, prefix: &str) -> String {
    let mut xml = "<ListBucketResult>".to_owned();
    let mut folders = BTreeSet::new();
    for name in objects.keys().filter_map(|path| path.strip_prefix("/bucket/")?.strip_prefix(prefix)) {
        match name.split_once('/') {
            Some((folder, _)) => folders.extend([folder]),
            None => write!(
                xml,
                "<Contents><Key>{prefix}{name}</Key><Size>0</Size>\
                 <LastModified>2026-01-01T00:00:00Z</LastModified></Contents>"
            )
            .unwrap(),
        }
    }
    for folder in folders {
        write!(xml, "<CommonPrefixes><Prefix>{prefix}{folder}/</Prefix></CommonPrefixes>").unwrap();
    }
    xml + "</ListBucketResult>"
}
