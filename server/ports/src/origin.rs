//! Protects every HTTP port against requests that foreign web pages cause. This is the first check
//! of each request.
//!
//! Any web page can make a browser send requests to any address that the browser can reach. The
//! browser names the page's origin in `Origin` and `Sec-Fetch-Site`, which pages cannot set. So a
//! request from another origin is refused, unless `--allow-origin` names that origin. A server
//! also accepts the dashboard of another member.
//!
//! A page can also make its own host name resolve to one of our addresses ("DNS rebinding"). The
//! browser then sees the same origin. So `Host` must be an IP address, `localhost`, an advertised
//! name, or a name from `--allow-host`. An attacker controls none of these names.
//!
//! Programs such as `curl` send neither `Origin` nor `Sec-Fetch-Site`, and are not affected.

mod members;

use std::net::{IpAddr, Ipv6Addr};

use axum::body::Body;
use axum::http::header::{self, HeaderName, HeaderValue};
use axum::http::{HeaderMap, Method, Request, StatusCode, Version};
use axum::response::{IntoResponse as _, Response};
use quorate_api::problem::code;
use quorate_text::shell;

pub use self::members::MemberOrigins;
use crate::problem::ErrorResponse;

const SEC_FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");
/// The headers besides `Host` for which a request can be refused, or its response shared.
static CHECKED: [HeaderName; 3] = [header::ORIGIN, SEC_FETCH_SITE, header::CONTENT_ENCODING];
const PRIVATE_NETWORK: HeaderName = HeaderName::from_static("access-control-request-private-network");
const ALLOW_PRIVATE_NETWORK: HeaderName = HeaderName::from_static("access-control-allow-private-network");
/// All methods that our ports use.
const METHODS: HeaderValue = HeaderValue::from_static("GET, POST, DELETE");
/// The request headers that a page may send if its preflight lists none.
const DEFAULT_HEADERS: HeaderValue = HeaderValue::from_static("content-type");
/// The response headers that a page may read.
const EXPOSED: HeaderValue = HeaderValue::from_static(
    "quorate-cluster, quorate-copies, retry-after, preference-applied, idempotent-replayed",
);
/// For how many seconds a browser may cache the answer to a preflight.
const MAX_AGE: HeaderValue = HeaderValue::from_static("600");
/// The longest name in the DNS.
const MAX_HOST: usize = 253;

/// The origins and host names that this process accepts.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Allowed {
    origins: Vec<Origin>,
    hosts: Vec<Host>,
    /// Set if the port serves the dashboard. Only requests from other origins look at it.
    members: Option<MemberOrigins>,
    /// Whether the port uses TLS, so that the URLs of its own pages begin with `https://`.
    over_tls: bool,
}

/// The origin of a web page, such as `http://app.example:8080`.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Origin {
    scheme: String,
    host: Host,
    /// `None` if the URL has no port and the scheme has no default port.
    port: Option<u16>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Host {
    Ip(IpAddr),
    /// In lower case, without a trailing dot.
    Name(String),
}

/// `HOST` or `HOST:PORT`, as in a `Host` header.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Authority<'a> {
    host: HostText<'a>,
    port: Option<u16>,
}

/// A host as the client sent it. It borrows, so that the check of a request allocates nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum HostText<'a> {
    Ip(IpAddr),
    Name(&'a str),
}

impl PartialEq<Host> for HostText<'_> {
    fn eq(&self, other: &Host) -> bool {
        match (self, other) {
            (Self::Ip(ip), Host::Ip(other)) => ip == other,
            (Self::Name(name), Host::Name(other)) => name.eq_ignore_ascii_case(other),
            _ => false,
        }
    }
}

impl From<HostText<'_>> for Host {
    fn from(host: HostText<'_>) -> Self {
        match host {
            HostText::Ip(ip) => Self::Ip(ip),
            HostText::Name(name) => Self::Name(name.to_ascii_lowercase()),
        }
    }
}

impl<'a> Authority<'a> {
    /// Returns `None` if `text` is not an authority or contains a user name.
    fn parse(text: &'a str) -> Option<Self> {
        let (host, port) = match text.strip_prefix('[') {
            Some(rest) => {
                let (ip, port) = rest.split_once(']')?;
                // An IPv6 zone has a meaning only on the client's machine.
                let ip = ip.split_once('%').map_or(ip, |(ip, _)| ip);
                (HostText::Ip(ip.parse::<Ipv6Addr>().ok()?.into()), port)
            }
            None => {
                let (host, port) = text.split_at(text.find(':').unwrap_or(text.len()));
                (Self::host(host)?, port)
            }
        };
        let port = match port.strip_prefix(':') {
            None if port.is_empty() => None,
            None => return None,
            Some("") => None,
            Some(digits) if digits.bytes().all(|byte| byte.is_ascii_digit()) => Some(digits.parse().ok()?),
            Some(_) => return None,
        };
        Some(Self { host, port })
    }

