//! Keeps a token from renewing a lock or a key that it may no longer write.
//!
//! A renewal names only its lease, so no server could check its locks. `apply` refuses the whole renewal: a
//! client that got a reply would go on trusting all its locks. The lease then expires after its TTL.
//!
//! A lease can have a million claims. So the search reads only the gaps between the permitted prefixes, which
//! are normally empty.

use std::ops::Bound;

use quorate_service::principals::Writable;
use quorate_service::{Context, Refusal, Tables};

use super::stored::{self, LEASE_CLAIMS, Owner, SERVICE};
use crate::leased::{COUNTER_TAG, LEASED, REGISTER_TAG};
use crate::names::MAX_NAME_BYTES;

/// Refuses a lease that has a claim or a key which its owner may not write.
pub(super) fn check(
    tables: &Tables<'_>,
    context: &Context<'_>,
    lease: u64,
    owner: Owner,
) -> Result<(), Refusal> {
    let Some(writable) = Writable::of(tables, context, owner) else { return Ok(()) };
    let refusal = |service: &str, name: &str| {
        let refusal = Refusal::of("lease_forbidden").with("lease", lease).with("service", service);
        Err(refusal.with("name", name).with_status(403))
    };
    for (from, to) in gaps(writable.prefixes(SERVICE)) {
        let from = (lease, (from, 0));
        let to = (lease, (to, 0));
        let bounds = (Bound::Included(&from), Bound::Excluded(&to));
        if let Some(((_, (name, _)), _)) = stored::rows(tables, &LEASE_CLAIMS, bounds, 1).pop() {
            return refusal("locks", &name);
        }
    }
    // A key keeps its lease when another client changes its kind, so a permission for either kind counts.
    for (from, to) in gaps(writable.prefixes("counter").chain(writable.prefixes("register"))) {
        for (service, tag) in [("counter", COUNTER_TAG), ("register", REGISTER_TAG)] {
            if let Some(name) = LEASED.first(tables, lease, format!("{tag}{from}")..format!("{tag}{to}")) {
                return refusal(service, &name[tag.len_utf8()..]);
            }
        }
    }
    Ok(())
}

/// Whether a waiter has lost the permission for its lock.
pub(super) fn is_forbidden(tables: &Tables<'_>, context: &Context<'_>, owner: Owner, name: &str) -> bool {
    Writable::of(tables, context, owner).is_some_and(|writable| !writable.has(SERVICE, name))
}

/// The half-open ranges of the names that begin with none of the `prefixes`.
fn gaps<'a>(prefixes: impl Iterator<Item = &'a str>) -> Vec<(String, String)> {
    let mut prefixes = Vec::from_iter(prefixes);
    if prefixes.contains(&"") {
        return Vec::new();
    }
    prefixes.sort_unstable();
    // This is longer than a name, so a prefix with it sorts after all names that have the prefix.
    let last = String::from(char::MAX).repeat(MAX_NAME_BYTES / char::MAX.len_utf8() + 1);
    let mut gaps = Vec::new();
    let mut from = String::new();
    for prefix in prefixes {
        if from.as_str() < prefix {
            gaps.push((from.clone(), prefix.to_owned()));
        }
        from = from.max(format!("{prefix}{last}"));
    }
    if from < last {
        gaps.push((from, last));
    }
    gaps
}
