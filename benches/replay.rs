//! The time to replay the archive of a busy day, from a directory and from a bucket that takes 30 ms for
//! each request. The bucket is a read-only mock of S3 on the loopback interface.

use std::collections::HashMap;
use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use axum::Router;
use axum::extract::{Query, State};
use axum::http::{StatusCode, Uri, header};
use axum::response::IntoResponse;
use futures_util::{StreamExt as _, stream};
use quorate_backup::{Archive, Credentials, Depth, Entries, Location, Part};
use quorate_harness::{Cluster, Setup, Signal, cli};
use quorate_machine::delta::EntryReader;
use tokio::net::TcpListener;

/// A busy cluster writes a part at this interval.
const INTERVAL_MS: u64 = 5_000;
const PARTS: u64 = 24 * 3_600_000 / INTERVAL_MS;
const LATENCY: Duration = Duration::from_millis(30);
/// S3 lists this many objects in one reply.
const PAGE: usize = 1_000;

#[tokio::main]
async fn main() {
    let cluster = Cluster::with(Setup { secured: false, ..Setup::bare(1) }).await;
    let bucket = cluster.dir().join("bucket");
    let destination = bucket.join("day");
    write_archive(&cluster, &destination).await;
    spread_over_a_day(&destination).await;

    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let endpoint = format!("http://{}", listener.local_addr().expect("an address"));
    tokio::spawn(axum::serve(listener, Router::new().fallback(answer).with_state(bucket)).into_future());
    for from in [&destination.to_string_lossy(), "s3://bucket/day"] {
        let mut export = cli::quorate_command();
        export.args(["export", "--from", from]).env("AWS_ENDPOINT_URL", &endpoint);
        export.envs([
            ("AWS_ACCESS_KEY_ID", "dummy"),
            ("AWS_SECRET_ACCESS_KEY", "dummy"),
            ("AWS_ALLOW_HTTP", "true"),
        ]);
        let begun = Instant::now();
        let exported = tokio::task::block_in_place(|| cli::blocking(&mut export));
        exported.expect(0).says(&format!(r#""value":{PARTS}}}"#));
        println!("{from}: {:.1?}", begun.elapsed());
    }
}

/// Archives one log entry for each part of the day.
async fn write_archive(cluster: &Cluster, destination: &Path) {
    let to = destination.to_string_lossy();
    cluster.run(&["backup", "schedule", "--every", "24h", "--continuous", "--to", &to]).await.expect(0);
    cluster.until_logged("S1", "backup written").await;
    let counter = cluster.client().build().expect("a client").counter("hits");
    for _ in 0..PARTS {
        counter.add(1).await.expect("an add");
    }
    cluster.server("S1").stop(Signal::TERM).await.expect(0);
}

/// Replaces the archive with one that has a part for each entry.
async fn spread_over_a_day(destination: &Path) {
    let location =
        Location::open(&destination.to_string_lossy(), &Credentials::default()).expect("a location");
    let listing = location.listing(Depth::All).await.expect("a listing");
    let line = listing.lineage().expect("a lineage").head;
    let archive = Archive::new(&location, line.cluster_id());
    let mut last = line.parts[0].first - 1;
    let mut time_ms = line.start().time_ms;
    let mut parts = Vec::new();
    for part in &line.parts {
        for entry in archive.read(*part).await.expect("a part").entries {
            let first = last + 1;
            last += EntryReader::new(&entry).expect("an entry").left() as u64;
            time_ms += INTERVAL_MS;
            let entries = Entries { hashes: Vec::new(), entries: vec![entry] };
            parts.push((Part { first, last, time_ms, bytes: 0 }, entries));
        }
    }
    println!("{} parts", parts.len());
    fs::remove_dir_all(archive.location().dir().expect("a directory")).expect("the old archive");
    let write =
        async |(part, entries): (Part, Entries)| archive.write(part, &entries).await.expect("a new part");
    stream::iter(parts).for_each_concurrent(16, write).await;
}

async fn answer(
    State(bucket): State<PathBuf>,
    Query(query): Query<HashMap<String, String>>,
    uri: Uri,
) -> impl IntoResponse {
    tokio::time::sleep(LATENCY).await;
    let body = match query.get("prefix") {
        Some(prefix) => Some(list(&bucket, prefix, query.get("continuation-token")).into_bytes()),
        None => uri.path().strip_prefix("/bucket/").and_then(|key| fs::read(bucket.join(key)).ok()),
    };
    let headers = [(header::ETAG, r#""1""#), (header::LAST_MODIFIED, "Thu, 01 Jan 2026 00:00:00 GMT")];
    body.map(|body| (headers, body)).ok_or((StatusCode::NOT_FOUND, "<Error><Code>NoSuchKey</Code></Error>"))
}

/// One page of the names in a folder, beginning after the name `after`.
fn list(bucket: &Path, prefix: &str, after: Option<&String>) -> String {
    let found = fs::read_dir(bucket.join(prefix)).into_iter().flatten().flatten();
    let mut names = Vec::from_iter(found.map(|entry| entry.file_name().to_string_lossy().into_owned()));
    names.retain(|name| Some(name) > after);
    names.sort_unstable();
    let mut xml = "<ListBucketResult>".to_owned();
    if names.len() > PAGE {
        names.truncate(PAGE);
        write!(xml, "<NextContinuationToken>{}</NextContinuationToken>", names[PAGE - 1]).expect("a string");
    }
    let (folders, objects): (Vec<_>, Vec<_>) =
        names.iter().map(|name| format!("{prefix}{name}")).partition(|key| bucket.join(key).is_dir());
    for key in objects {
        let size = fs::metadata(bucket.join(&key)).expect("a file").len();
        let time = "<LastModified>2026-01-01T00:00:00Z</LastModified>";
        write!(xml, "<Contents><Key>{key}</Key><Size>{size}</Size>{time}</Contents>").expect("a string");
    }
    for key in folders {
        write!(xml, "<CommonPrefixes><Prefix>{key}/</Prefix></CommonPrefixes>").expect("a string");
    }
    xml + "</ListBucketResult>"
}
