//! Tests of the keys as a whole: what a connection between two servers accepts.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::time_provider::TimeProvider;
use rustls::{ClientConfig, ClientConnection, ServerConfig, ServerConnection};

use crate::*;

pub(crate) const CLUSTER: &str = "0123456789abcdef0123456789abcdef";
const OTHER: &str = "fedcba9876543210fedcba9876543210";
const DAY: u64 = 24 * 3600;

/// A clock that the tests set.
#[derive(Debug)]
pub(crate) struct TestClock(AtomicU64);

impl TestClock {
    pub(crate) fn new() -> Arc<Self> {
        // Callers without a keyring use the system's clock.
        Arc::new(Self(AtomicU64::new(UnixTime::now().as_secs())))
    }

    fn pass(&self, days: u64) {
        self.0.fetch_add(days * DAY, Ordering::Relaxed);
    }

    fn now(&self) -> UnixTime {
        UnixTime::since_unix_epoch(std::time::Duration::from_secs(self.0.load(Ordering::Relaxed)))
    }
}

impl TimeProvider for TestClock {
    fn current_time(&self) -> Option<UnixTime> {
        Some(self.now())
    }
}

fn server(cluster: &str, node_id: u64) -> Subject {
    let hosts = vec!["10.0.0.1".to_owned(), "s1.example".to_owned()];
    Subject { cluster: cluster.to_owned(), role: Role::Server, node_id, name: format!("S{node_id}"), hosts }
}

/// The keys of the first server of a new cluster, and their directory.
pub(crate) fn found(cluster: &str, clock: &Arc<TestClock>) -> (Keyring, tempfile::TempDir) {
    let (authority, joining) = (Authority::create(cluster, clock.now()).unwrap(), Joining::new().unwrap());
    let sealing_key = SealingKey::new().unwrap();
    let issued = authority.admit(&sealing_key, &server(cluster, 1), joining.public_key(), clock.now());
    store(&joining.secrets(issued.unwrap()).unwrap(), clock)
}

fn store(secrets: &Secrets, clock: &Arc<TestClock>) -> (Keyring, tempfile::TempDir) {
    let dir = tempfile::tempdir().unwrap();
    secrets.store(dir.path()).unwrap();
    (Keyring::open_with_clock(dir.path(), clock.clone()).unwrap().unwrap(), dir)
}

#[test]
fn the_certificate_of_an_administrator_is_valid_for_ten_minutes() {
    let clock = TestClock::new();
    let (server, _dir) = found(CLUSTER, &clock);
    let config = server.administrator_config().unwrap();
    clock.0.fetch_add(600, Ordering::Relaxed);
    assert_eq!(connect(config.clone(), server.port_config()).unwrap().unwrap().role, Role::Administrator);
    clock.0.fetch_add(1, Ordering::Relaxed);
    refused(connect(config, server.port_config()), "expired");
}

#[test]
fn a_long_command_of_an_administrator_can_connect_again() {
    let clock = TestClock::new();
    let (server, _dir) = found(CLUSTER, &clock);
    let config = server.renewing_administrator_config().unwrap();
    clock.pass(1);
    assert_eq!(connect(config, server.port_config()).unwrap().unwrap().role, Role::Administrator);
}

#[test]
fn another_process_reads_the_renewed_keys() {
    let clock = TestClock::new();
    let (server, dir) = found(CLUSTER, &clock);
    let detector = Keyring::open_with_clock(dir.path(), clock.clone()).unwrap().unwrap();
    assert!(!detector.reload().unwrap());
    clock.pass(25);
    assert!(server.renew(&server.subject().hosts).unwrap());
    assert!(detector.reload().unwrap() && !detector.reload().unwrap());
    assert_eq!(detector.expires(), server.expires());
}

