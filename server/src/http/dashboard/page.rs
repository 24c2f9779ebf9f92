//! Serves the files of the dashboard. `server/dashboard/` in the repository builds them into `server/ui/`.
//!
//! They contain no data but the members' addresses, so they need no token.

use std::sync::LazyLock;

use axum::body::Body;
use axum::http::header::{self, HeaderName};
use axum::http::{Method, Request, StatusCode};
use axum::response::{IntoResponse as _, Redirect, Response};
use quorate_api::paths;
use quorate_ports::origin::MemberOrigins;
use xxhash_rust::xxh3::xxh3_64;

/// The content security policy, without `connect-src`. The page can run and show only its own files,
/// and cannot turn a text into markup.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; base-uri 'none'; \
                      form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'";

const PROTECTION: [(HeaderName, &str); 5] = [
    (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (header::X_FRAME_OPTIONS, "DENY"),
    (header::REFERRER_POLICY, "no-referrer"),
    (HeaderName::from_static("cross-origin-opener-policy"), "same-origin"),
    (HeaderName::from_static("cross-origin-resource-policy"), "same-origin"),
];

static INDEX: &str = include_str!("../../../ui/index.html");
/// The attributes of the element that tells the page which members its policy names. A script cannot
/// read the policy itself.
const NO_MEMBERS: &str = r#"name="members" content="""#;

static ASSETS: LazyLock<[Asset; 3]> = LazyLock::new(|| {
    [
        Asset::new("/app.js", "text/javascript; charset=utf-8", include_bytes!("../../../ui/app.js")),
        Asset::new("/app.css", "text/css; charset=utf-8", include_bytes!("../../../ui/app.css")),
        Asset::new("/icon.svg", "image/svg+xml", include_bytes!("../../../ui/icon.svg")),
    ]
});

/// A file that the page loads.
struct Asset {
    /// Its path below [`paths::UI`].
    path: &'static str,
    content_type: &'static str,
    bytes: &'static [u8],
    etag: String,
}

impl Asset {
    fn new(path: &'static str, content_type: &'static str, bytes: &'static [u8]) -> Self {
        Self { path, content_type, bytes, etag: format!("\"{:016x}\"", xxh3_64(bytes)) }
    }

    fn respond(&self, request: &Request<Body>) -> Response {
        // The path stays the same in an upgrade, so the browser must ask each time.
        let caching = [(header::ETAG, &*self.etag), (header::CACHE_CONTROL, "no-cache")];
        let mut cached = request.headers().get_all(header::IF_NONE_MATCH).iter();
        if cached.any(|tags| tags.to_str().is_ok_and(|tags| tags.contains(&self.etag))) {
            return (StatusCode::NOT_MODIFIED, caching).into_response();
        }
        (caching, [(header::CONTENT_TYPE, self.content_type)], self.bytes).into_response()
    }
}

/// Answers a request for the dashboard or for `/`. Returns `None` for all others.
pub(in crate::http) fn respond(request: &Request<Body>, members: &MemberOrigins) -> Option<Response> {
    if !matches!(*request.method(), Method::GET | Method::HEAD) {
        return None;
    }
    if request.uri().path() == "/" {
        return Some(Redirect::temporary(paths::UI).into_response());
    }
    let path = request.uri().path().strip_prefix(paths::UI)?;
    // They change with the membership, so responses that contain them are not cached.
    let sources = members.csp_sources();
    let uncached = |content_type: &'static str, text: String| {
        ([(header::CONTENT_TYPE, content_type), (header::CACHE_CONTROL, "no-store")], text).into_response()
    };
    let file = match path {
        "" | "/" => {
            // A source has no character that HTML would need escaped.
            let listed = format!(r#"name="members" content="{}""#, sources.join(" "));
            uncached("text/html; charset=utf-8", INDEX.replacen(NO_MEMBERS, &listed, 1))
        }
        // An open page asks whether a reload would let it reach more members.
        "/members.json" => uncached("application/json", serde_json::json!(sources).to_string()),
        path => ASSETS.iter().find(|asset| asset.path == path)?.respond(request),
    };
    let policy = [vec![format!("{POLICY}; connect-src 'self'")], sources].concat().join(" ");
    Some((PROTECTION, [(header::CONTENT_SECURITY_POLICY, policy)], file).into_response())
}
