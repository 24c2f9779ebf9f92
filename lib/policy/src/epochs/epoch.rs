//! One object `epochs-ROOT/N`, and the epochs that can follow it. Each has all that a decision needs, so
//! nobody reads an older one.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::{Party, Tenure};

/// The most names in a list of challengers. A further one replaces the oldest.
const MAX_NAMES: usize = 128;

/// Invariant: the owner is not among the former owners.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Epoch {
    /// From 1, without gaps.
    pub number: u64,
    /// Why it was created.
    pub kind: Kind,
    /// The id of the real cluster.
    pub owner: String,
    /// Whether the owner has created an epoch. Otherwise it may run a release that cannot answer.
    pub can_answer: bool,
    /// Whether the owner has had a folder here. Only then does the lack of one show a person's act.
    pub has_folder: bool,
    /// Whether the owner has `--restore-mode ask`, or has left.
    pub asks: bool,
    /// The ids of the replaced clusters, the most recent owner last.
    pub former: Vec<String>,
    /// The number of the last epoch that is no challenge.
    pub settled: u64,
    /// The [names](Party::names) of those who challenge now, or who have just won.
    pub challengers: Vec<String>,
    /// The names of those whose challenge has failed.
    pub refused: Vec<String>,
    /// The owner's last primary that has written here; absent before cluster version 6.
    pub writer: Option<Tenure>,
    /// Its creator's wall clock, in milliseconds since 1970. It only times the next renewal.
    pub time_ms: u64,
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
    /// The owner has another home from now on, and answers here no more.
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
            ..self.clone()
        }
    }

    /// Whether the cluster must not serve.
    pub fn has_replaced(&self, cluster: &str) -> bool {
        self.former.iter().any(|former| former == cluster)
    }

    /// The word that permits a challenge now.
    pub fn word(&self) -> Word {
        Word { cluster: self.owner.clone(), epoch: self.settled }
    }

    /// Any later epoch but a challenge voids a word.
    pub fn accepts(&self, word: &Word) -> bool {
        word.cluster == self.owner && (self.settled..=self.number).contains(&word.epoch)
    }

    /// The epoch with which the owner leaves. Its silence here then proves nothing, so only a word replaces it.
    pub fn left(&self, owner: &Party) -> Self {
        Self { kind: Kind::Left, asks: true, has_folder: false, ..self.alive(owner) }
    }

    /// The epoch that a primary of the owner takes before its first upload. Before cluster version 6, it has no tenure.
    pub fn written_by(&self, owner: &Party, writer: Option<Tenure>) -> Self {
        Self { writer, ..self.alive(owner) }
    }

    pub(super) fn alive(&self, owner: &Party) -> Self {
        assert_eq!(self.owner, owner.cluster, "only the owner can show that it lives");
        let is_primary = owner.server.as_ref().is_some_and(|server| server.is_primary);
        Self {
            asks: if is_primary || !self.can_answer { owner.asks } else { self.asks },
            has_folder: self.has_folder || owner.has_folder,
            ..self.settled_by(owner, Kind::Alive)
        }
    }

    pub(super) fn challenged(&self, by: &Party) -> Self {
        Self {
            number: self.number + 1,
            kind: Kind::Challenge,
            challengers: newest(self.open_challengers(), &by.names),
            time_ms: by.time_ms,
            ..self.clone()
        }
    }

    pub(super) fn replaced(&self, by: &Party) -> Self {
        assert_ne!(self.owner, by.cluster, "a cluster cannot replace itself");
        assert!(self.kind == Kind::Challenge || by.server.is_some(), "a replacement needs a challenge");
        let mut next = self.settled_by(by, Kind::Replaced);
        next.former.retain(|former| *former != by.cluster);
        next.former.extend(self.can_answer.then(|| self.owner.clone()));
        next.refused.retain(|name| !by.names.contains(name));
        Self { challengers: by.names.clone(), asks: by.asks, has_folder: by.has_folder, writer: None, ..next }
    }

    /// Ends any open challenge, in favour of `winner`.
    fn settled_by(&self, winner: &Party, kind: Kind) -> Self {
        Self {
            number: self.number + 1,
            settled: self.number + 1,
            kind,
            owner: winner.cluster.clone(),
            can_answer: true,
            challengers: Vec::new(),
            refused: newest(&self.refused, self.open_challengers()),
            time_ms: winner.time_ms,
            ..self.clone()
        }
    }

    fn open_challengers(&self) -> &[String] {
        if self.kind == Kind::Challenge { &self.challengers } else { &[] }
    }
}

fn newest(old: &[String], new: &[String]) -> Vec<String> {
    let mut all = Vec::from_iter(old.iter().filter(|name| !new.contains(name)).chain(new).cloned());
    all.split_off(all.len().saturating_sub(MAX_NAMES))
}

/// A person's statement that the cluster which owned an epoch is lost: `ID:EPOCH`.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Word {
    cluster: String,
    epoch: u64,
}

impl fmt::Display for Word {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.cluster, self.epoch)
    }
}

impl FromStr for Word {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const EXPECTED: &str = "expected ID:EPOCH, as the log of a waiting node prints it";
        let is_id = |id: &str| id.len() == 32 && id.bytes().all(|byte| byte.is_ascii_hexdigit());
        let (id, epoch) = text.split_once(':').filter(|(id, _)| is_id(id)).ok_or(EXPECTED)?;
        Ok(Self { cluster: id.to_ascii_lowercase(), epoch: epoch.parse().map_err(|_| EXPECTED)? })
    }
}