    fn host(text: &'a str) -> Option<HostText<'a>> {
        if let Ok(ip) = text.parse::<IpAddr>() {
            return Some(HostText::Ip(ip));
        }
        let name = text.strip_suffix('.').unwrap_or(text);
        let plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.');
        (!name.is_empty() && name.len() <= MAX_HOST && name.bytes().all(plain))
            .then_some(HostText::Name(name))
    }
}

impl Origin {
    /// Returns `None` for an origin without a host, such as `null`.
    fn parse(text: &str) -> Option<Self> {
        let (scheme, authority) = text.split_once("://")?;
        let letters = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'+' | b'-' | b'.');
        if scheme.is_empty() || !scheme.bytes().all(letters) {
            return None;
        }
        let scheme = scheme.to_ascii_lowercase();
        let Authority { host, port } = Authority::parse(authority)?;
        let port = port.or(match &*scheme {
            "http" => Some(80),
            "https" => Some(443),
            _ => None,
        });
        Some(Self { scheme, host: host.into(), port })
    }

    /// Whether this is the origin of the port that the request was sent to.
    fn is(&self, sent_to: &Authority<'_>, over_tls: bool) -> bool {
        let (scheme, port) = if over_tls { ("https", 443) } else { ("http", 80) };
        self.scheme == scheme && sent_to.host == self.host && self.port == sent_to.port.or(Some(port))
    }
}

impl Allowed {
    /// Parses the values of `--allow-origin` and `--allow-host`.
    ///
    /// # Errors
    /// If a value is malformed: the flag's name and a message.
    pub fn parse(origins: &[String], hosts: &[String]) -> Result<Self, (&'static str, String)> {
        let origin = |text: &String| {
            Origin::parse(text.strip_suffix('/').unwrap_or(text)).ok_or_else(|| {
                let text = format!(
                    "`{text}` is not an origin. Use SCHEME://HOST or SCHEME://HOST:PORT, for example \
                     http://app.example:3000. Wildcards are not supported; neither is `null`, which every \
                     sandboxed page sends"
                );
                ("--allow-origin", text)
            })
        };
        let host = |text: &String| match Authority::parse(text) {
            Some(Authority { host, port: None }) if !text.ends_with(':') => Ok(host.into()),
            _ => {
                let text = format!(
                    "`{text}` is not a host name. Use the name without scheme and port, for example \
                     quorate.example. Wildcards are not supported"
                );
                Err(("--allow-host", text))
            }
        };
        Ok(Self {
            origins: origins.iter().map(origin).collect::<Result<_, _>>()?,
            hosts: hosts.iter().map(host).collect::<Result<_, _>>()?,
            members: None,
            over_tls: false,
        })
    }

