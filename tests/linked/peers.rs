//! Invalid and foreign requests to the peer port.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use quorate_cluster::error::NodeError;
use quorate_cluster::message::{MemberOp, MembersRequest, Reply, Request};
use quorate_cluster::node::parse_cluster_id;
use quorate_cluster::transport::frame::{Frame, FrameReader, Kind, MAX_FRAME, Route};
use quorate_harness::wire::{self, Connection};
use quorate_harness::{Cluster, PATIENCE};
use quorate_service::codec;
use tokio::time::timeout;

/// Encodes a complete frame of the peer protocol.
fn frame(route: Route, kind: Kind, content: impl Into<Bytes>) -> BytesMut {
    let mut bytes = Vec::new();
    Frame { kind, id: 1, route, content: content.into() }.encode_into(&mut bytes);
    bytes[..].into()
}

/// Sends `bytes` to the peer port. Returns the reply, or `None` if the server closes the
/// connection.
async fn ask_peer(address: &str, bytes: &[u8]) -> Option<Result<Reply, NodeError>> {
    let mut stream = tokio::net::TcpStream::connect(address).await.expect("the peer port");
    let _ = tokio::io::AsyncWriteExt::write_all(&mut stream, bytes).await;
    // The server waits 10 s for the rest of a frame, and closes an idle connection after 120 s.
    // `PATIENCE` is between the two, so only the first limit can end this wait.
    let answer = timeout(PATIENCE, FrameReader::new(stream).next()).await;
    let frame = answer.expect("the peer port neither answers nor hangs up").ok().flatten()?;
    assert_eq!(frame.kind, Kind::Reply);
    Some(codec::decode(&frame.content).expect("a reply that decodes"))
}

#[tokio::test]
async fn the_peer_port_rejects_invalid_and_foreign_frames() {
    let cluster = Cluster::start(3).await;
    let primary = cluster.primary().await;
    let status = cluster.status(&primary).await.expect("its status");
    let peer = cluster.server(&primary).peer.address();
    let id = parse_cluster_id(status["cluster_id"].as_str().expect("an id")).expect("a cluster id");
    let node = status["node_id"].as_u64().expect("a node id");
    let route = Route { cluster: id, from: 77, to: node };
    let question = || codec::encode(&Request::Status);
    let good = frame(route, Kind::Request, question());
    assert!(matches!(ask_peer(&peer, &good).await, Some(Ok(Reply::Status(_)))), "a good request is answered");

    // The server closes the connection if the data is not a valid frame.
    let flipped = |at: usize| {
        let mut bytes = good.clone();
        bytes[at] ^= 0x10;
        bytes.to_vec()
    };
    let length = |length: u32| [&length.to_le_bytes()[..], &good[4..]].concat();
    let ends: Vec<(&str, Vec<u8>)> = vec![
        ("garbage", (0..=255).cycle().take(10_000).collect()),
        ("zeros", vec![0; 10_000]),
        ("HTTP", b"GET /healthz HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n".to_vec()),
        ("a length of 4 GiB", length(u32::MAX)),
        ("a length above the maximum", length(MAX_FRAME as u32 + 1)),
        ("a length shorter than the header", length(10)),
        ("another version", flipped(8)),
        ("a flipped checksum", flipped(5)),
        ("a flipped id", flipped(12)),
        ("a flipped cluster", flipped(20)),
        ("a flipped content", flipped(good.len() - 1)),
        ("half a frame", good[..30].to_vec()),
        ("a large frame of another cluster", foreign_frame(MAX_FRAME - 100)),
    ];
    for (what, bytes) in ends {
        assert!(ask_peer(&peer, &bytes).await.is_none(), "{what} was answered");
    }

    // A valid frame that is not a request to this server gets an error with the cause.
    let stranger = Route { cluster: [7; 16], ..route };
    let nobody = Route { cluster: [0; 16], from: 0, to: 0 };
    let remove = Request::Members(MembersRequest::new(MemberOp::Remove, "S3".to_owned()));
    let mut over = question();
    over.push(0);
    let (other, unset) = (Route { to: node + 70, ..route }, Route { to: 0, ..route });
    let huge = vec![1, 6, 253, 0, 0, 0, 0, 0, 0, 0, 16];
    let refusals: Vec<(&str, BytesMut, &str)> = vec![
        ("a request of another cluster", frame(stranger, Kind::Request, question()), "clusters"),
        ("a request without a cluster", frame(nobody, Kind::Request, question()), "cluster"),
        ("a change without a cluster", frame(nobody, Kind::Request, codec::encode(&remove)), "cluster"),
        ("a request to another node", frame(other, Kind::Request, question()), "node"),
        ("an ordered request to another node", frame(unset, Kind::Ordered, codec::encode(&remove)), "node"),
        ("no content", frame(route, Kind::Request, Vec::new()), "malformed"),
        ("content of another version", frame(route, Kind::Request, vec![9, 9, 9]), "malformed"),
        ("an unknown request", frame(route, Kind::Request, vec![1, 200]), "malformed"),
        ("a length in the content that is too large", frame(route, Kind::Request, huge), "malformed"),
        ("data after the request", frame(route, Kind::Request, over), "malformed"),
    ];
    for (what, bytes, expected) in refusals {
        match ask_peer(&peer, &bytes).await {
            Some(Err(e)) => assert!(e.detail.contains(expected), "{what}: {e:?}"),
            other => panic!("{what}: {other:?}"),
        }
    }
    // Check this before the term: if the requests disabled the primary, it waits for the election.
    cluster.check_serves().await;
    let after = cluster.status(&primary).await.expect("its status");
    assert_eq!(after["term"], status["term"], "the requests caused an election");
    cluster.equal_hashes().await;
}

