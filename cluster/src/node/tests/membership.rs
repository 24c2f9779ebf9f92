//! Tests of the membership on a node in memory.

use quorate_machine::SystemCommand;
use quorate_machine::access::AccessCommand;
use quorate_machine::delta::{ACCESS_SERVICE, Command};
use quorate_service::codec;
use quorate_tls::{Joining, Secret};

use super::{Node, Setup, info, start, start_with, within};
use crate::error::{Attempt, Code, NodeError};
use crate::message::{JoinRequest, JoinWithToken, MemberOp, MembersReply, MembersRequest};

async fn change(node: &Node, op: MemberOp, name: &str) -> Result<MembersReply, NodeError> {
    node.change_members(MembersRequest::new(op, name), within(30_000)).await
}

#[tokio::test]
async fn the_only_voter_cannot_be_demoted_or_removed() {
    let node = start().await;
    for op in [MemberOp::Demote, MemberOp::Remove] {
        let error = change(&node, op, "S1").await.unwrap_err();
        assert_eq!((error.code, error.attempt), (Code::Refused, Attempt::NotApplied), "{error:?}");
    }
    node.abandon().await;
}

#[tokio::test]
async fn a_change_fails_if_the_membership_or_the_settings_have_changed() {
    let node = start().await;
    let request = MembersRequest::new(MemberOp::Finish, "");
    let old_membership = MembersRequest { if_membership: Some("9-9".to_owned()), ..request.clone() };
    let old_settings = MembersRequest { if_settings: Some(99), ..request };
    for request in [old_membership, old_settings] {
        let error = node.parts.members.membership.change_here(&request).await.unwrap_err();
        assert_eq!((error.code, error.attempt), (Code::Changed, Attempt::NotApplied), "{error:?}");
    }
    node.abandon().await;
}

#[tokio::test]
async fn a_removed_server_that_still_runs_can_be_added_again() {
    let node = start().await;
    let joins = &node.parts.members.joins;
    // Nothing listens at that address.
    let second = info("S2", "127.0.0.1:1");
    let request = JoinRequest { info: second.clone(), services: Vec::new(), former: None };
    let id = joins.admit(request).await.unwrap().node_id;
    joins.announced(id, second.clone()).await.unwrap();
    assert_eq!(node.member_names(), ["S1", "S2"]);

    let reply = change(&node, MemberOp::Remove, "S2").await.unwrap();
    assert_eq!(reply.learners, [""; 0]);
    let removal = joins
        .still_member(crate::message::Found { node_id: id, info: second, listed_in: None }, None)
        .await
        .unwrap()
        .unwrap();
    assert_eq!((removal.membership, removal.urls), (reply.membership, vec!["http://S1".to_owned()]));
    assert_eq!(joins.removed_names(), ["S2"]);

    let reply = change(&node, MemberOp::TakeBack, "S2").await.unwrap();
    assert_eq!(reply.learners, ["S2"]);
    assert_eq!(joins.removed_names(), [""; 0]);
    node.abandon().await;
}

/// Creates a token for one server, and returns a request of S2 with it.
async fn request_with_token(node: &Node) -> JoinWithToken {
    let secret = Secret::new().unwrap();
    let joining = Joining::new().unwrap();
    let create = AccessCommand::CreateServerToken { hash: secret.hash(), uses: 1, ttl_ms: 3_600_000 };
    let create = Command::sessionless(ACCESS_SERVICE, codec::encode(&create));
    node.propose(create, within(30_000)).await.unwrap();
    // Nothing listens at that address.
    let join = JoinRequest { info: info("S2", "127.0.0.1:1"), services: Vec::new(), former: None };
    JoinWithToken { join, secret, public_key: joining.public_key().to_vec().into() }
}

async fn admit(node: &Node, request: &JoinWithToken) -> Result<u64, Code> {
    let admitted = node.parts.members.joins.admit_with_token(request.clone()).await;
    admitted.map(|(reply, _)| reply.node_id).map_err(|error| error.code)
}

/// The reply contains the key of the authority, and everybody can read a member's public key.
#[tokio::test]
async fn only_the_same_server_can_repeat_a_join_and_only_until_it_is_a_member() {
    let node = start_with(Setup { secured: true, ..Setup::default() }).await;
    let finalize = SystemCommand::Finalize(node.build().supports);
    node.run_system(&finalize, within(30_000)).await.unwrap();
    let request = request_with_token(&node).await;
    let id = admit(&node, &request).await.unwrap();
    assert_eq!(admit(&node, &request).await, Ok(id), "the first reply may have been lost");

    let mut others = [request.clone(), request.clone(), request.clone()];
    others[0].join.info.name = "S3".to_owned();
    others[1].public_key = Joining::new().unwrap().public_key().to_vec().into();
    others[2].secret = Secret::new().unwrap();
    for other in &others {
        assert_eq!(admit(&node, other).await, Err(Code::Refused), "{other:?}");
    }
    node.parts.members.joins.announced(id, request.join.info.clone()).await.unwrap();
    assert_eq!(admit(&node, &request).await, Err(Code::Refused));
    node.abandon().await;
}