#[test]
fn a_server_introduces_the_authority_of_its_cluster() {
    let (introduction, clock) = (Introduction::new(), TestClock::new());
    let (server, _dir) = found(CLUSTER, &clock);
    assert_eq!(introduction.authority_pem(), None);
    connect(introduction.config().unwrap(), server.port_config()).unwrap();
    assert_eq!(introduction.authority_pem(), Some(server.authority_pem()));
    let (other, _dir) = found(OTHER, &clock);
    assert!(connect(introduction.config().unwrap(), other.port_config()).is_err(), "another authority");
}

#[test]
fn the_cause_is_found_in_wrapped_errors() {
    let error = io::Error::other(rustls::Error::InvalidCertificate(rustls::CertificateError::Expired));
    let wrapped = io::Error::other(io::Error::other(error));
    assert!(cause(&wrapped).unwrap().contains("has expired"));
    assert_eq!(cause(&io::Error::other("something else")), None);
}

#[test]
fn without_an_authority_no_server_is_accepted() {
    let (server, _dir) = found(CLUSTER, &TestClock::new());
    assert!(connect(distrusting_config(), server.port_config()).is_err());
}

/// Connects in memory. Returns the client's certificate as the server sees it, or the first error.
fn connect(client: Arc<ClientConfig>, server: Arc<ServerConfig>) -> Result<Option<Subject>, String> {
    let name = ServerName::try_from("10.9.8.7").unwrap();
    let mut client = ClientConnection::new(client, name).map_err(|error| error.to_string())?;
    let mut server = ServerConnection::new(server).map_err(|error| error.to_string())?;
    let explain = |error: rustls::Error| cause(&io::Error::other(error)).unwrap();
    while client.is_handshaking() || server.is_handshaking() || client.wants_write() {
        let mut bytes = Vec::new();
        while client.wants_write() {
            client.write_tls(&mut bytes).unwrap();
        }
        server.read_tls(&mut &bytes[..]).unwrap();
        server.process_new_packets().map_err(explain)?;
        let mut bytes = Vec::new();
        while server.wants_write() {
            server.write_tls(&mut bytes).unwrap();
        }
        client.read_tls(&mut &bytes[..]).unwrap();
        client.process_new_packets().map_err(explain)?;
    }
    assert_eq!(server.protocol_version(), Some(rustls::ProtocolVersion::TLSv1_3));
    // After a failover, thousands of clients connect at once, so this must be the cheapest handshake.
    assert_eq!(server.negotiated_key_exchange_group().unwrap().name(), rustls::NamedGroup::X25519);
    assert_eq!(server.handshake_kind(), Some(rustls::HandshakeKind::Full));
    Ok(server.peer_certificates().and_then(subject_of))
}

#[track_caller]
fn refused(result: Result<Option<Subject>, String>, cause: &str) {
    let error = result.expect_err(cause);
    assert!(error.contains(cause), "no {cause:?} in {error:?}");
}

/// A load balancer may route by it.
#[test]
fn a_client_sends_the_host_name() {
    let (keys, _dir) = found(CLUSTER, &TestClock::new());
    let config = client_config(&keys.authority_pem()).unwrap();
    let mut client = ClientConnection::new(config, ServerName::try_from("db.example").unwrap()).unwrap();
    let mut hello = Vec::new();
    client.write_tls(&mut hello).unwrap();
    let mut server = ServerConnection::new(keys.port_config()).unwrap();
    server.read_tls(&mut &hello[..]).unwrap();
    server.process_new_packets().unwrap();
    assert_eq!(server.server_name(), Some("db.example"));
}

#[test]
fn servers_of_one_cluster_recognize_each_other_at_any_address() {
    let clock = TestClock::new();
    let (first, _dir) = found(CLUSTER, &clock);
    let joining = Joining::new().unwrap();
    let second = Subject { role: Role::Witness, ..server(CLUSTER, 2) };
    let issued = first.admit(&second, joining.public_key()).unwrap();
    let (keys, _dir) = store(&joining.secrets(issued).unwrap(), &clock);
    assert_eq!(keys.subject(), second);
    assert_eq!(connect(keys.peer_client_config(), first.peer_server_config()), Ok(Some(second.clone())));
    assert_eq!(connect(keys.caller_config(), first.port_config()), Ok(Some(second)));
    assert_eq!(connect(first.peer_client_config(), keys.peer_server_config()), Ok(Some(server(CLUSTER, 1))));
    let caller = client_config(&first.authority_pem()).unwrap();
    assert_eq!(connect(caller.clone(), keys.port_config()), Ok(None), "a caller needs no certificate");
    refused(connect(caller, keys.peer_server_config()), "another protocol");
}