#[tokio::test]
async fn the_http_port_refuses_the_frame_of_a_peer() {
    let cluster = Cluster::start(1).await;
    let route = Route { cluster: [7; 16], from: 1, to: 1 };
    let request = frame(route, Kind::Request, codec::encode(&Request::Status));
    wire::check_refused("a frame", &cluster.server("S1").listen.address(), &request).await;
    cluster.check_serves().await;
}

/// A complete frame of an unknown cluster, with `bytes` bytes of content.
fn foreign_frame(bytes: usize) -> Vec<u8> {
    let route = Route { cluster: [7; 16], from: 1, to: 1 };
    frame(route, Kind::Request, vec![0; bytes]).to_vec()
}

/// Foreign connections occupy the peer ports. The servers must not grow, and a restarted server
/// must still reach its cluster.
#[tokio::test]
#[ignore = "needs 3,000 open files"]
async fn foreign_connections_do_not_keep_a_peer_from_rejoining() {
    wire::need_open_files(3_000);
    let cluster = Cluster::start(3).await;
    let backup = cluster.backup().await;
    let primary = cluster.primary().await;
    let before = wire::memory(cluster.server(&primary).pid());
    let large = foreign_frame(MAX_FRAME - 100);
    let mut open = Vec::new();
    for name in cluster.names() {
        let address = cluster.server(&name).peer.address();
        for n in 0..600 {
            let mut connection = Connection::open(&address).await.expect("a connection");
            let part: &[u8] = match n % 8 {
                0 => &large[..16 << 20],
                1 => &large[..40],
                _ => b"",
            };
            // The server may close the connection before it has read everything.
            let _ = timeout(Duration::from_millis(200), connection.send(part)).await;
            open.push(connection);
        }
    }
    cluster.kill9(&backup);
    cluster.restart(&backup).await;
    cluster.check_serves().await;
    let grown = wire::memory(cluster.server(&primary).pid()).peak - before.now;
    assert!(grown < 200 << 20, "the server grew by {} MiB", grown >> 20);
}
