//! Public items that moved to another crate, used as programs for earlier releases use them. This
//! file only has to compile. Its patterns have no `..`, so a new field or variant is an error too.
//!
//! `scripts/semver.sh` accepts that an item is reported as missing only if its full path is here.

#![expect(dead_code, reason = "the compiler does the checking")]

use std::ffi::OsString;
use std::fmt::Debug;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use quorate::detectors::DetectorError;
use quorate::detectors::gfd::GfdArgs;
use quorate::detectors::lfd::LfdArgs;
use quorate::manager::RmArgs;
use quorate::transcript::Transcript;
use quorate_control::detect::supervisor::Restart;
use quorate_server::ports::origin::Allowed;
use quorate_tls::KeyError;
use reqwest::Url;

fn runs(gfd: GfdArgs, lfd: LfdArgs, rm: RmArgs) -> Result<(), DetectorError> {
    fn sendable<T: Send>(future: T) -> T {
        future
    }
    quorate::detectors::run(sendable(quorate::detectors::gfd::run(gfd)))?;
    quorate::detectors::run(sendable(quorate::detectors::lfd::run(lfd)))?;
    quorate::detectors::run(quorate::manager::run(rm))
}

fn traits(all: (GfdArgs, LfdArgs, RmArgs, Transcript)) -> impl Debug + Clone + Send + Sync + Unpin {
    all
}

fn gfd(args: GfdArgs) {
    let GfdArgs { listen, heartbeat, timeout, transcript, allowed, identity } = args;
    let _: (SocketAddr, Duration, Duration) = (listen, heartbeat, timeout);
    let _: (Transcript, Allowed, Option<PathBuf>) = (transcript, allowed, identity);
}

fn lfd(args: LfdArgs) {
    let LfdArgs {
        name,
        listen,
        url,
        gfd,
        heartbeat,
        timeout,
        restart,
        adopt_only,
        transcript,
        allowed,
        server,
        server_url,
        heartbeat_url,
        data,
        joins_secured,
        command,
    } = args;
    let _: (String, SocketAddr, Option<String>, Url) = (name, listen, url, gfd);
    let _: (Duration, Duration, Restart, bool) = (heartbeat, timeout, restart, adopt_only);
    let _: (Transcript, Allowed, String, String) = (transcript, allowed, server, server_url);
    let _: (Url, PathBuf, bool, Vec<OsString>) = (heartbeat_url, data, joins_secured, command);
}

fn manager(args: RmArgs) {
    let RmArgs { listen, gfd, mode, dry_run, transcript, allowed, identity } = args;
    let _: (SocketAddr, Url, Option<String>, bool) = (listen, gfd, mode, dry_run);
    let _: (Transcript, Allowed, Option<PathBuf>) = (transcript, allowed, identity);
}

fn error(error: DetectorError) {
    let _: &(dyn std::error::Error + Send + Sync) = &error;
    match error {
        DetectorError::Listen { address, error } => drop::<(SocketAddr, io::Error)>((address, error)),
        DetectorError::Mistaken { flag, what } => drop::<(&'static str, String)>((flag, what)),
        DetectorError::Claimed(dir) => drop::<String>(dir),
        DetectorError::Keys(dir, error) => drop::<(String, KeyError)>((dir, error)),
        DetectorError::System { what, error } => drop::<(&'static str, io::Error)>((what, error)),
    }
}

fn size(text: &str) -> Result<u64, String> {
    quorate::config::bytes(text)
}