    /// Also accepts the host names in the addresses that this process advertises:
    /// `http://HOST:PORT`, `https://HOST:PORT` or `HOST:PORT`.
    #[must_use]
    pub fn with_advertised<'a>(mut self, addresses: impl IntoIterator<Item = &'a str>) -> Self {
        for address in addresses {
            let address = address.split_once("://").map_or(address, |(_, address)| address);
            let address = address.trim_end_matches('/');
            // Malformed addresses were rejected at the start of the process.
            self.hosts.extend(Authority::parse(address).map(|address| Host::from(address.host)));
        }
        self
    }

    /// Also accepts requests from the dashboards of `members`, and links to this port's dashboard.
    #[must_use]
    pub fn with_dashboard(self, members: MemberOrigins) -> Self {
        Self { members: Some(members), ..self }
    }

    /// The accepted host names and addresses, apart from those that are always accepted.
    pub fn hosts(&self) -> Vec<String> {
        let text = |host: &Host| match host {
            Host::Ip(ip) => ip.to_string(),
            Host::Name(name) => name.clone(),
        };
        self.hosts.iter().map(text).collect()
    }

    /// The same for a port with TLS.
    #[must_use]
    pub fn over_tls(self) -> Self {
        Self { over_tls: true, ..self }
    }

    fn knows(&self, host: HostText<'_>) -> bool {
        match host {
            HostText::Ip(_) => true,
            HostText::Name(name) => {
                name.eq_ignore_ascii_case("localhost") || self.hosts.iter().any(|known| host == *known)
            }
        }
    }

    fn trusts(&self, page: &Origin) -> bool {
        self.origins.contains(page) || self.members.as_ref().is_some_and(|members| members.contains(page))
    }

    /// Decides by the head of a request whether to execute it.
    pub fn check(&self, request: &Request<Body>) -> OriginDecision {
        let headers = request.headers();
        let sent_to = match self.check_host(request) {
            Ok(sent_to) => sent_to,
            Err(problem) => {
                // The client may have a stale address. For a new connection, it looks the name up again.
                let close = (request.version() < Version::HTTP_2).then_some([(header::CONNECTION, "close")]);
                return OriginDecision::Answered((close, problem).into_response());
            }
        };
        // One pass over the names costs less than the look-ups below.
        if !headers.keys().any(|name| CHECKED.contains(name)) {
            return OriginDecision::Accepted;
        }
        let origin = match self.check_origin(headers, sent_to.as_ref()) {
            Ok(origin) => origin,
            Err(_) if self.members.is_some() && members::is_link_to_dashboard(request) => None,
            Err(problem) => return OriginDecision::refused(problem),
        };
        if let Some(refused) = check_encoding(headers) {
            let mut refused = refused;
            if let Some(origin) = origin {
                share(&mut refused, origin);
            }
            return OriginDecision::Answered(refused);
        }
        match origin {
            None => OriginDecision::Accepted,
            Some(origin) if is_preflight(request) => OriginDecision::Answered(preflight(headers, origin)),
            Some(origin) => OriginDecision::AcceptedFrom(origin),
        }
    }

    /// Returns the address that the client sent the request to, or `None` for an HTTP/1.0 request
    /// without `Host`.
    fn check_host<'a>(&self, request: &'a Request<Body>) -> Result<Option<Authority<'a>>, ErrorResponse> {
        let mut hosts = request.headers().get_all(header::HOST).iter();
        let host = match (hosts.next(), hosts.next()) {
            (Some(host), None) => {
                let parsed = host.to_str().ok().and_then(Authority::parse);
                Some(parsed.ok_or_else(|| {
                    let text = format!(
                        "the header Host is {host:?}, which is not HOST or HOST:PORT; send the host from \
                         this server's address"
                    );
                    ErrorResponse::bad_request(text)
                })?)
            }
            (None, _) if request.version() < Version::HTTP_11 => None,
            // HTTP/2 has `:authority` instead, which is part of the URI.
            (None, _) if request.version() == Version::HTTP_2 && request.uri().authority().is_some() => None,
            (None, _) => {
                let text = "the header Host is missing, which HTTP/1.1 requires; send the host from this \
                            server's address";
                return Err(ErrorResponse::bad_request(text));
            }
            (Some(_), Some(_)) => {
                let text = "the request has more than one Host header; send it once";
                return Err(ErrorResponse::bad_request(text));
            }
        };
        // In `GET http://HOST/…`, the host in the request line takes precedence (RFC 9112, 3.2.2).
        let sent_to = match request.uri().authority() {
            None => host.clone(),
            Some(authority) => Some(Authority::parse(authority.as_str()).ok_or_else(|| {
                ErrorResponse::bad_request(format!(
                    "the request line contains {authority:?}, which is not HOST or HOST:PORT; send only the \
                     path"
                ))
            })?),
        };
        for named in [&host, &sent_to].into_iter().flatten() {
            if !self.knows(named.host) {
                let HostText::Name(name) = named.host else { continue };
                let text = format!(
                    "this process accepts no requests for the host name {name:?}, because a web page could \
                     misuse it (DNS rebinding). Use the IP address or an advertised name, or start this \
                     process with {}",
                    shell::flag("--allow-host", name)
                );
                return Err(ErrorResponse::new(421, code::WRONG_HOST, text));
            }
        }
        Ok(sent_to)
    }

    /// Returns the origin of the web page that sent the request, or `None` if no page of another
    /// origin sent it.
    fn check_origin(
        &self,
        headers: &HeaderMap,
        sent_to: Option<&Authority<'_>>,
    ) -> Result<Option<HeaderValue>, ErrorResponse> {
        let mut page = None;
        for value in headers.get_all(header::ORIGIN) {
            let origin = value.to_str().ok().and_then(Origin::parse);
            let own = origin
                .as_ref()
                .zip(sent_to)
                .is_some_and(|(origin, sent_to)| origin.is(sent_to, self.over_tls));
            if own {
                continue;
            }
            if !origin.is_some_and(|origin| self.trusts(&origin)) {
                return Err(foreign(
                    &format!("from a web page of the origin {value:?}"),
                    value.to_str().ok(),
                ));
            }
            page = Some(value.clone());
        }
        let mut sites = headers.get_all(SEC_FETCH_SITE).iter();
        // If the page's origin is trusted, its site does not matter.
        if page.is_none()
            && let Some(site) = sites.find(|site| !matches!(site.as_bytes(), b"none" | b"same-origin"))
        {
            return Err(foreign(&format!("caused by another web page (Sec-Fetch-Site: {site:?})"), None));
        }
        Ok(page)
    }
}

