//! The checked keys of an import, in a temporary file.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fs::File;
use std::hash::BuildHasher as _;
use std::io::{self, BufRead as _, BufReader, BufWriter, Seek as _, Write as _};
use std::rc::Rc;

use indicatif::{ProgressBar, ProgressStyle};
use quorate_services::DEFAULT_NAME;
use quorate_services::records::{MAX_IMPORTED_KEYS, Name, Record};

use crate::cli::text::output::Output;
use crate::cli::text::terminal::line;

/// A request ends with the key that reaches this size, in bytes.
const BATCH_BYTES: usize = 512 << 10;
/// How many invalid keys of each type are named. The others are only counted.
const MAX_NAMED: u64 = 10;

pub(super) struct Spool {
    file: BufWriter<File>,
    prefix: String,
    /// Whether a key that no cluster can store is left out. Otherwise it ends the import.
    pub(super) skips_invalid: bool,
    pub(super) keys: u64,
    /// The number of keys of each type.
    pub(super) types: BTreeMap<&'static str, u64>,
    /// For the hash of each name that the current export has given a kind: whether that was a counter.
    kinds: HashMap<u64, bool>,
    /// The names to which the input gives both kinds, as the export of an old cluster can.
    pub(super) shared: BTreeSet<Vec<u8>>,
    /// What the input has besides, with the number of each kind.
    pub(super) left_out: BTreeMap<String, u64>,
    /// How much input was read since the last key.
    pub(super) unused_bytes: Rc<Cell<usize>>,
    pub(super) bar: ProgressBar,
}

impl Spool {
    pub(super) fn new(prefix: String, skips_invalid: bool) -> io::Result<Self> {
        let (file, bar) = (BufWriter::new(tempfile::tempfile()?), ProgressBar::no_length());
        if let Ok(style) = ProgressStyle::with_template("{spinner} checking: {human_pos} keys") {
            bar.set_style(style);
        }
        Ok(Self {
            file,
            prefix,
            skips_invalid,
            keys: 0,
            types: BTreeMap::new(),
            kinds: HashMap::new(),
            shared: BTreeSet::new(),
            left_out: BTreeMap::new(),
            unused_bytes: Rc::default(),
            bar,
        })
    }

    /// Returns whether the import wants the key with this name, and counts it if not.
    pub(super) fn wants(&mut self, name: &[u8]) -> bool {
        self.unused_bytes.set(0);
        let is_wanted = name.starts_with(self.prefix.as_bytes());
        if !is_wanted {
            self.leave_out("keys without the prefix");
        }
        is_wanted
    }

    pub(super) fn leave_out(&mut self, what: &str) {
        *self.left_out.entry(what.to_owned()).or_default() += 1;
    }

    /// Adds a key of the type `kind` that the import [wants](Self::wants), or handles its error.
    pub(super) fn add(&mut self, kind: &str, record: Result<Record, String>) -> Result<(), String> {
        match record {
            Ok(record) => self.push(&record),
            Err(cause) => self.skip(&format!("invalid keys of the type {kind}"), &cause),
        }
    }

    /// Handles data that the import wants, but that Quorate cannot store. `what` names all data of its kind.
    pub(super) fn skip(&mut self, what: &str, cause: &str) -> Result<(), String> {
        if !self.skips_invalid {
            return Err(format!("{cause} (--skip-invalid leaves out {what})"));
        }
        self.leave_out(what);
        if self.left_out[what] <= MAX_NAMED {
            self.bar.suspend(|| Output::note(&line(&format!("skipped {cause}"))));
        }
        Ok(())
    }

    /// A name that has changed its kind between two exports does not have both.
    pub(super) fn begin_export(&mut self) {
        self.kinds.clear();
    }

    /// Marks a key of an export, if an earlier line has given its name the other kind.
    pub(super) fn mark_if_shared(&mut self, record: Record) -> Record {
        let is_counter = match record.name() {
            Name::Counter(name) | Name::Register(name) if name == DEFAULT_NAME => return record,
            Name::Redis(..) => return record,
            _ if record.is_untyped() && !record.is_shared() => return record,
            name => matches!(name, Name::Counter(_)),
        };
        let hash = self.kinds.hasher().hash_one(record.name().bytes());
        if *self.kinds.entry(hash).or_insert(is_counter) == is_counter && !record.is_shared() {
            return record;
        }
        self.shared.insert(record.name().bytes().to_vec());
        record.shared()
    }

    /// Adds a key that the import [wants](Self::wants).
    pub(super) fn push(&mut self, record: &Record) -> Result<(), String> {
        let kind = match record.name() {
            Name::Counter(_) => "counter",
            Name::Register(_) => "register",
            Name::Redis(..) => "redis",
        };
        *self.types.entry(kind).or_default() += 1;
        self.keys += 1;
        self.bar.inc(1);
        let written = serde_json::to_writer(&mut self.file, record).map_err(io::Error::from);
        written
            .and_then(|()| self.file.write_all(b"\n"))
            .map_err(|error| crate::cli::backups::source::no_room(error).message)
    }

    pub(super) fn into_batches(self) -> io::Result<Batches> {
        let mut file = self.file.into_inner()?;
        file.rewind()?;
        Ok(Batches(BufReader::new(file)))
    }
}

pub(super) struct Batches(BufReader<File>);

impl Batches {
    pub(super) fn rewind(&mut self) -> io::Result<()> {
        self.0.rewind()
    }

    /// The keys for the next request.
    pub(super) fn take(&mut self) -> io::Result<Option<Vec<Record>>> {
        let (mut keys, mut bytes, mut line) = (Vec::new(), 0, String::new());
        while keys.len() < MAX_IMPORTED_KEYS && bytes < BATCH_BYTES && self.0.read_line(&mut line)? > 0 {
            keys.push(serde_json::from_str(&line)?);
            bytes += line.len();
            line.clear();
        }
        Ok(Some(keys).filter(|keys| !keys.is_empty()))
    }
}
