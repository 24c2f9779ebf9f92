//! The identity of a server, as its certificate contains it.

use std::net::IpAddr;

use rustls::pki_types::{CertificateDer, ServerName};
use x509_parser::extensions::GeneralName;

/// The role of a server, as its certificate names it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// Replicates the data and serves clients.
    Server,
    /// Replicates the data, but serves no clients.
    Witness,
    /// A person who can read the named server's keys. Only HTTP ports accept this role.
    Administrator,
}

impl Role {
    fn word(self) -> &'static str {
        match self {
            Self::Server => "server",
            Self::Witness => "witness",
            Self::Administrator => "administrator",
        }
    }
}

/// The server that a certificate names. The authority sets all fields, and copies none from the
/// server's request except its public key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Subject {
    /// The cluster id: 32 hexadecimal digits.
    pub cluster: String,
    /// The server's role.
    pub role: Role,
    /// Its Raft node id.
    pub node_id: u64,
    /// Its stable name.
    pub name: String,
    /// The host names and IP addresses that the server advertises. Only programs that verify the
    /// host in the URL need them, such as `curl`.
    pub hosts: Vec<String>,
}

impl Subject {
    /// Returns the identity as the URI that the certificate contains:
    /// `quorate://CLUSTER/ROLE/NODE_ID/NAME`.
    pub(crate) fn uri(&self) -> String {
        let Self { cluster, role, node_id, name, .. } = self;
        format!("quorate://{cluster}/{}/{node_id}/{name}", role.word())
    }

    /// Parses the URI; returns `None` for any other text.
    pub(crate) fn parse(uri: &str) -> Option<Self> {
        let mut parts = uri.strip_prefix("quorate://")?.split('/');
        let [cluster, role, node_id, name] = [parts.next()?, parts.next()?, parts.next()?, parts.next()?];
        let role = [Role::Server, Role::Witness, Role::Administrator]
            .into_iter()
            .find(|known| known.word() == role)?;
        let (cluster, name) = (cluster.to_owned(), name.to_owned());
        let subject = Self { cluster, role, node_id: node_id.parse().ok()?, name, hosts: Vec::new() };
        // This excludes other notations of the same identity, such as `+1` or further parts.
        (subject.uri() == uri && is_cluster_id(&subject.cluster) && !subject.name.is_empty())
            .then_some(subject)
    }
}

/// Returns the DNS name that all certificates of a cluster contain, and that its clients verify. `cluster`
/// is the id in the authority's name. All clusters with one secret share it.
pub fn cluster_name(cluster: &str) -> String {
    format!("{cluster}.quorate.internal")
}

/// Whether `host` is a [`cluster_name`].
pub(crate) fn is_cluster_name(host: &str) -> bool {
    host.strip_suffix(".quorate.internal").is_some_and(is_cluster_id)
}

/// Returns the id in a certificate's [`cluster_name`].
pub(crate) fn cluster_of(certificate: &CertificateDer<'_>) -> Option<String> {
    let names = alternative_names(certificate)?;
    let clusters = names.iter().filter_map(|name| match name {
        Name::Host(host) => host.strip_suffix(".quorate.internal"),
        Name::Uri(_) => None,
    });
    clusters.filter(|cluster| is_cluster_id(cluster)).map(str::to_owned).next()
}

/// Reads the subject of a peer's verified certificate, the first of `certificates`. Returns `None`
/// if it does not name a server.
pub fn subject_of(certificates: &[CertificateDer<'_>]) -> Option<Subject> {
    let names = alternative_names(certificates.first()?)?;
    let mut subjects = names.iter().filter_map(|name| match name {
        Name::Uri(uri) => Subject::parse(uri),
        Name::Host(_) => None,
    });
    let subject = subjects.next()?;
    if subjects.next().is_some() {
        return None;
    }
    let hosts = names.into_iter().filter_map(|name| match name {
        Name::Host(host) if !is_cluster_name(&host) => Some(host),
        _ => None,
    });
    Some(Subject { hosts: hosts.collect(), ..subject })
}

enum Name {
    Host(String),
    Uri(String),
}

fn alternative_names(certificate: &CertificateDer<'_>) -> Option<Vec<Name>> {
    let (rest, parsed) = x509_parser::parse_x509_certificate(certificate).ok()?;
    let names = parsed.subject_alternative_name().ok()??;
    let names = names.value.general_names.iter().filter_map(|name| match name {
        GeneralName::DNSName(host) => Some(Name::Host((*host).to_owned())),
        GeneralName::URI(uri) => Some(Name::Uri((*uri).to_owned())),
        GeneralName::IPAddress(bytes) => ip(bytes).map(|ip| Name::Host(ip.to_string())),
        _ => None,
    });
    rest.is_empty().then(|| names.collect())
}

/// Returns the begin and the end of a certificate's validity, in seconds since the Unix epoch.
pub(crate) fn validity(certificate: &CertificateDer<'_>) -> Option<(u64, u64)> {
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).ok()?;
    let validity = parsed.validity();
    let [begin, end] = [&validity.not_before, &validity.not_after].map(|at| at.timestamp().try_into().ok());
    begin.zip(end)
}

/// Returns a host name or IP address as a certificate contains it; `None` if no certificate can name
/// it.
pub(crate) fn certified(host: &str) -> Option<String> {
    match ServerName::try_from(host.trim_matches(['[', ']'])).ok()? {
        ServerName::DnsName(name) => Some(name.as_ref().to_owned()),
        ServerName::IpAddress(ip) => Some(IpAddr::from(ip).to_string()),
        _ => None,
    }
}

fn ip(bytes: &[u8]) -> Option<IpAddr> {
    let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}

fn is_cluster_id(text: &str) -> bool {
    text.len() == 32 && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}
