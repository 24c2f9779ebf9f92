//! Tests of backups in S3. No request leaves the loopback interface.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Barrier, Mutex};
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use futures_util::StreamExt as _;
use quorate_tls::rustls::ServerConfig;

use super::mock::{Fate, Mock, NO_SUCH_KEY};
use super::{CLUSTER, begin, fetch, write};
use crate::format::MAX_MANIFEST_BYTES;
use crate::{Archive, BackupError, Credentials, Depth, Entries, Location, Part};

const SECRET: &str = "a-dummy-secret-access-key";
/// Nothing listens here.
const CLOSED: &str = "http://127.0.0.1:1";
const NO_KEYS: [(&str, &str); 2] = [("AWS_ACCESS_KEY_ID", ""), ("AWS_SECRET_ACCESS_KEY", "")];

/// Opens a destination at `endpoint`, which is also the metadata service. `changes` replace the
/// usual settings.
pub(super) fn open(endpoint: &str, changes: &[(&str, &str)]) -> Result<Location, BackupError> {
    let usual = [
        ("AWS_ACCESS_KEY_ID", "dummy"),
        ("AWS_SECRET_ACCESS_KEY", SECRET),
        ("AWS_ENDPOINT", endpoint),
        ("AWS_METADATA_ENDPOINT", endpoint),
        ("AWS_ALLOW_HTTP", "true"),
        // This replaces the proxies of the environment.
        ("AWS_PROXY_URL", CLOSED),
        ("AWS_PROXY_EXCLUDES", "127.0.0.1"),
    ];
    let kept = usual.iter().filter(|(name, _)| changes.iter().all(|(changed, _)| changed != name));
    let settings = kept.chain(changes).map(|&(name, value)| (name.to_owned(), value.to_owned()));
    Location::open("s3://bucket/x", &Credentials(settings.collect()))
}

async fn probe_error(endpoint: &str, changes: &[(&str, &str)]) -> String {
    open(endpoint, changes).unwrap().probe(1).await.unwrap_err().to_string()
}

#[test]
fn a_wrong_setting_is_named_before_any_request() {
    let long = "x".repeat(20_000);
    let urls = ["127.0.0.1:1", "localhost:1", "localhost", "ftp://localhost", "http://", "http://local{host"];
    let more = ["http://me:hunter2@127.0.0.1:1", "http://127.0.0.1:1?a", "http://127.0.0.1:99999"];
    let names = ["AWS_ENDPOINT", "AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL_STS", "AWS_METADATA_ENDPOINT"];
    let urls = urls.into_iter().chain(more).flat_map(|url| names.map(|name| (name, url)));
    for (name, value) in urls.chain([
        ("AWS_REGION", "eu central"),
        ("AWS_DEFAULT_REGION", "localhost/"),
        ("AWS_ACCESS_KEY_ID", "hunter2\nb"),
        ("AWS_SESSION_TOKEN", "hunter2\u{7f}"),
        ("AWS_SESSION_TOKEN", &long),
        ("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", "@localhost"),
        ("AWS_CONTAINER_CREDENTIALS_FULL_URI", "localhost"),
        ("AWS_HTTP2_MAX_FRAME_SIZE", "1"),
        ("AWS_ALLOW_HTTP", "false"),
        ("AWS_TIMEOUT", "soon"),
        ("AWS_EC2_METADATA_DISABLED", "ture"),
        ("AWS_CA_BUNDLE", "/missing"),
        ("AWS_CA_BUNDLE", "/dev/zero"),
        ("AWS_CA_BUNDLE", concat!(env!("CARGO_MANIFEST_DIR"), "/Cargo.toml")),
    ]) {
        let error = open(CLOSED, &[(name, value)]).err().map(|error| error.to_string()).unwrap_or_default();
        assert!(error.contains(name) && !error.contains("hunter2"), "{name}={value}: {error}");
    }
}

#[tokio::test]
async fn blanks_around_settings_are_ignored() {
    let mock = Mock::start(None, |_| Fate::Answered);
    let changes = [("AWS_ACCESS_KEY_ID", "dummy\r"), ("AWS_ALLOW_HTTP", " true\r"), ("AWS_REGION", "")];
    open(&format!("\u{feff} {}/\r", mock.url), &changes).unwrap().probe(1).await.unwrap();
}

