//! The source of a script, its SHA-1, and the flags in its first line.

use std::fmt::Write;
use std::sync::Arc;

use bytes::Bytes;
use quorate_redis::Reply;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};

/// Nothing can interrupt Lua's parser, and some sources take it quadratic time. This limit bounds it.
pub const MAX_SOURCE_BYTES: usize = 64 << 10;

/// Flags that say when Redis may run a script. They mean nothing here.
const IGNORED_FLAGS: [&str; 4] = ["allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys"];

/// A script of a valid size, with a valid shebang if it has one. It may still fail to compile.
/// Clones share the source.
#[derive(Clone, Debug)]
pub struct Script(Arc<Parts>);

#[derive(Debug)]
struct Parts {
    source: Bytes,
    sha: String,
    shebang_bytes: usize,
    is_read_only: bool,
}

impl Script {
    /// Checks a source. The error is the reply to the client.
    pub fn new(source: Bytes) -> Result<Script, Reply> {
        if source.len() > MAX_SOURCE_BYTES {
            let length = source.len();
            return Err(Reply::error(format!(
                "the script has {length} bytes, but the limit is {MAX_SOURCE_BYTES}; pass data as arguments"
            )));
        }
        let (mut shebang_bytes, mut is_read_only) = (0, false);
        if source.starts_with(b"#!") {
            shebang_bytes =
                memchr::memchr(b'\n', &source).ok_or_else(|| Reply::error("Invalid script shebang"))?;
            is_read_only = forbids_writes(&String::from_utf8_lossy(&source[..shebang_bytes]))?;
        }
        // A slice would keep the whole buffer of a connection alive.
        let source = Bytes::copy_from_slice(&source);
        Ok(Script(Arc::new(Parts { sha: sha1_hex(&source), source, shebang_bytes, is_read_only })))
    }

    /// The script's name in `EVALSHA`: 40 hexadecimal digits in lower case.
    pub fn sha(&self) -> &str {
        &self.0.sha
    }

    /// The text that the client has sent, with its shebang.
    pub fn source(&self) -> &Bytes {
        &self.0.source
    }

    /// Whether the shebang has the flag `no-writes`. Whoever runs the commands must enforce it.
    pub fn is_read_only(&self) -> bool {
        self.0.is_read_only
    }

    /// The source without its shebang. The line end stays, so that lines keep their numbers.
    pub(crate) fn code(&self) -> &[u8] {
        &self.0.source[self.0.shebang_bytes..]
    }
}

/// Checks a line such as `#!lua flags=no-writes,allow-oom`.
fn forbids_writes(shebang: &str) -> Result<bool, Reply> {
    let mut words = shebang.split_ascii_whitespace();
    if let Some(engine) = words.next().filter(|engine| *engine != "#!lua") {
        return Err(Reply::error(format!("Unexpected engine in script shebang: {engine}")));
    }
    let mut forbids_writes = false;
    for option in words {
        let unknown = || Reply::error(format!("Unknown lua shebang option: {option}"));
        for flag in option.strip_prefix("flags=").ok_or_else(unknown)?.split_terminator(',') {
            match flag {
                "no-writes" => forbids_writes = true,
                _ if IGNORED_FLAGS.contains(&flag) => {}
                _ => return Err(Reply::error(format!("Unexpected flag in script shebang: {flag}"))),
            }
        }
    }
    Ok(forbids_writes)
}

pub(crate) fn sha1_hex(bytes: &[u8]) -> String {
    digest(&SHA1_FOR_LEGACY_USE_ONLY, bytes).as_ref().iter().fold(
        String::with_capacity(40),
        |mut hex, byte| {
            write!(hex, "{byte:02x}").expect("a string takes any text");
            hex
        },
    )
}