#[test]
fn a_server_of_another_cluster_is_refused() {
    let clock = TestClock::new();
    let ((ours, _ours), (theirs, _theirs)) = (found(CLUSTER, &clock), found(OTHER, &clock));
    refused(connect(ours.peer_client_config(), theirs.peer_server_config()), "unknown authority");
    // Another authority with the name of this cluster.
    let (forged, _forged) = found(CLUSTER, &clock);
    refused(connect(ours.peer_client_config(), forged.peer_server_config()), "unknown authority");
    let trusting = joining_config(ours.fingerprint(), &(clock.clone() as Arc<dyn TimeProvider>)).unwrap();
    assert_eq!(connect(trusting.clone(), ours.peer_server_config()), Ok(None));
    refused(connect(trusting, forged.peer_server_config()), "unknown authority");
    let joining = Joining::new().unwrap();
    assert!(ours.admit(&server(OTHER, 2), joining.public_key()).is_err());
}

#[test]
fn a_certificate_names_the_aliases_and_keeps_them_over_a_restart() {
    let clock = TestClock::new();
    let (keys, dir) = found(CLUSTER, &clock);
    let hosts = keys.subject().hosts;
    let aliases = ["lb.example", "[::1]", "no name", &cluster_name(CLUSTER), &hosts[0], "lb.example"];
    keys.set_aliases(aliases.map(str::to_owned).into());
    assert!(keys.renew(&hosts).unwrap() && !keys.renew(&hosts).unwrap());
    assert_eq!(keys.subject().hosts[hosts.len()..], ["lb.example", "::1"]);
    let restarted = Keyring::open_with_clock(dir.path(), clock).unwrap().unwrap();
    assert!(!restarted.renew(&hosts).unwrap());
    restarted.set_aliases(Vec::new());
    assert!(restarted.renew(&hosts).unwrap());
    assert_eq!(restarted.subject().hosts, hosts);
}

#[test]
fn a_certificate_is_renewed_before_it_expires_and_afterwards() {
    let clock = TestClock::new();
    let (keys, dir) = found(CLUSTER, &clock);
    let hosts = keys.subject().hosts;
    let own = || connect(keys.peer_client_config(), keys.peer_server_config());
    clock.pass(19);
    assert!(!keys.renew(&hosts).unwrap());
    assert!(keys.renew(&["10.0.0.2".to_owned()]).unwrap(), "the server has moved");
    assert!(keys.renew(&hosts).unwrap());
    clock.pass(21);
    let before = keys.expires();
    assert!(keys.renew(&hosts).unwrap() && keys.expires() > before);
    assert_eq!(Keyring::open(dir.path()).unwrap().unwrap().expires(), keys.expires(), "it is stored");
    clock.pass(31);
    refused(own(), "has expired");
    assert!(keys.renew(&hosts).unwrap(), "no other server is needed");
    assert_eq!(own(), Ok(Some(server(CLUSTER, 1))));
    clock.0.fetch_sub(2 * DAY, Ordering::Relaxed);
    refused(own(), "not valid yet");
    assert!(keys.renew(&hosts).unwrap());
    assert_eq!(own(), Ok(Some(server(CLUSTER, 1))));
}

#[test]
fn a_replica_that_replaces_another_keeps_its_name() {
    let clock = TestClock::new();
    let (keys, _dir) = found(CLUSTER, &clock);
    let (new, _dir) = store(&keys.under(CLUSTER.to_owned(), 7).unwrap(), &clock);
    assert_eq!(new.subject(), Subject { name: "S1".to_owned(), ..server(CLUSTER, 7) });
}

