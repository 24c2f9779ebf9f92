//! The origins of the dashboard. Every member serves it, and the page continues with the other
//! members when its own server is down.

use std::cmp::Reverse;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::{Method, Request, header};
use parking_lot::Mutex;
use quorate_api::paths;
use tokio::time::Instant;

use super::{Host, Origin};

/// How long the origin of a former member stays accepted. The manager removes a dead server within
/// seconds, while its page is still open. But some day, another program may get its address.
const KEEP: Duration = Duration::from_hours(24);
/// Maximum number of origins. Those of the members that left first are forgotten.
const MAX_ORIGINS: usize = 64;

/// The origins of a cluster's members and recent members. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct MemberOrigins(Arc<Mutex<Vec<Known>>>);

#[derive(Debug)]
struct Known {
    origin: Origin,
    last: Instant,
}

impl PartialEq for MemberOrigins {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for MemberOrigins {}

impl MemberOrigins {
    /// Records the URLs that the members have at the time `now`. A URL with a path is ignored,
    /// because its server shares the origin with other programs.
    pub fn update(&self, urls: impl IntoIterator<Item = String>, now: Instant) {
        let mut seen = self.0.lock();
        for origin in urls.into_iter().filter_map(|url| Origin::parse(url.trim_end_matches('/'))) {
            seen.retain(|old| old.origin != origin);
            seen.push(Known { origin, last: now });
        }
        seen.retain(|old| now - old.last < KEEP);
        seen.sort_by_key(|old| Reverse(old.last));
        seen.truncate(MAX_ORIGINS);
    }

    /// Whether a page of this origin comes from a member.
    pub(super) fn contains(&self, page: &Origin) -> bool {
        self.0.lock().iter().any(|Known { origin, .. }| {
            let is_same_host =
                origin.host == page.host || is_localhost(&origin.host) && is_localhost(&page.host);
            is_same_host && origin.scheme == page.scheme && origin.port == page.port
        })
    }

    /// The origins as sources of a content security policy (CSP). A CSP cannot name an IPv6 address,
    /// or a host with `_`, so their sources permit the port on any host.
    pub fn csp_sources(&self) -> Vec<String> {
        let source = |Known { origin: Origin { scheme, host, port }, .. }: &Known| {
            let host = match host {
                Host::Ip(ip) if ip.is_ipv4() => ip.to_string(),
                Host::Name(name) if !name.contains('_') => name.clone(),
                Host::Ip(_) | Host::Name(_) => "*".to_owned(),
            };
            Some(format!("{scheme}://{host}:{}", (*port)?))
        };
        self.0.lock().iter().filter_map(source).collect()
    }
}

/// Whether the host is `localhost` or one of its addresses.
fn is_localhost(host: &Host) -> bool {
    match host {
        Host::Ip(ip) => *ip == Ipv4Addr::LOCALHOST || *ip == Ipv6Addr::LOCALHOST,
        Host::Name(name) => name == "localhost",
    }
}

/// Whether the user follows a link to the dashboard. The page with the link cannot read the response,
/// and the dashboard changes nothing by itself.
pub(super) fn is_link_to_dashboard(request: &Request<Body>) -> bool {
    let has = |name: &str, value: &str| request.headers().get(name).is_some_and(|sent| sent == value);
    request.method() == Method::GET
        && ["", paths::UI].contains(&request.uri().path().trim_end_matches('/'))
        && !request.headers().contains_key(header::ORIGIN)
        && has("sec-fetch-mode", "navigate")
        // A frame has another value.
        && has("sec-fetch-dest", "document")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn members(urls: &[&str], now: Instant) -> MemberOrigins {
        let members = MemberOrigins::default();
        members.update(urls.iter().map(ToString::to_string), now);
        members
    }

    fn accepts(members: &MemberOrigins, page: &str) -> bool {
        members.contains(&Origin::parse(page).unwrap())
    }

    #[test]
    fn a_page_must_have_the_scheme_the_host_and_the_port_of_a_member() {
        let urls =
            ["http://127.0.0.1:8001", "https://S2.example/", "http://10.0.0.3:8001", "http://proxy/s4"];
        let members = members(&urls, Instant::now());
        for page in
            ["http://127.0.0.1:8001", "http://localhost:8001", "http://[::1]:8001", "https://s2.example"]
        {
            assert!(accepts(&members, page), "{page}");
        }
        for page in [
            "https://127.0.0.1:8001",
            "http://127.0.0.2:8001",
            "http://localhost:8002",
            "http://app.localhost:8001",
            "https://localhost",
            "http://s2.example",
            "https://app.s2.example",
            "http://10.0.0.3",
            "http://proxy",
        ] {
            assert!(!accepts(&members, page), "{page}");
        }
    }

    #[test]
    fn a_former_member_is_forgotten_after_a_day_or_when_too_many_have_left() {
        let (start, second) = (Instant::now(), Duration::from_secs(1));
        let members = members(&["http://old", "http://s1"], start);
        members.update(["http://s1".to_owned()], start + KEEP - second);
        assert!(accepts(&members, "http://old"));
        members.update(["http://s2".to_owned()], start + KEEP);
        assert!(!accepts(&members, "http://old") && accepts(&members, "http://s1"));
        members.update((1..MAX_ORIGINS).map(|n| format!("http://new{n}")), start + KEEP + second);
        assert!(!accepts(&members, "http://s1") && accepts(&members, "http://s2"));
    }

    #[test]
    fn an_advertised_url_cannot_add_to_the_policy() {
        let urls = ["https://s1", "http://[fd00::2]:8001", "http://s_3:8003", "http://s4; script-src *"];
        let sources = members(&urls, Instant::now()).csp_sources();
        assert_eq!(sources, ["https://s1:443", "http://*:8001", "http://*:8003"]);
    }
}
