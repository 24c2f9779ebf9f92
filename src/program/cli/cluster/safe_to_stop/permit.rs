//! The permit to stop: a lock whose value is a server's name. It outlives the command that takes it.
//!
//! Invariant: a permit is taken from a server only after that server has restarted.

use std::convert::Infallible;
use std::time::Duration;

use quorate_api::cluster::ClusterStatus;
use quorate_api::problem::code;
use quorate_client::{Client, Error};
use quorate_services::locks::{Acquire, Command, Locks};
use serde::Deserialize;

const LOCK: &str = "quorate/stop-permit";
/// A server that has not stopped by then has lost its permit.
pub(super) const LIFETIME: Duration = Duration::from_secs(60);

/// The result of an attempt to take the permit.
pub(super) enum Permit {
    /// This caller has taken it.
    New { lease: u64 },
    /// The server had it already, and may be stopping on an earlier yes.
    Renewed,
    /// Another server has it, or a caller with another token.
    HeldBy(String),
    /// The cluster cannot store a permit, for this reason. Waiting would not help, because often only a
    /// restart brings more memory, more disk or a newer program.
    Unavailable(&'static str),
}

#[derive(Deserialize)]
struct Claim {
    lease: u64,
}

pub(super) async fn take(client: &Client, name: &str) -> Result<Permit, Error> {
    try_take(client, name).await.or_else(|error| obstacle(&error).map(Permit::Unavailable).ok_or(error))
}

/// Returns why no caller can get a permit, if the error says so.
fn obstacle(error: &Error) -> Option<&'static str> {
    if error.is_refusal("state_full") || error.code() == Some(code::DISK_FULL) {
        return Some("the cluster is full");
    }
    // A program with services of its own may lack them.
    (error.code() == Some(code::UNKNOWN_SERVICE)).then_some("the cluster has no locks")
}

async fn try_take(client: &Client, name: &str) -> Result<Permit, Error> {
    let locks = client.locks();
    if let Some(holder) = locks.show(LOCK).await?.data.holders.pop() {
        // The status is newer than the age, so a slow answer cannot feign a restart.
        let age = LIFETIME.saturating_sub(Duration::from_millis(holder.remaining_ms));
        if has_started_within(&client.cluster().await?.data, &holder.value, age) {
            locks.force_revoke(holder.lease).await?;
        } else if holder.value == name {
            return match locks.renew_lease(holder.lease).await {
                Err(error) if error.is_refusal("not_owner") => {
                    Ok(Permit::HeldBy(format!("another caller for {name}")))
                }
                renewed => renewed.map(|()| Permit::Renewed),
            };
        } else {
            return Ok(Permit::HeldBy(holder.value));
        }
    }
    let mut acquire = Acquire::new(LOCK);
    acquire.value = name.to_owned();
    acquire.ttl_ms = Some(LIFETIME.as_millis() as u64);
    match client.service::<Locks>().call::<Claim>(&Command::Acquire(acquire)).await {
        Ok(claim) => Ok(Permit::New { lease: claim.lease }),
        Err(error) if error.is_refusal("locked") => Ok(Permit::HeldBy("another server".to_owned())),
        Err(error) => Err(error),
    }
}

/// Renews the server's permit, if it has one.
pub(super) async fn keep(client: &Client, name: &str) -> Infallible {
    let locks = client.locks();
    loop {
        tokio::time::sleep(LIFETIME / 4).await;
        // After an error, the next round is early enough.
        if let Ok(lock) = locks.show(LOCK).await
            && let Some(holder) = lock.data.holders.iter().find(|holder| holder.value == name)
        {
            let _ = locks.renew_lease(holder.lease).await;
        }
    }
}

fn has_started_within(status: &ClusterStatus, name: &str, time: Duration) -> bool {
    let replicas = status.servers.iter().filter(|member| member.name == name);
    // The uptime is rounded down.
    replicas.filter_map(|member| member.uptime_secs).any(|uptime| uptime < time.as_secs())
}

#[cfg(test)]
mod tests {
    use quorate_api::cluster::MemberStatus;
    use quorate_api::status::ServerStatus;
    use quorate_client::Refused;

    use super::*;

    #[test]
    fn a_full_state_is_known_by_the_refusal_of_its_error() {
        let is_obstacle = |refusal: &str| {
            let refused = Refused {
                code: code::REFUSED.to_owned(),
                refusal: Some(refusal.to_owned()),
                detail: String::new(),
                status: 507,
                server: String::new(),
                current: None,
                oldest: None,
                problem: serde_json::Value::Null,
            };
            obstacle(&Error::Refused(Box::new(refused))).is_some()
        };
        assert_eq!(["state_full", "locked"].map(is_obstacle), [true, false]);
    }

    #[test]
    fn only_a_server_that_is_surely_younger_than_its_permit_has_restarted() {
        let has_restarted = |uptime_secs| {
            let server = ServerStatus { name: "S1".to_owned(), uptime_secs, ..ServerStatus::default() };
            let servers = vec![MemberStatus { server, ..MemberStatus::default() }];
            let status = ClusterStatus { servers, ..ClusterStatus::default() };
            has_started_within(&status, "S1", Duration::from_millis(5_500))
        };
        assert_eq!([Some(4), Some(5), Some(900), None].map(has_restarted), [true, false, false, false]);
    }
}
