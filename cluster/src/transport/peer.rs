//! Who is at the other end of a connection, and which requests it may send.

use quorate_storage::raft_types::{NodeId, NodeInfo};
use quorate_tls::{Role, Subject};

use crate::error::{Code, NodeError};
use crate::message::Request;

/// Who is at the other end of a connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Peer {
    /// The cluster is not secured, so nobody proves who they are.
    Anybody,
    /// A server that has no certificate yet, because it joins.
    Newcomer,
    /// The server that the certificate names.
    Server(Subject),
}

impl Peer {
    /// Returns whether this may be the member with the node id `from`.
    pub(super) fn may_be_member(&self, from: NodeId) -> bool {
        match self {
            Self::Anybody => true,
            Self::Newcomer => false,
            Self::Server(subject) => from == subject.node_id,
        }
    }

    /// Returns who sent a request in the name of node `from`. A replica that joins sends 0, but has the
    /// certificate of the replica that it replaces.
    pub(super) fn sender(&self, from: NodeId) -> NodeId {
        match self {
            Self::Server(subject) => subject.node_id,
            Self::Anybody | Self::Newcomer => from,
        }
    }

    /// Checks that the peer may send `request` in the name of node `from`. `is_member` is true if
    /// `from` is a known member. Members pass on the requests of other servers.
    ///
    /// # Errors
    /// The reason for the refusal.
    pub(super) fn check(&self, from: NodeId, is_member: bool, request: &Request) -> Result<(), NodeError> {
        let refuse = |text: String| Err(NodeError::not_applied(Code::Refused, text));
        let subject = match self {
            Self::Anybody => return Ok(()),
            Self::Newcomer if matches!(request, Request::JoinWithToken(_) | Request::Hello(_)) => {
                return Ok(());
            }
            Self::Newcomer => {
                return refuse("a server without a certificate of this cluster may only join it".to_owned());
            }
            Self::Server(subject) => subject,
        };
        // A replica that joins has no node id yet, and sends 0.
        if from != subject.node_id && from != 0 {
            return refuse(format!(
                "the request names node {from} as its sender, but the certificate belongs to node {}",
                subject.node_id
            ));
        }
        let claimed = match request {
            Request::Announce { node_id, info } | Request::StillMember { node_id, info, .. } => {
                Some((*node_id, info))
            }
            Request::Meet(found) => Some((found.node_id, &found.info)),
            Request::Join(join) => Some((0, &join.info)),
            _ => None,
        };
        let joins = matches!(request, Request::Join(_));
        match claimed {
            Some((id, _)) if !is_member && !joins && id != subject.node_id => refuse(format!(
                "the request is for node {id}, but the certificate belongs to {} (node {})",
                subject.name, subject.node_id
            )),
            Some((id, info)) if !is_named(subject, info) && (!is_member || id == subject.node_id) => {
                refuse(format!(
                    "the request is for the server {}, but the certificate belongs to {} (node {})",
                    info.name, subject.name, subject.node_id
                ))
            }
            _ => Ok(()),
        }
    }
}

/// Returns whether the certificate has the name and the role of `info`.
fn is_named(subject: &Subject, info: &NodeInfo) -> bool {
    subject.name == info.name && (subject.role == Role::Witness) == info.witness
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::{Found, JoinRequest};

    fn info(name: &str) -> NodeInfo {
        NodeInfo { name: name.to_owned(), ..NodeInfo::default() }
    }

    fn server(node_id: NodeId, name: &str) -> Peer {
        let cluster = "0".repeat(32);
        let name = name.to_owned();
        Peer::Server(Subject { cluster, role: Role::Server, node_id, name, hosts: Vec::new() })
    }

    #[track_caller]
    fn refused(checked: Result<(), NodeError>, cause: &str) {
        let error = checked.expect_err(cause);
        assert!(error.code == Code::Refused && error.detail.contains(cause), "no {cause:?} in {error:?}");
    }

    #[test]
    fn a_certificate_speaks_for_one_server() {
        let second = server(2, "S2");
        second.check(2, true, &Request::Clock).unwrap();
        refused(second.check(3, true, &Request::Clock), "belongs to node 2");
        let meet = |node_id, name| Request::Meet(Found { node_id, info: info(name), listed_in: None });
        second.check(2, false, &meet(2, "S2")).unwrap();
        refused(second.check(2, true, &meet(2, "S1")), "belongs to S2");
        refused(second.check(2, false, &meet(1, "S2")), "is for node 1");
        let witness = Request::Announce { node_id: 2, info: NodeInfo { witness: true, ..info("S2") } };
        refused(second.check(2, true, &witness), "belongs to S2");
    }

    #[test]
    fn only_members_pass_on_the_requests_of_others() {
        let join = Request::Join(JoinRequest { info: info("S3"), services: Vec::new(), former: None });
        for request in [Request::Announce { node_id: 3, info: info("S3") }, join] {
            server(2, "S2").check(2, true, &request).unwrap();
            refused(server(2, "S2").check(2, false, &request), "belongs to S2");
            refused(Peer::Newcomer.check(0, false, &request), "may only join");
            Peer::Anybody.check(2, false, &request).unwrap();
        }
    }
}
