//! One object `epochs-ROOT/N`, and the epochs that can follow it. Each has all that a decision needs, so
//! nobody reads an older one.

use std::fmt;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::{Server, WriterTerm};

/// The most names in a list of challengers. A further one replaces the oldest.
const MAX_NAMES: usize = 128;
/// The last four digits of a confirmation stand for its location.
const TAGS: u64 = 10_000;

/// Invariant: the owner is not among the former owners.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Epoch {
    /// From 1, without gaps.
    pub number: u64,
    /// Why it was created.
    pub kind: Kind,
    /// The id of the real cluster.
    pub owner: String,
    /// Whether the owner has created an epoch. Otherwise it does not poll this location.
    pub can_answer: bool,
    /// Unused. Release 0.6.0 cannot parse an epoch without it.
    pub has_folder: bool,
    /// False only if the owner has `--restore-mode auto`, and has not left.
    pub asks: bool,
    /// The ids of the replaced clusters, the most recent owner last.
    pub former: Vec<String>,
    /// The number of the last epoch that is no challenge.
    pub settled: u64,
    /// The [names](super::Challenger::names) of those who challenge now, or who have just won.
    pub challengers: Vec<String>,
    /// The names of those whose challenge has failed.
    pub refused: Vec<String>,
    /// The owner's last primary that has written here; absent before cluster version 6.
    pub writer: Option<WriterTerm>,
    /// Its creator's wall clock, in milliseconds since 1970. It only times the next renewal.
    pub time_ms: u64,
    /// Its creator's name for the location. It shows that another location has only a copy. Absent up to
    /// release 0.6.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub location: Option<String>,
    /// The location in which the owner answers, if that is another one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub moved_to: Option<String>,
    /// Whether the owner has taken this very location from another cluster. An empty one may be a mount point
    /// without its volume.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub was_taken: bool,
}

/// Why an epoch was created.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// The location has no readable epoch, and this is what the reader assumes. It is never created.
    #[default]
    Assumed,
    /// The owner has a quorum.
    Alive,
    /// The owner has another backup location from now on, and answers here no more.
    Left,
    /// Somebody takes the owner for lost.
    Challenge,
    /// The location has a new owner.
    Replaced,
}

impl Epoch {
    /// Stands for an empty folder in a location of `owner`.
    pub fn assumed(owner: &str) -> Self {
        Self { owner: owner.to_owned(), ..Self::default() }
    }

    /// What this epoch says, for a folder that has lost it, and whose last object has this `number`.
    pub fn assumed_at(&self, number: u64) -> Self {
        Self {
            number,
            settled: number,
            kind: Kind::Assumed,
            challengers: Vec::new(),
            writer: None,
            location: None,
            moved_to: None,
            was_taken: false,
            ..self.clone()
        }
    }

    /// Whether the cluster must not serve.
    pub fn has_replaced(&self, cluster: &str) -> bool {
        self.former.iter().any(|former| former == cluster)
    }

    /// Whether this epoch says what the cluster is. Otherwise the other folders of the location decide.
    pub fn governs(&self, cluster: &str) -> bool {
        self.has_replaced(cluster) || self.owner == cluster && self.kind != Kind::Assumed
    }

    /// Whether the owner answers in another location.
    pub fn has_left(&self) -> bool {
        self.kind == Kind::Left || self.moved_to.is_some()
    }

    /// The confirmation that permits a challenge in this location now.
    pub fn confirmation(&self, location: &str) -> Confirmation {
        Confirmation { cluster: self.owner.clone(), number: self.settled * TAGS + tag(location) }
    }

    /// Any later epoch but a challenge voids a confirmation. It is void in other locations too, because a
    /// replica has the same epochs as its source.
    pub fn accepts(&self, confirmation: &Confirmation, location: &str) -> bool {
        confirmation.cluster == self.owner
            && confirmation.number % TAGS == tag(location)
            && (self.settled..=self.number).contains(&(confirmation.number / TAGS))
    }