#[test]
fn an_authority_is_replaced_without_a_gap() {
    let clock = TestClock::new();
    let time = || clock.clone() as Arc<dyn TimeProvider>;
    let (ours, _ours) = found(CLUSTER, &clock);
    let joining = Joining::new().unwrap();
    let issued = ours.admit(&server(CLUSTER, 2), joining.public_key()).unwrap();
    let (other, _other) = store(&joining.secrets(issued).unwrap(), &clock);
    let (caller, old) = (client_config(&ours.authority_pem()).unwrap(), ours.fingerprint());

    let keys = ours.cluster_keys().replaced(clock.now()).unwrap();
    assert_eq!(keys.replaced(clock.now()).unwrap(), keys, "it continues with the same authority");
    assert!(ours.adopt(keys.clone()).unwrap() && !ours.adopt(keys.clone()).unwrap());
    let (earlier, foreign) = (other.authority_pem(), found(&"e".repeat(32), &clock).0.authority_pem());
    let pems = [earlier.clone(), earlier + &foreign, foreign, String::new()];
    assert_eq!(
        pems.map(|pem| crate::is_same_cluster(&ours.authority_pem(), &pem)),
        [true, false, false, false]
    );
    let both_ways = |what: &str| {
        for (client, server) in [(&ours, &other), (&other, &ours)] {
            let connected = connect(client.peer_client_config(), server.peer_server_config());
            assert_eq!(connected, Ok(Some(client.subject())), "{what}");
        }
    };
    both_ways("one server has the new authority");
    assert_eq!(connect(caller.clone(), ours.port_config()), Ok(None), "callers know only the old one");
    for authority in [old, ours.fingerprint()] {
        let trusting = joining_config(authority, &time()).unwrap();
        assert_eq!(connect(trusting, ours.peer_server_config()), Ok(None));
    }
    other.adopt(keys.clone()).unwrap();
    both_ways("both have it");
    ours.adopt(keys.without_earlier()).unwrap();
    both_ways("one server no longer trusts the old one");
    other.adopt(keys.without_earlier()).unwrap();
    both_ways("nobody does");
    refused(connect(caller, ours.port_config()), "unknown authority");
    refused(connect(joining_config(old, &time()).unwrap(), ours.peer_server_config()), "unknown authority");
}

#[test]
fn the_authority_is_sealed() {
    let now = TestClock::new().now();
    let authority = Authority::create(CLUSTER, now).unwrap();
    let [key, other] = [(); 2].map(|()| SealingKey::new().unwrap());
    let mut sealed = authority.seal(&key).unwrap();
    let opened = Authority::unseal(authority.certificate(), &sealed, &key).unwrap();
    assert_eq!(opened.fingerprint(), authority.fingerprint());
    assert!(Authority::unseal(authority.certificate(), &sealed, &other).is_err());
    *sealed.last_mut().unwrap() ^= 1;
    assert!(Authority::unseal(authority.certificate(), &sealed, &key).is_err());
}

#[test]
fn tokens_are_parsed_as_they_are_printed() {
    let secret = Secret::new().unwrap();
    let parsed: Secret = format!("{}\n", secret.to_token().as_str()).parse().unwrap();
    assert_eq!(parsed.hash(), secret.hash());
    let token = JoinToken { authority: [7; 32], secret };
    let parsed: JoinToken = token.to_token().parse().unwrap();
    assert_eq!((parsed.authority, parsed.secret.hash()), (token.authority, token.secret.hash()));
    assert!(token.to_token().parse::<Secret>().is_err());
    assert!(!format!("{token:?}").contains(&token.secret.to_token()[3..]));
}

