//! Parses and checks the addresses in flags.

use std::net::{IpAddr, SocketAddr};

use quorate_machine::number::{self, Whole as _};
use reqwest::Url;

use crate::config::ConfigError;

/// Parses an address to listen on.
pub(crate) fn socket(text: &str) -> Result<SocketAddr, String> {
    text.parse().map_err(|_| {
        format!("`{text}` is not an IP:PORT with a port from 0 to 65535; expected for example 127.0.0.1:8001")
    })
}

/// Checks a `HOST:PORT` to which others connect.
pub(crate) fn host_and_port(flag: &'static str, address: &str) -> Result<(), ConfigError> {
    let parts =
        address.rsplit_once(':').and_then(|(host, port)| Some((host, number::parse(port, &u16::ALL).ok()?)));
    let plain = |host: &str| {
        !host.is_empty() && !host.contains(['/', '@', ' ']) && (host.starts_with('[') || !host.contains(':'))
    };
    match parts {
        Some((host, port)) if plain(host) => usable(flag, address, host, port),
        _ => wrong(
            flag,
            format!(
                "`{address}` is not a HOST:PORT with a port from 1 to 65535; expected for example \
                 10.0.0.1:9001"
            ),
        ),
    }
}

/// Returns the URL of an HTTP server. Accepts `HOST:PORT` and `http://HOST:PORT`.
pub(crate) fn url_of(flag: &'static str, address: &str) -> Result<Url, ConfigError> {
    let address = address.strip_prefix("http://").unwrap_or(address).trim_end_matches('/');
    host_and_port(flag, address)?;
    Url::parse(&format!("http://{address}")).or_else(|_| {
        wrong(flag, format!("`{address}` is not a HOST:PORT; expected for example 10.0.0.1:8101"))
    })
}

/// Checks that others can connect to the host and port of `text`.
pub(crate) fn usable(flag: &'static str, text: &str, host: &str, port: u16) -> Result<(), ConfigError> {
    let ip = host.trim_matches(['[', ']']).parse::<IpAddr>();
    if ip.is_ok_and(|ip| ip.is_unspecified()) || port == 0 {
        return wrong(
            flag,
            format!("others cannot connect to `{text}`; give an address and a port that they can reach"),
        );
    }
    Ok(())
}

/// Whether a process may listen for other machines.
pub(crate) enum Exposure<'a> {
    /// The cluster is secured, or the operator accepts the risk.
    Allowed,
    /// It may not. The text says how to secure it.
    Refused(&'a str),
}

/// Checks an address to listen on. In a cluster that is not secured, anybody who can connect can do
/// everything.
pub(crate) fn check_exposed(
    flag: &'static str,
    address: SocketAddr,
    exposure: Exposure<'_>,
) -> Result<(), ConfigError> {
    match exposure {
        Exposure::Refused(remedy) if !address.ip().is_loopback() => wrong(
            flag,
            format!(
                "other machines can connect to {address}, but the cluster is not secured, so they could change \
                 everything. {remedy}. In a network that you trust, add --insecure"
            ),
        ),
        _ => Ok(()),
    }
}

/// Checks the address of a port that never has encryption or asks for a token. Everybody who can
/// connect uses the token of the process.
pub(crate) fn check_open(flag: &'static str, address: SocketAddr, insecure: bool) -> Result<(), ConfigError> {
    if insecure || address.ip().is_loopback() {
        return Ok(());
    }
    wrong(
        flag,
        format!(
            "other machines can connect to {address}, but this port has no encryption and asks for no token. \
             Use a loopback address, such as 127.0.0.1. In a network that you trust, add --insecure"
        ),
    )
}

pub(crate) fn wrong<T>(flag: &'static str, cause: String) -> Result<T, ConfigError> {
    Err(ConfigError::Value { origin: flag.to_owned(), cause })
}