/// The decision about a request.
pub enum OriginDecision {
    /// Execute it.
    Accepted,
    /// Execute it, and let the page of this origin read the answer.
    AcceptedFrom(HeaderValue),
    /// Do not execute it; send this answer.
    Answered(Response),
}

impl OriginDecision {
    fn refused(problem: ErrorResponse) -> Self {
        Self::Answered(problem.into_response())
    }
}

fn foreign(what: &str, origin: Option<&str>) -> ErrorResponse {
    let origin = origin.filter(|origin| Origin::parse(origin).is_some()).unwrap_or("ORIGIN");
    let text = format!(
        "the request is {what}, but this port accepts no requests from pages of other origins. If you trust \
         the page, start this process with {}",
        shell::flag("--allow-origin", origin)
    );
    ErrorResponse::new(403, code::FOREIGN_ORIGIN, text)
}

/// Refuses an encoded body.
fn check_encoding(headers: &HeaderMap) -> Option<Response> {
    let plain = |value: &HeaderValue| {
        value.as_bytes().is_empty() || value.as_bytes().eq_ignore_ascii_case(b"identity")
    };
    let encoding = headers.get_all(header::CONTENT_ENCODING).iter().find(|value| !plain(value))?;
    let text = format!(
        "the body has the Content-Encoding {encoding:?}, but this port accepts only plain bodies; send it \
         without an encoding"
    );
    let mut response = ErrorResponse::new(415, code::BAD_REQUEST, text).into_response();
    response.headers_mut().insert(header::ACCEPT_ENCODING, HeaderValue::from_static("identity"));
    Some(response)
}

fn is_preflight(request: &Request<Body>) -> bool {
    request.method() == Method::OPTIONS
        && request.headers().contains_key(header::ACCESS_CONTROL_REQUEST_METHOD)
}

/// Answers a preflight: a browser sends one before any request that an HTML form could not send.
fn preflight(asked: &HeaderMap, origin: HeaderValue) -> Response {
    let mut response = StatusCode::NO_CONTENT.into_response();
    share(&mut response, origin);
    let headers = response.headers_mut();
    // The origin is trusted, so it may send any header. The handlers check the ones that they use.
    let wanted = asked.get(header::ACCESS_CONTROL_REQUEST_HEADERS).cloned().unwrap_or(DEFAULT_HEADERS);
    headers.insert(header::ACCESS_CONTROL_ALLOW_HEADERS, wanted);
    headers.insert(header::ACCESS_CONTROL_ALLOW_METHODS, METHODS);
    headers.insert(header::ACCESS_CONTROL_MAX_AGE, MAX_AGE);
    if asked.contains_key(PRIVATE_NETWORK) {
        headers.insert(ALLOW_PRIVATE_NETWORK, HeaderValue::from_static("true"));
    }
    response
}

