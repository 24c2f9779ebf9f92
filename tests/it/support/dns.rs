//! A name server for the machines of a [`Net`].

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::process::Command;
use std::sync::{Arc, Mutex};

use tempfile::NamedTempFile;
use tokio::net::UdpSocket;

use super::netns::{Net, OWN};

const HEADER: usize = 12;

/// Answers for `LABEL.test`. It is silent about names that it does not know.
pub(crate) struct Dns {
    zone: Arc<Mutex<BTreeMap<String, Ipv4Addr>>>,
    _settings: NamedTempFile,
}

impl Dns {
    /// Becomes the name server of the test's mount namespace. If `is_slow`, it is listed twice and
    /// ignores each query the first time. Then a look-up takes 5 s, as with a dead first name server.
    pub(crate) async fn start(net: &Net, is_slow: bool) -> Self {
        let settings = NamedTempFile::new_in(env!("CARGO_TARGET_TMPDIR")).expect("a file");
        let servers = format!("nameserver {}\n", net.host(OWN)).repeat(2);
        std::fs::write(&settings, servers + "search .\n").expect("a file");
        let mounted =
            Command::new("mount").arg("--bind").arg(settings.path()).arg("/etc/resolv.conf").status();
        assert!(mounted.expect("mount can be run").success());
        let socket = UdpSocket::bind((net.host(OWN), 53)).await.expect("the port of DNS");
        let dns = Self { zone: Arc::default(), _settings: settings };
        let zone = Arc::clone(&dns.zone);
        tokio::spawn(async move {
            let (mut buffer, mut seen) = ([0; 512], BTreeSet::new());
            while let Ok((length, from)) = socket.recv_from(&mut buffer).await {
                let query = &buffer[..length];
                let is_ignored = is_slow && seen.insert(query.to_vec());
                let answer = answer(query, &zone.lock().expect("the zone"));
                if let Some(answer) = answer.filter(|_| !is_ignored) {
                    // The machine may have lost that address.
                    let _ = socket.send_to(&answer, from).await;
                }
            }
        });
        dns
    }

    pub(crate) fn set(&self, label: &str, address: &str) {
        self.zone.lock().expect("the zone").insert(label.to_owned(), address.parse().expect("an address"));
    }

    pub(crate) fn go_down(&self) {
        self.zone.lock().expect("the zone").clear();
    }
}

/// Answers a query for the type A with one record, and other queries with none (RFC 1035, 4.1).
fn answer(query: &[u8], zone: &BTreeMap<String, Ipv4Addr>) -> Option<Vec<u8>> {
    let (length, name) = query.get(HEADER..)?.split_first()?;
    let address = zone.get(str::from_utf8(name.get(..usize::from(*length))?).ok()?)?;
    let is_a = query.ends_with(&[0, 1, 0, 1]);
    let mut answer = query.to_vec();
    answer[2..8].copy_from_slice(&[0x81, 0x80, 0, 1, 0, u8::from(is_a)]);
    if is_a {
        // A pointer to the name, the type, the class, a TTL of 0, and the length.
        answer.extend([0xc0, HEADER as u8, 0, 1, 0, 1, 0, 0, 0, 0, 0, 4]);
        answer.extend(address.octets());
    }
    Some(answer)
}
