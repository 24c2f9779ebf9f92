//! Lists leases, and what belongs to one. Each list needs one permission, so none has to filter its rows.

use std::ops::Bound;

use quorate_service::{Refusal, Timed as _, View};
use serde::{Deserialize, Serialize};

use super::answer::{LeaseKeys, LeaseLock, LeaseLocks, LeaseRow, LeaseRows};
use super::claims::is_live;
use super::leases;
use super::stored::{self, LEASES};
use crate::leased::LEASED;
use crate::names;

/// Selects a page of the locks or keys of a lease.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct LeaseListing {
    /// The id of the lease.
    pub lease: u64,
    /// Return only names that begin with this prefix.
    #[serde(default)]
    pub prefix: String,
    /// The `next` of a page, to get the following page.
    #[serde(default)]
    pub after: Option<String>,
    /// Maximum number of results, from 1 to 1,000.
    #[serde(default = "names::default_rows")]
    #[cfg_attr(feature = "schemas", schemars(range(min = 1, max = names::MAX_ROWS)))]
    pub limit: u32,
}

impl LeaseListing {
    /// Selects the first page. Change the fields for others.
    pub fn new(lease: u64) -> Self {
        Self { lease, prefix: String::new(), after: None, limit: names::default_rows() }
    }

    fn check(&self, view: &View<'_>) -> Result<(), Refusal> {
        names::check_limit(self.limit)?;
        leases::live(view, self.lease).map(drop).ok_or_else(|| leases::ended(self.lease))
    }

    pub(super) fn locks(&self, view: &View<'_>) -> Result<LeaseLocks, Refusal> {
        self.check(view)?;
        let following = self.after.as_deref().map(claim_after).transpose()?.unwrap_or_default();
        let first = following.max((self.prefix.clone(), 0));
        let mut claims = stored::claims_of(view, self.lease, first, self.limit as usize + 1);
        claims.retain(|(name, _)| name.starts_with(&self.prefix));
        let next = cut(&mut claims, self.limit).map(|(name, claim)| format!("{name}:{}", claim.request));
        let locks = claims.into_iter().filter(|(_, claim)| is_live(view, claim)).map(|(name, claim)| {
            let (state, token) = claim.state.shown();
            LeaseLock { name, request: claim.request, state, token }
        });
        Ok(LeaseLocks { locks: locks.collect(), next })
    }

    /// Lists the keys whose names in the index begin with `tag`.
    pub(super) fn keys(&self, view: &View<'_>, tag: char) -> Result<LeaseKeys, Refusal> {
        self.check(view)?;
        let prefix = format!("{tag}{}", self.prefix);
        let after = self.after.as_ref().map(|after| format!("{tag}{after}"));
        let mut names = LEASED.names(view, self.lease, prefix, after, self.limit as usize + 1);
        for name in &mut names {
            name.remove(0);
        }
        let next = cut(&mut names, self.limit).cloned();
        Ok(LeaseKeys { names, next })
    }
}

/// The first lock and request after a page whose `next` is `NAME:REQUEST`.
fn claim_after(next: &str) -> Result<(String, u64), Refusal> {
    next.rsplit_once(':')
        .and_then(|(name, request)| Some((name.to_owned(), request.parse::<u64>().ok()?.checked_add(1)?)))
        .ok_or_else(|| {
            Refusal::new("bad_after", "`after` is invalid; pass the `next` of a page").with_status(400)
        })
}

pub(super) fn all_leases(view: &View<'_>, after: Option<u64>, limit: u32) -> Result<LeaseRows, Refusal> {
    names::check_limit(limit)?;
    let from = after.as_ref().map_or(Bound::Unbounded, Bound::Excluded);
    let mut rows = stored::rows(view, &LEASES, (from, Bound::Unbounded), limit as usize + 1);
    let next = cut(&mut rows, limit).map(|(id, _)| *id);
    let leases = rows.into_iter().filter(|(_, row)| !view.has_passed(row.deadline)).map(|(lease, row)| {
        let owner = Some(row.owner).filter(|owner| *owner != 0);
        LeaseRow { lease, ttl_ms: row.ttl, remaining_ms: view.remaining(row.deadline), owner }
    });
    Ok(LeaseRows { leases: leases.collect(), next })
}

/// Keeps the first `limit` rows. Returns the last of them if there were more.
fn cut<T>(rows: &mut Vec<T>, limit: u32) -> Option<&T> {
    let has_more = rows.len() > limit as usize;
    rows.truncate(limit as usize);
    rows.last().filter(|_| has_more)
}
