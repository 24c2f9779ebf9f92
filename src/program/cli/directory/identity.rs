//! The name, directory and addresses of a server: the flags that `quorate server` and `quorate
//! cluster init` share. All of them are checked before anything is written.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::Args;
use quorate_client::internals::parse_server;
use quorate_machine::secrets;
use quorate_storage::identity::valid_name;

use crate::cli::args::addresses::{self, host_and_port, usable, wrong};
use crate::config::{self, Config, ConfigError};
use crate::server::args::InitArgs;

// Headings in the help.
pub(crate) const IDENTITY: &str = "Identity";
pub(crate) const ADDRESSES: &str = "Addresses";

/// The flags for the name, the directory and the addresses of a server.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct IdentityFlags {
    /// Name of the server, such as S1: 1 to 64 letters, digits, '-', '_' or '.' (required)
    #[arg(long, help_heading = IDENTITY)]
    name: Option<String>,
    /// Directory for the server's data (required)
    #[arg(long, value_name = "DIR", help_heading = IDENTITY)]
    data: Option<PathBuf>,
    /// Address for clients, such as 127.0.0.1:8001 (required)
    #[arg(long, value_name = "IP:PORT", value_parser = addresses::socket, help_heading = ADDRESSES)]
    listen: Option<SocketAddr>,
    /// Address for the other servers, such as 127.0.0.1:9001 (required)
    #[arg(long, value_name = "IP:PORT", value_parser = addresses::socket, help_heading = ADDRESSES)]
    peer_listen: Option<SocketAddr>,
    /// URL at which clients reach this server. Required if it listens on 0.0.0.0 [default: http://
    /// and --listen]
    #[arg(long, value_name = "URL", help_heading = ADDRESSES)]
    advertise: Option<String>,
    /// Address at which the other servers reach this one. Required if it listens on 0.0.0.0
    /// [default: --peer-listen]
    #[arg(long, value_name = "HOST:PORT", help_heading = ADDRESSES)]
    peer_advertise: Option<String>,
    /// Accept connections from other machines even if the cluster is not secured: anyone who can reach
    /// the server can then read and change all data
    #[arg(long, help_heading = ADDRESSES)]
    insecure: bool,
}

impl IdentityFlags {
    /// Returns whether the server may listen for other machines without being secured.
    pub(crate) fn insecure(&self, config: &Config) -> Result<bool, ConfigError> {
        Ok(config.pick("insecure", self.insecure.then_some(true), config::truth)?.unwrap_or_default())
    }

    /// Completes the flags with the configuration. `written` is true for `cluster init`, which
    /// stores the addresses before a server uses them, so that port 0 is not possible.
    pub(crate) fn resolve(self, config: &Config, written: bool) -> Result<InitArgs, ConfigError> {
        let args = InitArgs {
            name: config.require("name", self.name, config::parsed)?,
            data: absolute(config.require("data", self.data, config::path)?),
            listen: config.require("listen", self.listen, addresses::socket)?,
            peer_listen: config.require("peer-listen", self.peer_listen, addresses::socket)?,
            advertise: config.pick("advertise", self.advertise, config::parsed)?,
            peer_advertise: config.pick("peer-advertise", self.peer_advertise, config::parsed)?,
            secured: false,
        };
        check(&args, written)?;
        Ok(args)
    }
}

/// Makes the path absolute, so that messages are clear to a reader who does not know the working
/// directory.
fn absolute(path: PathBuf) -> PathBuf {
    // Fails if there is no working directory.
    std::path::absolute(&path).unwrap_or(path)
}

/// Checks the name and the addresses. For `written`, see [`IdentityFlags::resolve`].
pub(crate) fn check(args: &InitArgs, written: bool) -> Result<(), ConfigError> {
    if written && let Err(cause) = secrets::refuse("the server's name", &args.name) {
        return wrong("--name", cause);
    }
    if !valid_name(&args.name) {
        return wrong(
            "--name",
            format!("{:?} is not a server's name: use 1 to 64 letters, digits, '-', '_' or '.'", args.name),
        );
    }
    let (clients, peers) = (args.listen, args.peer_listen);
    let overlap = clients.ip() == peers.ip() || clients.ip().is_unspecified() || peers.ip().is_unspecified();
    if clients.port() != 0 && clients.port() == peers.port() && overlap {
        return wrong(
            "--peer-listen",
            format!("{peers} has the same port as --listen {clients}; choose another port"),
        );
    }
    match &args.advertise {
        Some(url) => {
            let parsed = parse_server(url).or_else(|cause| wrong("--advertise", cause))?;
            let host = parsed.host_str().unwrap_or_default();
            usable("--advertise", url, host, parsed.port_or_known_default().unwrap_or(0))?;
        }
        None => check_advertised("--listen", clients, "--advertise URL", written)?,
    }
    match &args.peer_advertise {
        Some(address) => host_and_port("--peer-advertise", address),
        None => check_advertised("--peer-listen", peers, "--peer-advertise HOST:PORT", written),
    }
}