#[tokio::test]
async fn the_metadata_service_is_asked_last_and_only_if_it_is_enabled() {
    let mock = Mock::start(None, |_| Fate::Answered);
    let disabled = ("AWS_EC2_METADATA_DISABLED", "TRUE");
    open(&mock.url, &[disabled]).unwrap().probe(1).await.unwrap();
    let refused = open(&mock.url, &[NO_KEYS[0], NO_KEYS[1], disabled]).err().unwrap();
    assert!(refused.to_string().contains("set AWS_ACCESS_KEY_ID"), "{refused}");
    assert!(mock.objects.lock().unwrap().is_empty());
    assert!(probe_error(&mock.url, &NO_KEYS).await.contains("IAM role"));

    let offer = |token: &str| {
        let role = serde_json::json!({
            "AccessKeyId": "dummy", "SecretAccessKey": "dummy", "Token": token, "Expiration": "2100-01-01T00:00:00Z"
        });
        let path = |role| format!("/latest/meta-data/iam/security-credentials/{role}");
        mock.objects.lock().unwrap().extend([(path(""), "r".into()), (path("r"), role.to_string().into())]);
    };
    offer("dummy");
    open(&mock.url, &NO_KEYS).unwrap().probe(1).await.unwrap();
    offer("no header can have\nthis token");
    let error = probe_error(&mock.url, &NO_KEYS).await;
    assert!(error.contains("header value"), "{error}");
}

#[tokio::test]
async fn an_error_has_its_last_cause_and_no_secret() {
    let error = probe_error(CLOSED, &[]).await;
    assert!(error.contains("Connection refused"), "{error}");
    let error = probe_error(&Mock::start(None, |_| Fate::Forbidden(SECRET)).url, &[]).await;
    assert!(error.contains("403") && !error.contains(SECRET), "{error}");
}

#[tokio::test]
async fn a_certificate_is_trusted_only_with_the_ca_bundle() {
    let issued = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let tls =
        ServerConfig::builder_with_provider(quorate_tls::provider()).with_safe_default_protocol_versions();
    let key = issued.signing_key.serialize_der().try_into().unwrap();
    let tls = tls.unwrap().with_no_client_auth().with_single_cert(vec![issued.cert.der().clone()], key);
    let mock = Mock::start(Some(tls.unwrap()), |_| Fate::Answered);
    let error = probe_error(&mock.url, &[]).await;
    assert!(error.contains("invalid peer certificate"), "{error}");

    let bundle = tempfile::NamedTempFile::new().unwrap();
    let der = BASE64_STANDARD.encode(issued.cert.der());
    let pem = format!("\u{feff}-----BEGIN CERTIFICATE-----\r\n{der}\r\n-----END CERTIFICATE-----\r\n");
    std::fs::write(&bundle, pem).unwrap();
    open(&mock.url, &[("AWS_CA_BUNDLE", bundle.path().to_str().unwrap())]).unwrap().probe(1).await.unwrap();
}

#[tokio::test]
async fn a_backup_is_written_and_deleted_although_each_first_attempt_is_lost() {
    for fate in [|| Fate::ReplyLost, || Fate::RequestLost] {
        let seen = Mutex::new(BTreeSet::new());
        let mock = Mock::start(None, move |request| {
            let is_first = !request.starts_with("GET") && seen.lock().unwrap().insert(request.to_owned());
            if is_first { fate() } else { Fate::Answered }
        });
        let to = open(&mock.url, &[]).unwrap();
        write(&to, 1, b"rows").await;
        begin(&to, 1).copy_block(&b"other"[..]).await.unwrap_err();
        assert_eq!(fetch(&to).await.unwrap(), b"rows");
        to.list().await.unwrap()[0].delete().await.unwrap();
        assert!(mock.objects.lock().unwrap().is_empty());
        assert!(matches!(to.list().await, Err(BackupError::Missing(_))));
    }
}

