//! A name server for the machines of a [`Net`].

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, UdpSocket};
use std::process::Command;
use std::sync::{Arc, Mutex};

use crate::net::{Net, OWN, system};

const HEADER: usize = 12;

/// How the machines get their answers. This program always gets them promptly.
#[derive(Debug, Clone, Copy, Default)]
pub enum Answers {
    #[default]
    Promptly,
    /// Each query is ignored once, so a look-up takes 5 s, as with a dead first name server.
    Slowly,
    Never,
}

/// Answers for `LABEL.test`. It is silent about names that it does not know.
#[derive(Debug, Clone, Default)]
pub struct Dns {
    zone: Arc<Mutex<BTreeMap<String, Ipv4Addr>>>,
    answers: Arc<Mutex<Answers>>,
}

impl Dns {
    /// Becomes the name server of this program's mount namespace.
    pub fn start(net: &Net) -> Self {
        let (own, settings) = (net.host(OWN), tempfile::NamedTempFile::new().expect("a file"));
        std::fs::write(&settings, format!("nameserver {own}\n").repeat(2) + "search .\n").expect("a file");
        system(Command::new("mount").arg("--bind").arg(settings.path()).arg("/etc/resolv.conf"))
            .expect("a mount");
        let (dns, socket) = (Self::default(), UdpSocket::bind((&*own, 53)).expect("the port of DNS"));
        let Self { zone, answers } = dns.clone();
        std::thread::spawn(move || {
            let (mut buffer, mut seen) = ([0; 512], BTreeSet::new());
            while let Ok((length, from)) = socket.recv_from(&mut buffer) {
                let query = &buffer[..length];
                let is_ignored = match *answers.lock().expect("a lock") {
                    _ if from.ip().to_string() == own => false,
                    Answers::Promptly => false,
                    Answers::Slowly => seen.insert(query.to_vec()),
                    Answers::Never => true,
                };
                if let Some(answer) = answer(query, &zone.lock().expect("the zone")).filter(|_| !is_ignored) {
                    // The machine may have lost that address.
                    let _ = socket.send_to(&answer, from);
                }
            }
        });
        dns
    }

    pub fn set(&self, label: &str, address: &str) {
        let address = address.parse().expect("an address");
        self.zone.lock().expect("the zone").insert(label.to_lowercase(), address);
    }

    pub fn answer(&self, answers: Answers) {
        *self.answers.lock().expect("a lock") = answers;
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