/// Checks a listen address that the server also advertises. `instead` is the flag that advertises
/// another one.
fn check_advertised(
    flag: &'static str,
    address: SocketAddr,
    instead: &str,
    written: bool,
) -> Result<(), ConfigError> {
    if address.ip().is_unspecified() {
        return wrong(
            flag,
            format!(
                "{address} means all addresses of this machine, so others cannot connect to it; add \
                 {instead} with an address that they can reach"
            ),
        );
    }
    if written && address.port() == 0 {
        return wrong(
            flag,
            format!("{address}: `cluster init` stores the address, so choose a port other than 0"),
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn args(listen: &str, peer_listen: &str) -> InitArgs {
        InitArgs {
            name: "S1".to_owned(),
            data: "d".into(),
            listen: addresses::socket(listen).unwrap(),
            peer_listen: addresses::socket(peer_listen).unwrap(),
            advertise: None,
            peer_advertise: None,
            secured: false,
        }
    }

    #[track_caller]
    fn refused(args: &InitArgs, written: bool, text: &str) {
        let error = check(args, written).unwrap_err().to_string();
        assert!(error.contains(text), "no {text:?} in {error}");
    }

    #[test]
    fn rejects_addresses_that_others_cannot_use() {
        let good = args("127.0.0.1:8001", "127.0.0.1:9001");
        check(&good, true).unwrap();
        check(&args("[::1]:8001", "[::1]:9001"), true).unwrap();
        check(&args("127.0.0.1:0", "127.0.0.1:0"), false).unwrap();
        check(&args("10.0.0.1:8001", "10.0.0.2:8001"), true).unwrap();
        refused(&args("127.0.0.1:0", "127.0.0.1:9001"), true, "--listen");
        refused(&args("127.0.0.1:8001", "127.0.0.1:0"), true, "--peer-listen");
        refused(&args("127.0.0.1:8001", "127.0.0.1:8001"), false, "choose another port");
        refused(&args("0.0.0.0:8001", "127.0.0.1:8001"), false, "choose another port");
        let mut open = args("0.0.0.0:8001", "[::]:9001");
        refused(&open, false, "--advertise");
        open.advertise = Some("http://host:8001".to_owned());
        refused(&open, false, "--peer-advertise");
        open.peer_advertise = Some("[fe80::1]:9001".to_owned());
        check(&open, true).unwrap();
        for bad in ["ftp://h:1", "http://0.0.0.0:8001", "http://h:0", "http://", "not a url"] {
            refused(&InitArgs { advertise: Some(bad.to_owned()), ..good.clone() }, false, "--advertise");
        }
        for bad in ["h", "h:", ":1", "h:0", "h:65536", "0.0.0.0:1", "[::]:1", "http://h:1", "::1:1", ""] {
            refused(
                &InitArgs { peer_advertise: Some(bad.to_owned()), ..good.clone() },
                false,
                "--peer-advertise",
            );
        }
        for bad in ["8001", "localhost:8001", "127.0.0.1", "127.0.0.1:65536"] {
            assert!(addresses::socket(bad).unwrap_err().contains("127.0.0.1:8001"), "{bad}");
        }
    }

    #[test]
    fn rejects_invalid_names() {
        let named = |name: &str| InitArgs { name: name.to_owned(), ..args("127.0.0.1:1", "127.0.0.1:2") };
        check(&named("S-1_a.b"), true).unwrap();
        refused(&named(&format!("q1.{}", "x".repeat(43))), true, "secret of a token");
        for bad in ["", "no/name", "a b", "\u{1b}[2J", &"x".repeat(65)] {
            refused(&named(bad), false, "not a server's name");
        }
    }
}
