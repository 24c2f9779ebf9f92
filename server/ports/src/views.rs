//! Converts views and reports between their wire types (`quorate_api::view`) and the types on which
//! detectors and the manager decide (`quorate_policy::detect`).
//!
//! The wire types accept words of later versions, so that they can be shown. Here such a word is an
//! error, because nothing can decide on it.

use quorate_api::view as wire;
use quorate_policy::detect::accrual::Health;
use quorate_policy::detect::view::{Member, Origin, Replica, Report, Standing, View};

/// Converts a view to its wire type.
pub fn view(view: View) -> wire::View {
    let viewed = |member: Member| wire::Viewed {
        name: member.name,
        lfd: member.lfd,
        lfd_url: member.lfd_url,
        url: member.url,
        state: health(member.state),
        incarnation: member.incarnation,
        held: member.held,
        lfd_silent: member.lfd_silent,
        since_ms: member.since_ms,
        origin: origin(member.origin),
        replica: member.replica.map(replica),
    };
    wire::View { revision: view.revision, members: view.members.into_iter().map(viewed).collect() }
}

/// Converts a received view.
///
/// # Errors
/// If the view contains a word that this version does not know.
pub fn read_view(view: wire::View) -> Result<View, String> {
    let member = |viewed: wire::Viewed| {
        Ok(Member {
            name: viewed.name,
            lfd: viewed.lfd,
            lfd_url: viewed.lfd_url,
            url: viewed.url,
            state: read_health(&viewed.state)?,
            incarnation: viewed.incarnation,
            held: viewed.held,
            lfd_silent: viewed.lfd_silent,
            since_ms: viewed.since_ms,
            origin: read_origin(viewed.origin),
            replica: viewed.replica.map(read_replica).transpose()?,
        })
    };
    let members = view.members.into_iter().map(member).collect::<Result<_, String>>()?;
    Ok(View { revision: view.revision, members })
}

/// Converts a report to its wire type.
pub fn report(report: Report) -> wire::Report {
    wire::Report {
        lfd: report.lfd,
        lfd_url: report.lfd_url,
        order: report.order,
        name: report.name,
        url: report.url,
        state: health(report.state),
        incarnation: report.incarnation,
        held: report.held,
        origin: origin(report.origin),
        replica: report.replica.map(replica),
    }
}

/// Converts a received report.
///
/// # Errors
/// If the report contains a word that this version does not know.
pub fn read_report(report: wire::Report) -> Result<Report, String> {
    Ok(Report {
        lfd: report.lfd,
        lfd_url: report.lfd_url,
        order: report.order,
        name: report.name,
        url: report.url,
        state: read_health(&report.state)?,
        incarnation: report.incarnation,
        held: report.held,
        origin: read_origin(report.origin),
        replica: report.replica.map(read_replica).transpose()?,
    })
}

/// Converts the health of a process to its wire type.
pub fn health(health: Health) -> wire::Health {
    match health {
        Health::Alive => wire::Health::Alive,
        Health::Suspect => wire::Health::Suspect,
        Health::Dead => wire::Health::Dead,
    }
}

fn read_health(health: &wire::Health) -> Result<Health, String> {
    match health {
        wire::Health::Alive => Ok(Health::Alive),
        wire::Health::Suspect => Ok(Health::Suspect),
        wire::Health::Dead => Ok(Health::Dead),
        wire::Health::Other(word) => {
            Err(format!("unknown variant `{word}`, expected one of `alive`, `suspect`, `dead`"))
        }
    }
}

fn origin(Origin { host, boot, dir }: Origin) -> wire::Origin {
    wire::Origin { host, boot, dir }
}

fn read_origin(wire::Origin { host, boot, dir }: wire::Origin) -> Origin {
    Origin { host, boot, dir }
}

fn replica(Replica { node_id, cluster_id, standing }: Replica) -> wire::Replica {
    let standing = match standing {
        Standing::Member => wire::Standing::Member,
        Standing::Removed => wire::Standing::Removed,
    };
    wire::Replica { node_id, cluster_id, standing }
}

fn read_replica(wire::Replica { node_id, cluster_id, standing }: wire::Replica) -> Result<Replica, String> {
    let word = standing.as_str();
    let standing = Standing::parse(word)
        .ok_or_else(|| format!("unknown variant `{word}`, expected `member` or `removed`"))?;
    Ok(Replica { node_id, cluster_id, standing })
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json, to_value};

    use super::*;

    #[test]
    fn views_and_reports_survive_both_conversions() {
        let replica = |standing| json!({"node_id": 4, "cluster_id": "c0", "standing": standing});
        let origin = json!({"host": "h", "boot": "b", "dir": "/d"});
        let of = |state: &str, replica: serde_json::Value| {
            json!({"name": "S1", "lfd": "LFD1", "lfd_url": "http://l", "url": "http://s", "state": state,
                   "incarnation": 3, "held": true, "lfd_silent": true, "since_ms": 9, "origin": origin,
                   "replica": replica})
        };
        let members =
            [of("alive", replica("member")), of("suspect", replica("removed")), of("dead", json!(null))];
        let sent = json!({"revision": 7, "members": members});
        let read = read_view(from_value(sent.clone()).unwrap()).unwrap();
        assert_eq!(to_value(view(read)).unwrap(), sent);

        let sent = json!({"lfd": "LFD1", "lfd_url": "http://l", "order": [5, 6], "name": "S1", "url": "http://s",
                          "state": "alive", "incarnation": 3, "held": false, "origin": origin,
                          "replica": replica("member")});
        let read = read_report(from_value(sent.clone()).unwrap()).unwrap();
        assert_eq!(to_value(report(read)).unwrap(), sent);
    }

    #[test]
    fn a_word_of_another_version_is_an_error() {
        let error = read_health(&wire::Health::Other("tired".to_owned())).unwrap_err();
        assert_eq!(error, "unknown variant `tired`, expected one of `alive`, `suspect`, `dead`");
    }
}