/// Other builds must be able to read the file.
#[test]
fn the_fields_of_the_file_never_change() {
    let (_, dir) = found(CLUSTER, &TestClock::new());
    let file: serde_json::Value =
        serde_json::from_slice(&std::fs::read(dir.path().join(FILE)).unwrap()).unwrap();
    let fields: Vec<&String> = file.as_object().unwrap().keys().collect();
    assert_eq!(fields, ["version", "certificate", "key", "authorities", "sealed_key", "sealing_key"]);
}

#[test]
fn a_damaged_file_is_reported() {
    let (_, dir) = found(CLUSTER, &TestClock::new());
    let path = dir.path().join(FILE);
    let whole = std::fs::read_to_string(&path).unwrap();
    for bad in [&whole[..whole.len() / 2], "", "{}", &whole.replace("\"version\": 1", "\"version\": 9")] {
        std::fs::write(&path, bad).unwrap();
        assert!(matches!(Keyring::open(dir.path()), Err(KeyError::Damaged { .. })), "{bad:?}");
    }
    std::fs::remove_file(&path).unwrap();
    assert!(Keyring::open(dir.path()).unwrap().is_none());
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 5_000, rng_seed: RngSeed::Fixed(1), ..Default::default() })]

    #[test]
    fn any_identity_in_a_certificate_is_read_back(node_id: u64, name in "[A-Za-z0-9._-]{1,64}", witness: bool) {
        let role = if witness { Role::Witness } else { Role::Server };
        let subject = Subject { role, node_id, name, ..server(CLUSTER, 1) };
        let parsed = Subject::parse(&subject.uri());
        prop_assert_eq!(parsed, Some(Subject { hosts: Vec::new(), ..subject }));
    }

    #[test]
    fn malformed_input_never_panics(bytes: Vec<u8>, text: String, at: prop::sample::Index, bit in 0..8_u8) {
        let _ = (Subject::parse(&text), text.parse::<Secret>(), text.parse::<JoinToken>());
        let _ = subject_of(&[CertificateDer::from(bytes.clone())]);
        let _ = client_config(&text);
        // Nearly valid certificates reach further into the parser.
        let mut damaged = CERTIFICATE.clone();
        let at = at.index(damaged.len());
        damaged[at] ^= 1 << bit;
        let _ = subject_of(&[CertificateDer::from(damaged)]);
        let _ = AUTHORITY.with(|authority| authority.sign(&server(CLUSTER, 1), &bytes, UnixTime::now()));
    }
}

static CERTIFICATE: std::sync::LazyLock<Vec<u8>> = std::sync::LazyLock::new(|| {
    let (authority, joining) =
        (Authority::create(CLUSTER, UnixTime::now()).unwrap(), Joining::new().unwrap());
    authority.sign(&server(CLUSTER, 1), joining.public_key(), UnixTime::now()).unwrap()
});

thread_local! {
    static AUTHORITY: Authority = Authority::create(CLUSTER, UnixTime::now()).unwrap();
}

#[test]
fn a_diagnosis_token_is_bound_to_its_expiry_and_to_the_keys_of_its_cluster() {
    const END: u64 = 1_000 * DAY;
    let clock = TestClock::new();
    let ((keys, _dir), (other, _other_dir)) = (found(CLUSTER, &clock), found(OTHER, &clock));
    let token = keys.diagnosis_token(END);
    assert_eq!(keys.check_diagnosis_token(&token, END - 1), Some(DiagnosisToken::ValidUntil(END)));
    for now in [0, END, u64::MAX] {
        assert_eq!(keys.check_diagnosis_token(&token, now), Some(DiagnosisToken::Expired));
    }
    for place in 0..32 {
        let mut changed = *token.as_bytes();
        changed[place] ^= 1;
        assert_eq!(keys.check_diagnosis_token(&changed.into(), END - 1), None);
    }
    assert_eq!(other.check_diagnosis_token(&token, END - 1), None);
    keys.adopt(keys.cluster_keys().replaced(clock.now()).unwrap()).unwrap();
    assert_eq!(keys.check_diagnosis_token(&token, END - 1), None);
}
