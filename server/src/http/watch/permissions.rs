//! The permissions of a watch.
//!
//! A watch without topics or a prefix shows only the events that its token may read. If the token then loses a
//! permission, the client would take the missing events for silence. So the stream ends, and no server resumes it.

use quorate_api::problem::code;
use quorate_cluster::node::Node;
use quorate_machine::access::{Grant, Level};
use quorate_machine::{EventFilter, Position};
use quorate_ports::{ErrorResponse, Missing};
use quorate_service::Names;

use super::{delta, read_state};
use crate::access::User;

/// Refuses a watch that could never show an event, because the user may not read any of them, and
/// one whose prefix goes beyond the user's. Other watches leave out the events that the user may not read.
pub(super) fn check_filter(node: &Node, user: &User, filter: &EventFilter) -> Result<(), Missing> {
    let registry = node.state().registry();
    let Some(service) = &filter.service else { return Ok(()) };
    if !filter.prefix.is_empty() {
        return user.check_topic(registry, service, &filter.prefix);
    }
    if filter.topics.is_empty() {
        return user.check(service, Names::Any, Level::Read);
    }
    filter.topics.iter().try_for_each(|topic| user.check_topic(registry, service, topic))
}

/// A watch of keys leaves out nothing, so the user must be allowed to read both kinds of all its names.
pub(super) fn check_keys(node: &Node, user: &User, filter: &EventFilter) -> Result<(), Missing> {
    let registry = node.state().registry();
    let check = |service| names(filter).iter().try_for_each(|name| user.check_topic(registry, service, name));
    delta::SERVICES.into_iter().try_for_each(check)
}

/// The topics, or else the prefix.
fn names(filter: &EventFilter) -> &[String] {
    if filter.topics.is_empty() { std::slice::from_ref(&filter.prefix) } else { &filter.topics }
}

/// Whether the watch may leave out events because of the user's permissions.
fn is_partial(node: &Node, user: &User, filter: &EventFilter) -> bool {
    let registry = node.state().registry();
    let services = registry.iter().map(|service| service.name());
    services
        .filter(|service| filter.service.as_deref().is_none_or(|wanted| wanted == *service))
        .any(|service| names(filter).iter().any(|name| user.check_topic(registry, service, name).is_err()))
}

/// Whether `new` may be unable to read an event of the watch that `old` could read.
pub(super) fn has_narrowed(node: &Node, old: &User, new: &User, filter: &EventFilter) -> bool {
    let (Some(old_grants), Some(new_grants)) = (old.grants(), new.grants()) else {
        return is_partial(node, new, filter);
    };
    let is_kept = |grant: &Grant| {
        let reading = Grant { level: Level::Read, ..grant.clone() };
        new_grants.iter().any(|kept| kept.includes(&reading))
    };
    !old_grants.iter().all(is_kept) && is_partial(node, new, filter)
}

/// Refuses to resume a partial watch across an update of its token. The audit does not have the earlier
/// permissions, so any update counts. A stream that is open during a harmless one moves past it.
pub(super) fn check_not_narrowed(
    node: &Node,
    user: &User,
    filter: &EventFilter,
    (from, _): Position,
) -> Result<(), ErrorResponse> {
    let User::Holder { principal, checked } = user else { return Ok(()) };
    if from == 0 || *checked <= from || !is_partial(node, user, filter) {
        return Ok(());
    }
    let since = from.max(principal.id);
    let acts = read_state(node, |machine| machine.acts())?;
    let Some(update) = acts.iter().rfind(|act| act.revision > since && act.updates_token(&principal.name))
    else {
        return Ok(());
    };
    let text = format!(
        "the permissions of the token {} changed at revision {}, so this watch may no longer show all that it \
         did. Read the state again, and start a new watch",
        principal.name, update.revision
    );
    Err(ErrorResponse::new(403, code::FORBIDDEN, text))
}