    /// What this epoch means to a challenger that has read it in `location`. The owner does not poll a copy.
    pub(super) fn read_in(mut self, location: &str) -> Self {
        if let Some(source) = self.location.replace(location.to_owned())
            && source != location
        {
            self.moved_to.get_or_insert(source);
        }
        self
    }

    /// The epoch that a primary of the owner takes before its first upload.
    pub fn written_by(&self, owner: &Server, writer: Option<WriterTerm>) -> Self {
        Self { writer, ..self.alive(owner) }
    }

    /// The owner's silence here then proves nothing, so only a confirmation replaces it.
    pub(super) fn left(&self, owner: &Server, to: &str) -> Self {
        Self { kind: Kind::Left, asks: true, moved_to: Some(to.to_owned()), ..self.alive(owner) }
    }

    pub(super) fn alive(&self, owner: &Server) -> Self {
        let asks = if owner.is_primary || !self.can_answer { owner.asks } else { self.asks };
        Self { asks, ..self.settled_as(Kind::Alive, owner.time_ms) }
    }

    pub(super) fn challenged(&self, names: &[String], time_ms: u64) -> Self {
        Self {
            number: self.number + 1,
            kind: Kind::Challenge,
            challengers: newest(self.open_challengers(), names),
            time_ms,
            ..self.clone()
        }
    }

    /// An owner that does not poll here is not listed as former. If it goes on, its later backups must count.
    pub(super) fn replaced(&self, successor: &str, asks: bool, time_ms: u64) -> Self {
        assert_ne!(self.owner, successor, "a cluster cannot replace itself");
        assert!(!self.has_replaced(successor), "a replaced cluster cannot return");
        let mut next = self.settled_as(Kind::Replaced, time_ms);
        next.former.extend(self.can_answer.then(|| self.owner.clone()));
        // A challenger that crashes now must still find the location to which the owner has moved.
        let moved_to = self.moved_to.clone();
        Self {
            owner: successor.to_owned(),
            asks,
            has_folder: false,
            writer: None,
            moved_to,
            was_taken: true,
            ..next
        }
    }

    /// Ends any open challenge.
    fn settled_as(&self, kind: Kind, time_ms: u64) -> Self {
        Self {
            number: self.number + 1,
            settled: self.number + 1,
            kind,
            can_answer: true,
            challengers: Vec::new(),
            refused: newest(&self.refused, self.open_challengers()),
            time_ms,
            moved_to: None,
            ..self.clone()
        }
    }

    fn open_challengers(&self) -> &[String] {
        if self.kind == Kind::Challenge { &self.challengers } else { &[] }
    }
}

fn tag(location: &str) -> u64 {
    BuildHasherDefault::<DefaultHasher>::new().hash_one(location) % TAGS
}

/// Lists `cluster` as replaced, before all that have owned the location.
pub(super) fn replacing(mut epoch: Epoch, cluster: &str) -> Epoch {
    if !epoch.has_replaced(cluster) {
        epoch.former.insert(0, cluster.to_owned());
    }
    epoch
}

fn newest(old: &[String], new: &[String]) -> Vec<String> {
    let mut all = Vec::from_iter(old.iter().filter(|name| !new.contains(name)).chain(new).cloned());
    all.split_off(all.len().saturating_sub(MAX_NAMES))
}

/// A person's statement that the cluster which owned an epoch is lost: `ID:EPOCH`.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Confirmation {
    /// The id of that cluster.
    pub cluster: String,
    /// The number of that epoch, followed by four digits for its location.
    #[serde(rename = "epoch")]
    pub number: u64,
}

impl fmt::Display for Confirmation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.cluster, self.number)
    }
}

impl FromStr for Confirmation {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const EXPECTED: &str = "expected ID:EPOCH, as the log of a waiting node prints it";
        let is_id = |id: &str| id.len() == 32 && id.bytes().all(|byte| byte.is_ascii_hexdigit());
        let (id, epoch) = text.split_once(':').filter(|(id, _)| is_id(id)).ok_or(EXPECTED)?;
        Ok(Self { cluster: id.to_ascii_lowercase(), number: epoch.parse().map_err(|_| EXPECTED)? })
    }
}
