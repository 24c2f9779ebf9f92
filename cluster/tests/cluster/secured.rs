//! Secured clusters: joining with a token, renewals, and a server that joins again.

use std::sync::Arc;

use quorate_cluster::error::Code;
use quorate_cluster::message::{JoinRequest, MemberOp, Request};
use quorate_cluster::node::{JoinError, StartError, parse_cluster_id};
use quorate_cluster::transport::frame::Route;
use quorate_cluster::transport::lane::{CallError, Lane};
use quorate_cluster::transport::tls::{Handshakes, TlsDial};
use quorate_tls::rustls::time_provider::DefaultTimeProvider;
use quorate_tls::{ClusterSecret, JoinToken, Role, Secret, Subject};

use crate::support::client::Client;
use crate::support::{Cluster, Options, PATIENCE, eventually, tally, within};

const DAY_MS: i64 = 24 * 3_600_000;

fn secured() -> Options {
    Options { secured: true, ..Options::default() }
}

/// Waits until S1 has recorded that the node has joined.
async fn until_recorded(cluster: &Cluster, node_id: u64) {
    let has_joined =
        async || cluster.node("S1").state().read(|reader| reader.has_joined(node_id)).unwrap().unwrap();
    eventually("the new member is recorded", has_joined).await;
}

#[tokio::test(start_paused = true)]
async fn a_secured_cluster_survives_the_loss_of_its_primary_and_a_wiped_server() {
    let mut cluster = Cluster::start_with(secured()).await;
    let mut client = Client::open(&cluster.nodes, "hits").await;
    client.add().await;
    let lost = cluster.primary().await;
    cluster.kill(&lost).await;
    client.add().await;
    cluster.wipe(&lost).await;
    cluster.start_ready(&lost).await;
    cluster.change(MemberOp::Promote, &lost).await;
    client.add().await;
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn a_token_for_one_server_is_refused_afterwards() {
    let mut cluster = Cluster::single(secured()).await;
    cluster.place_new("S2").await;
    let token = cluster.token().await;
    cluster.give_token("S2", token.clone());
    cluster.start_ready("S2").await;
    cluster.wipe("S2").await;
    cluster.give_token("S2", token);
    until_recorded(&cluster, 2).await;
    let revision = cluster.status("S1").revision;
    match cluster.try_start("S2").await {
        Err(StartError::Join(JoinError::Refused { cause, .. })) => {
            assert!(cause.contains("token"), "{cause}");
        }
        other => panic!("it is not refused: {:?}", other.err()),
    }
    assert_eq!(cluster.status("S1").revision, revision, "a stranger writes nothing to the log");
    cluster.finish().await;
}

/// All certificates have expired while the servers were down.
#[tokio::test(start_paused = true)]
async fn the_servers_renew_their_certificates_after_a_long_outage() {
    let cluster = Cluster::start_with(secured()).await;
    let before = cluster.node("S1").keyring().unwrap().expires();
    for name in cluster.names() {
        cluster.kill(&name).await;
        cluster.clock(&name).set_offset(100 * DAY_MS);
    }
    cluster.start_each(cluster.names()).await;
    let primary = cluster.primary().await;
    cluster.node(&primary).propose(tally::add("hits"), within(5000)).await.unwrap();
    assert!(cluster.node("S1").keyring().unwrap().expires() > before);
    cluster.finish().await;
}

/// The replica is lost, but the server still has its keys, so it needs no token.
#[tokio::test(start_paused = true)]
async fn a_server_that_lost_its_replica_joins_with_its_keys() {
    let mut cluster = Cluster::start_with(secured()).await;
    let [.., name] = cluster.roles().await;
    let node_id = cluster.status(&name).node_id;
    cluster.kill(&name).await;
    // Its configuration still has a token from before the authority was replaced.
    cluster.give_token(&name, Some(JoinToken { authority: [0; 32], secret: Secret::new().unwrap() }));
    cluster.disk(&name).fs().remove_dir_all(&cluster.dir(&name).join("log")).unwrap();
    cluster.rejoin(&name).await;
    let subject = cluster.node(&name).keyring().unwrap().subject();
    assert!(subject.node_id > node_id, "{subject:?}");
    cluster.change(MemberOp::Promote, &name).await;
    cluster.finish().await;
}

/// Without the keys, the server would serve without TLS.
#[tokio::test(start_paused = true)]
async fn a_server_whose_keys_are_missing_does_not_start() {
    let cluster = Cluster::single(secured()).await;
    cluster.node("S1").shutdown().await;
    cluster.kill("S1").await;
    let (secrets, aside) = (cluster.dir("S1").join("secrets"), cluster.dir("S1").join("held"));
    cluster.disk("S1").fs().rename(&secrets, &aside).unwrap();
    assert!(matches!(cluster.try_start("S1").await, Err(StartError::NoSecrets(_))));
    cluster.disk("S1").fs().rename(&aside, &secrets).unwrap();
    cluster.start("S1").await;
    cluster.finish().await;
}

/// Somebody may have a copy of a server's disk, so the cluster gets a new authority under load.
#[tokio::test(start_paused = true)]
async fn the_authority_is_replaced_while_the_cluster_works() {
    let mut cluster = Cluster::start_with(secured()).await;
    let mut client = Client::open(&cluster.nodes, "hits").await;
    let primary = cluster.primary_node().await;
    let old = primary.keyring().unwrap().fingerprint();
    assert!(primary.replace_authority(true).await.is_err(), "it has not begun");
    primary.replace_authority(false).await.unwrap();
    client.add().await;
    let early = primary.replace_authority(true).await.unwrap_err();
    assert!(early.detail.contains("Wait"), "{early}");
    for name in cluster.names() {
        cluster.clock(&name).set_offset(DAY_MS / 2);
    }
    primary.replace_authority(true).await.unwrap();
    let new = primary.keyring().unwrap().fingerprint();
    assert!(
        new != old && cluster.nodes.all().iter().all(|node| node.keyring().unwrap().fingerprint() == new)
    );
    client.add_times(20).await;
    // New servers, too, get the new authority.
    cluster.join("S4").await;
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn a_secret_admits_servers_until_its_authority_is_replaced() {
    let mut cluster = Cluster::single(secured()).await;
    let primary = cluster.node("S1");
    let old = ClusterSecret::of(primary.keyring().unwrap());
    primary.replace_authority(false).await.unwrap();
    let new = ClusterSecret::of(primary.keyring().unwrap());
    for (name, secret) in [("S2", &old), ("S3", &new)] {
        cluster.place_new(name).await;
        cluster.give_secret(name, secret.clone());
        cluster.start_ready(name).await;
    }
    cluster.place_new("S4").await;
    for name in cluster.names() {
        cluster.clock(&name).set_offset(DAY_MS / 2);
    }
    // The only voter follows its clock after 10 s.
    primary.propose(tally::add("hits"), within(15_000)).await.unwrap();
    primary.replace_authority(true).await.unwrap();
    assert!(cluster.nodes.all().iter().all(|node| ClusterSecret::of(node.keyring().unwrap()) == new));

    let impostor = old.keyring(Role::Server, "S4", Vec::new(), Arc::new(DefaultTimeProvider)).unwrap();
    let dial = TlsDial::new(cluster.net.dial_from("S4"), impostor.clone(), Handshakes::default());
    let mut trusting = Arc::unwrap_or_clone(primary.keyring().unwrap().peer_client_config());
    trusting.client_auth_cert_resolver = impostor.peer_client_config().client_auth_cert_resolver.clone();
    let trusting = TlsDial::to_join(cluster.net.dial_from("S4"), Arc::new(trusting), Handshakes::default());
    // The second one accepts the new authority, as a thief would.
    for dial in [dial, trusting].map(Arc::new) {
        for name in ["S1", "S2", "S3"] {
            let lane =
                Lane::new(dial.clone(), cluster.address(name), Route { cluster: [0; 16], from: 0, to: 0 });
            let join =
                JoinRequest { info: cluster.info("S4"), services: vec!["tally".to_owned()], former: None };
            let error = lane.call(&Request::Join(join), PATIENCE).await.unwrap_err();
            assert!(error.to_string().contains("authority"), "{name}: {error}");
        }
    }
    cluster.give_secret("S4", new);
    cluster.start_ready("S4").await;
    drop(primary);
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn a_removed_server_rejoins_with_the_secret_and_another_clusters_member_is_not_trusted() {
    let mut cluster = Cluster::single(secured()).await;
    cluster.join("S2").await;
    let (secret, member) = {
        let keyring = cluster.node("S2").keyring().cloned().unwrap();
        (ClusterSecret::of(&keyring), keyring.subject())
    };
    let twin = Subject { cluster: "0".repeat(32), ..member.clone() };
    let waiting = Subject { node_id: ClusterSecret::NODE_ID, ..member.clone() };
    let administrator = Subject { role: Role::Administrator, ..waiting.clone() };
    let trusted = [&member, &twin, &waiting, &administrator].map(|holder| cluster.node("S1").trusts(holder));
    assert_eq!(trusted, [true, false, false, true]);

    until_recorded(&cluster, member.node_id).await;
    cluster.kill("S2").await;
    cluster.change(MemberOp::Remove, "S2").await;
    cluster.disk("S2").fs().remove_dir_all(&cluster.dir("S2").join("log")).unwrap();
    cluster.give_secret("S2", secret);
    cluster.rejoin("S2").await;
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn a_removed_server_may_only_ask_whether_it_is_a_member_and_needs_a_token_to_rejoin() {
    let mut cluster = Cluster::single(secured()).await;
    cluster.join("S2").await;
    let (node_id, info) = (cluster.status("S2").node_id, cluster.info("S2"));
    until_recorded(&cluster, node_id).await;
    cluster.kill("S2").await;
    cluster.change(MemberOp::Remove, "S2").await;
    let id = parse_cluster_id(cluster.node("S1").cluster_id()).unwrap();
    for from in [node_id, 0] {
        let lane = Lane::new(
            cluster.dial_as("S2", node_id),
            cluster.address("S1"),
            Route { cluster: id, from, to: 1 },
        );
        lane.call(
            &Request::StillMember {
                node_id,
                info: info.clone(),
                membership: None,
                listed_in: None,
                boot_id: None,
            },
            PATIENCE,
        )
        .await
        .unwrap();
        let join = Request::Join(JoinRequest {
            info: info.clone(),
            services: vec!["tally".to_owned()],
            former: None,
        });
        for request in [
            Request::Announce { node_id, info: info.clone() },
            join,
            Request::Status,
            Request::SendState { above: 0 },
        ] {
            let error = lane.call(&request, PATIENCE).await.unwrap_err();
            assert!(error.to_string().contains("was removed"), "{request:?}: {error}");
        }
    }
    assert_eq!(cluster.node("S1").member_names(), ["S1"]);
    cluster.disk("S2").fs().remove_dir_all(&cluster.dir("S2").join("log")).unwrap();
    let token = cluster.token().await;
    cluster.give_token("S2", token);
    cluster.rejoin("S2").await;
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn a_removed_server_does_not_hand_its_own_refusal_to_a_new_one() {
    let mut cluster = Cluster::single(secured()).await;
    cluster.join("S2").await;
    cluster.join("S3").await;
    until_recorded(&cluster, 2).await;
    cluster.kill("S2").await;
    cluster.change(MemberOp::Remove, "S2").await;
    cluster.start("S2").await;
    let announce = Request::Announce { node_id: 3, info: cluster.info("S3") };
    let answer = cluster.lane("S2", 1).call(&announce, PATIENCE).await;
    assert!(matches!(&answer, Err(CallError::Peer(error)) if error.code == Code::NoPrimary), "{answer:?}");
}

/// The follower's clock is also an hour behind the one that signed the new certificate.
#[tokio::test(start_paused = true)]
async fn a_backup_accepts_a_new_server_before_it_has_applied_its_addition() {
    let mut cluster = Cluster::start_with(secured()).await;
    let [.., backup] = cluster.roles().await;
    cluster.clock(&backup).set_offset(-DAY_MS / 24);
    cluster.place_new("S4").await;
    cluster.net.isolate(&backup);
    cluster.start_ready("S4").await;
    let (from, to) = (cluster.status("S4").node_id, cluster.status(&backup).node_id);
    assert!(!cluster.node(&backup).members().contains_key(&from));
    let route = Route { cluster: parse_cluster_id(cluster.node("S4").cluster_id()).unwrap(), from, to };
    let lane = Lane::new(cluster.dial_as("S4", from), cluster.address(&backup), route);
    lane.call(&Request::Status, PATIENCE).await.unwrap();
    cluster.finish().await;
}

/// The clocks advance so fast that each certificate lives for about a second.
#[tokio::test(start_paused = true)]
async fn certificates_are_renewed_under_load_without_a_failed_command() {
    let cluster = Cluster::start_with(secured()).await;
    let [.., backup] = cluster.roles().await;
    let expiries = || cluster.nodes.all().into_iter().map(|node| node.keyring().unwrap().expires());
    for round in 1..=4 {
        let before = expiries().max();
        for name in cluster.names() {
            cluster.clock(&name).set_offset(round * 21 * DAY_MS);
        }
        eventually("all certificates are renewed", async || {
            cluster.node(&backup).propose(tally::add("hits"), within(30_000)).await.unwrap();
            expiries().min() > before
        })
        .await;
    }
    // New connections need the new certificates.
    cluster.restart(&backup).await;
    cluster.finish().await;
}