#[tokio::test]
async fn a_block_may_take_minutes() {
    static PUTS: AtomicUsize = AtomicUsize::new(0);
    let (release, held) = std::sync::mpsc::channel::<()>();
    let held = Mutex::new(held);
    let mock = Mock::start(None, move |request| {
        if request.starts_with("PUT") && PUTS.fetch_add(1, Ordering::Relaxed) == 0 {
            held.lock().unwrap().recv().unwrap_err();
        }
        Fate::Answered
    });
    let mut upload = begin(&open(&mock.url, &[]).unwrap(), 1);
    let copying = tokio::spawn(async move { upload.copy_block(&b"rows"[..]).await });
    let received = async {
        while PUTS.load(Ordering::Relaxed) == 0 && !copying.is_finished() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(Duration::from_mins(1), received).await.expect("the mock receives the block");
    tokio::time::pause();
    tokio::time::sleep(Duration::from_mins(3)).await;
    tokio::time::resume();
    drop(release);
    assert!(copying.await.unwrap().unwrap());
    assert_eq!(PUTS.load(Ordering::Relaxed), 1);
}

#[tokio::test]
async fn a_huge_object_is_refused() {
    let mock = Mock::start(None, |_| Fate::Answered);
    let huge = vec![0; MAX_MANIFEST_BYTES as usize + 1];
    mock.objects.lock().unwrap().insert("/bucket/x/manifest.json".to_owned(), huge);
    let error = fetch(&open(&mock.url, &[]).unwrap()).await.unwrap_err();
    assert!(error.to_string().contains("too large"), "{error}");
}

#[tokio::test]
async fn a_bucket_may_need_or_reject_checksums_and_may_forbid_deletes() {
    for needs_checksum in [true, false] {
        let mock = Mock::start(None, move |request| {
            if request.starts_with("DELETE") {
                Fate::Forbidden("AccessDenied")
            } else {
                Fate::NeedsChecksum(needs_checksum)
            }
        });
        let to = open(&mock.url, &[]).unwrap();
        to.probe(1).await.unwrap();
        write(&to, 1, b"rows").await;
        assert_eq!(fetch(&to).await.unwrap(), b"rows");
    }
}

#[tokio::test]
async fn a_replay_requests_32_parts_at_once_and_gets_them_in_order() {
    let written = Mock::start(None, |_| Fate::Answered);
    let archive = Archive::new(&open(&written.url, &[]).unwrap(), CLUSTER);
    let entries = |part: Part| Entries { hashes: vec![(part.last, 0)], entries: Vec::new() };
    let parts = Vec::from_iter((1..=64).map(|n| Part { first: n, last: n, time_ms: n, bytes: 0 }));
    for part in &parts {
        archive.write(*part, &entries(*part)).await.unwrap();
    }
    let barrier = Barrier::new(32);
    let slow = Mock::start(None, move |_| {
        barrier.wait();
        Fate::Answered
    });
    slow.objects.lock().unwrap().clone_from(&written.objects.lock().unwrap());
    let archive = Archive::new(&open(&slow.url, &[]).unwrap(), CLUSTER);
    let reading = archive.read_all(parts.clone()).map(|(_, read)| read.unwrap()).collect::<Vec<_>>();
    let read = tokio::time::timeout(Duration::from_secs(60), reading).await.unwrap();
    assert_eq!(read, Vec::from_iter(parts.into_iter().map(entries)));
}

#[tokio::test]
async fn overlapping_parts_in_cold_storage_do_not_fail_a_listing() {
    let parts = [2, 3].map(|last| Part { first: 1, last, time_ms: last, bytes: 0 });
    for (code, is_listed) in
        [("<Code>InvalidObjectState</Code>", true), ("<Key>InvalidObjectState</Key>", false)]
    {
        let mock = Mock::start(None, move |_| Fate::Forbidden(code));
        let archive = Archive::new(&open(&mock.url, &[]).unwrap(), CLUSTER);
        assert_eq!(archive.find_conflict(&parts).await.is_ok(), is_listed, "{code}");
    }
}

#[tokio::test]
async fn a_record_in_cold_storage_does_not_fail_a_restore() {
    for (code, is_restored) in
        [("<Code>InvalidObjectState</Code>", true), ("<Key>InvalidObjectState</Key>", false)]
    {
        let mock = Mock::start(None, move |request| {
            if request.ends_with("takeover.json") { Fate::Forbidden(code) } else { Fate::Answered }
        });
        let record = format!("/bucket/x/lineage-{CLUSTER:.12}/takeover.json");
        mock.objects.lock().unwrap().insert(record, Vec::new());
        let to = open(&mock.url, &[]).unwrap();
        write(&to, 1, b"rows").await;
        assert_eq!(fetch(&to).await.is_ok(), is_restored, "{code}");
    }
}

#[tokio::test]
async fn a_forbidden_record_does_not_fail_the_search_for_successors() {
    let mock = Mock::start(None, |request| {
        if request.ends_with("takeover.json") { Fate::Forbidden("AccessDenied") } else { Fate::Answered }
    });
    mock.objects
        .lock()
        .unwrap()
        .insert("/bucket/x/lineage-ffffffffffff/takeover.json".to_owned(), Vec::new());
    let to = open(&mock.url, &[]).unwrap();
    assert!(to.recorded_successor(CLUSTER).await.unwrap().is_none());
}

#[tokio::test]
async fn only_an_empty_listing_passes_for_an_empty_location() {
    const BUCKETS: &str = "<ListAllMyBucketsResult><Buckets/></ListAllMyBucketsResult>";
    for (listing, read, is_empty) in [
        ((200, "<ListBucketResult/>"), (404, NO_SUCH_KEY), true),
        ((200, BUCKETS), (404, "<Error><Code>NoSuchBucket</Code></Error>"), false),
        ((200, BUCKETS), (200, BUCKETS), false),
        ((200, "<html>Please log in</html>"), (404, NO_SUCH_KEY), false),
        ((404, NO_SUCH_KEY), (404, NO_SUCH_KEY), false),
    ] {
        let mock = Mock::start(None, move |request| {
            let (status, body) = if request.contains("/x/") { read } else { listing };
            Fate::Reply(status, body)
        });
        let to = open(&mock.url, &[]).unwrap();
        assert_eq!(matches!(to.list().await, Err(BackupError::Missing(_))), is_empty, "{listing:?}");
        assert_eq!(to.child("epochs-0").objects().await.is_ok(), is_empty, "{listing:?}");
    }
}

#[tokio::test]
async fn the_404_of_a_gateway_makes_no_backup_incomplete() {
    let written = Mock::start(None, |_| Fate::Answered);
    write(&open(&written.url, &[]).unwrap(), 1, b"rows").await;
    let gateway = Mock::start(None, |request| {
        if request.ends_with("manifest.json") {
            Fate::Reply(404, "<html>no route</html>")
        } else {
            Fate::Answered
        }
    });
    gateway.objects.lock().unwrap().clone_from(&written.objects.lock().unwrap());
    let listing = open(&gateway.url, &[]).unwrap().listing(Depth::All).await.unwrap();
    let line = listing.line(CLUSTER).unwrap();
    assert_eq!((line.incomplete.len(), line.unreadable.len()), (0, 1));
}

#[tokio::test]
async fn a_probe_fails_if_the_store_hides_absent_objects_or_lists_others() {
    let error = probe_error(&Mock::start(None, |_| Fate::HidesAbsence).url, &[]).await;
    assert!(error.contains("s3:ListBucket"), "{error}");
    let other_listing = Mock::start(None, |request| {
        if request.contains("probe") { Fate::Answered } else { Fate::Reply(200, "<ListBucketResult/>") }
    });
    assert!(probe_error(&other_listing.url, &[]).await.contains("does not list"));
    assert!(other_listing.objects.lock().unwrap().is_empty());
}

#[tokio::test]
async fn each_write_asks_for_the_server_side_encryption_of_the_settings() {
    const KIND: &str = "AWS_SERVER_SIDE_ENCRYPTION";
    let kms = [(KIND, "aws:kms"), ("AWS_SSE_KMS_KEY_ID", "key-7"), ("AWS_SSE_BUCKET_KEY_ENABLED", "true")];
    let own_key = [(KIND, "sse-c"), ("AWS_SSE_CUSTOMER_KEY_BASE64", "a2V5")];
    for (settings, header) in [
        (&[(KIND, "AES256")][..], "x-amz-server-side-encryption: AES256"),
        (&kms, "x-amz-server-side-encryption-aws-kms-key-id: key-7"),
        (&kms, "x-amz-server-side-encryption-bucket-key-enabled: true"),
        (&own_key, "x-amz-server-side-encryption-customer-key: a2V5"),
    ] {
        let mock = Mock::start(None, move |_| Fate::NeedsHeader(header));
        assert!(probe_error(&mock.url, &[]).await.contains("400"));
        let to = open(&mock.url, settings).unwrap();
        write(&to, 1, b"rows").await;
        assert_eq!(fetch(&to).await.unwrap(), b"rows");
    }
    let error = open(CLOSED, &[(KIND, "rot13")]).err().unwrap().to_string();
    assert!(error.contains(KIND), "{error}");
}