/// Lets pages of this origin read the response.
pub fn share(response: &mut Response, origin: HeaderValue) {
    let headers = response.headers_mut();
    headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    headers.insert(header::ACCESS_CONTROL_EXPOSE_HEADERS, EXPOSED);
    headers.append(header::VARY, HeaderValue::from_static("origin"));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn allowed(origins: &[&str], hosts: &[&str]) -> Result<Allowed, (&'static str, String)> {
        let texts = |texts: &[&str]| texts.iter().map(ToString::to_string).collect::<Vec<_>>();
        Allowed::parse(&texts(origins), &texts(hosts))
    }

    /// Returns the status of the answer to a request with these headers: 0 if it is accepted, 1 if
    /// it is accepted and a page may read the answer.
    fn check(allowed: &Allowed, version: Version, target: &str, headers: &[(&str, &str)]) -> u16 {
        let mut request = Request::builder().version(version).uri(target);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        match allowed.check(&request.body(Body::empty()).unwrap()) {
            OriginDecision::Accepted => 0,
            OriginDecision::AcceptedFrom(_) => 1,
            OriginDecision::Answered(response) => response.status().as_u16(),
        }
    }

    fn status(allowed: &Allowed, headers: &[(&str, &str)]) -> u16 {
        check(allowed, Version::HTTP_11, "/", headers)
    }

    #[test]
    fn hosts_are_addresses_and_known_names() {
        let known = allowed(&[], &["Quorate.Example", "[::7]"])
            .unwrap()
            .with_advertised(["http://s1:8001", "s1-peer:9001"]);
        let host = |host: &str| status(&known, &[("host", host)]);
        for good in [
            "127.0.0.1",
            "127.0.0.1:8001",
            "10.1.2.3:1",
            "[::1]:8001",
            "[::1]",
            "[fe80::1%eth0]:1",
            "localhost",
            "LocalHost:8001",
            "localhost.",
            "quorate.example:80",
            "QUORATE.EXAMPLE.",
            "s1",
            "S1:9",
            "s1-peer",
            "127.0.0.1:",
        ] {
            assert_eq!(host(good), 0, "{good}");
        }
        for wrong in [
            "evil.example",
            "evil.example:8001",
            "localhost.evil.example",
            "s1.evil.example",
            "127.0.0.1.evil.example",
            "x",
            "2130706433",
            "0x7f.1",
            "127.1",
            "notlocalhost",
            "quorate.example.evil",
        ] {
            assert_eq!(host(wrong), 421, "{wrong}");
        }
        for bad in [
            "",
            ":8001",
            "a b",
            "evil.example/127.0.0.1",
            "user@127.0.0.1",
            "127.0.0.1:x",
            "127.0.0.1:99999",
            "[::1",
            "[::1]x",
            "::1",
            "localhost:80:80",
            "127.0.0.1, evil.example",
            "[localhost]",
            "127.0.0.1:+1",
            "..",
            &"x".repeat(300),
        ] {
            assert!(matches!(host(bad), 400 | 421), "{bad}");
        }
        assert_eq!(host(""), 400);
        assert_eq!(host("user@127.0.0.1"), 400);
        assert_eq!(status(&known, &[]), 400, "HTTP/1.1 requires a host");
        assert_eq!(check(&known, Version::HTTP_10, "/", &[]), 0);
        assert_eq!(check(&known, Version::HTTP_10, "/", &[("host", "evil.example")]), 421);
        assert_eq!(status(&known, &[("host", "s1"), ("host", "s1")]), 400, "twice");
        let absolute = |target: &str, host: &str| check(&known, Version::HTTP_11, target, &[("host", host)]);
        assert_eq!(absolute("http://s1:8001/v1/status", "s1:8001"), 0);
        assert_eq!(absolute("http://evil.example/v1/status", "s1:8001"), 421);
        assert_eq!(absolute("http://s1:8001/v1/status", "evil.example"), 421);
        assert_eq!(absolute("http://user@s1:8001/", "s1:8001"), 400);
    }

    #[test]
    fn pages_of_other_origins_are_refused_unless_they_are_named() {
        let named = allowed(
            &["http://App.Example:80/", "https://app.example", "chrome-extension://abc"],
            &["q.example"],
        )
        .unwrap();
        let origin = |origin: &str| status(&named, &[("host", "127.0.0.1:8001"), ("origin", origin)]);
        for own in ["http://127.0.0.1:8001", "HTTP://127.0.0.1:8001"] {
            assert_eq!(origin(own), 0, "{own}");
        }
        for good in [
            "http://app.example",
            "http://app.example:80",
            "https://app.example",
            "https://app.example:443",
            "chrome-extension://abc",
        ] {
            assert_eq!(origin(good), 1, "{good}");
        }
        for foreign in [
            "http://evil.example",
            "null",
            "",
            "http://127.0.0.1",
            "http://127.0.0.1:8002",
            "https://127.0.0.1:8001",
            "http://localhost:8001",
            "http://app.example:81",
            "http://app.example.evil",
            "http://evil.app.example",
            "https://app.example:80",
            "app.example",
            "*",
            "http://127.0.0.1:8001/",
            "http://127.0.0.1:8001 http://evil.example",
            "http://user@127.0.0.1:8001",
            "file://",
            "chrome-extension://abd",
        ] {
            assert_eq!(origin(foreign), 403, "{foreign}");
        }
        let with = |pairs: &[(&str, &str)]| status(&named, &[&[("host", "q.example")], pairs].concat());
        assert_eq!(with(&[("origin", "http://q.example")]), 0, "port 80 is the default");
        assert_eq!(with(&[("origin", "http://q.example:80")]), 0);
        assert_eq!(with(&[("origin", "http://q.example"), ("origin", "http://evil.example")]), 403);
        for (site, status) in [
            ("none", 0),
            ("same-origin", 0),
            ("same-site", 403),
            ("cross-site", 403),
            ("", 403),
            ("NONE", 403),
            ("same-origin, cross-site", 403),
        ] {
            assert_eq!(with(&[("sec-fetch-site", site)]), status, "{site}");
        }
        assert_eq!(with(&[("sec-fetch-site", "none"), ("sec-fetch-site", "cross-site")]), 403);
        assert_eq!(with(&[("sec-fetch-site", "cross-site"), ("origin", "http://app.example")]), 1);
        assert_eq!(with(&[("sec-fetch-site", "cross-site"), ("origin", "http://q.example")]), 403);
        assert_eq!(with(&[("sec-fetch-site", "same-origin"), ("origin", "http://evil.example")]), 403);
        assert_eq!(with(&[("sec-fetch-site", "none"), ("origin", "http://evil.example")]), 403);
        let secured = Allowed::default().over_tls();
        let over_tls = |host: &str, origin: &str| status(&secured, &[("host", host), ("origin", origin)]);
        assert_eq!(over_tls("127.0.0.1:8001", "https://127.0.0.1:8001"), 0);
        assert_eq!(over_tls("127.0.0.1", "https://127.0.0.1"), 0, "port 443 is the default");
        assert_eq!(over_tls("127.0.0.1:8001", "http://127.0.0.1:8001"), 403);
        // Without `Host`, no origin counts as the server's own.
        assert_eq!(check(&named, Version::HTTP_10, "/", &[("origin", "http://127.0.0.1")]), 403);
    }

    #[test]
    fn wildcards_and_malformed_values_are_rejected() {
        for bad in [
            "*",
            "null",
            "app.example",
            "http://",
            "http://a/b",
            "http://*.example",
            "http://a:x",
            "",
            "http://u@a",
        ] {
            assert_eq!(allowed(&[bad], &[]).unwrap_err().0, "--allow-origin", "{bad}");
        }
        for bad in ["*", "a:80", "http://a", "a/b", "", "a:", "*.example"] {
            assert_eq!(allowed(&[], &[bad]).unwrap_err().0, "--allow-host", "{bad}");
        }
    }

    #[test]
    fn encoded_bodies_are_refused() {
        let with = |encoding: &str| {
            status(&Allowed::default(), &[("host", "localhost"), ("content-encoding", encoding)])
        };
        assert_eq!([with("identity"), with("Identity"), with("")], [0, 0, 0]);
        for encoding in ["gzip", "br", "identity, gzip", "x"] {
            assert_eq!(with(encoding), 415, "{encoding}");
        }
    }

    #[test]
    fn a_preflight_of_a_named_origin_is_answered() {
        let named = allowed(&["http://app.example"], &[]).unwrap();
        let ask = |origin: &str| {
            let request =
                Request::builder().method("OPTIONS").uri("/v1/counter/add").header("host", "127.0.0.1");
            let request = request.header("origin", origin).header("access-control-request-method", "POST");
            let request = request.header("access-control-request-headers", "content-type,quorate-session");
            match named.check(&request.body(Body::empty()).unwrap()) {
                OriginDecision::Answered(response) => response,
                _ => panic!("a preflight must be answered here"),
            }
        };
        let response = ask("http://app.example");
        assert_eq!(response.status(), 204);
        let header = |name: &str| response.headers()[name].to_str().unwrap();
        assert_eq!(header("access-control-allow-origin"), "http://app.example");
        assert_eq!(header("access-control-allow-headers"), "content-type,quorate-session");
        assert!(header("access-control-allow-methods").contains("POST"));
        assert_eq!(header("vary"), "origin");
        let response = ask("http://evil.example");
        assert_eq!(response.status(), 403);
        assert!(!response.headers().contains_key("access-control-allow-origin"));
    }
}
