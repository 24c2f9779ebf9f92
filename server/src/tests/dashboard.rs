//! The dashboard's files, its origins, and its routes. tests/it/dev.rs has a real `dev` cluster.

use std::sync::{Arc, Mutex};

use axum::Router;
use axum::routing::get;
use futures_util::future::BoxFuture;
use quorate_api::dev::{DevAction, DevProcess, ProcessState};
use quorate_api::paths::cluster::{DEV, DOCTOR, MEMBERS, OVERVIEW, SETTINGS, WHOAMI};
use reqwest::{RequestBuilder, Response};

use super::outages::{join, over_tls};
use super::*;
use crate::dev::DevControl;

async fn send(request: RequestBuilder) -> Response {
    timeout(PATIENCE, request.send()).await.unwrap().unwrap()
}

fn header<'a>(response: &'a Response, name: &str) -> &'a str {
    response.headers().get(name).map_or("", |value| value.to_str().unwrap())
}

/// The codes of the findings in an answer.
fn codes(answer: &Value) -> Vec<&str> {
    answer["findings"].as_array().unwrap().iter().map(|finding| finding["code"].as_str().unwrap()).collect()
}

#[tokio::test]
async fn the_files_need_no_token_and_protect_the_page() {
    let own = Router::new().route("/ui", get(async || "mine"));
    let secured = Secured::start(|builder| builder.routes(own)).await;
    for (path, content_type) in [
        ("/", "text/html; charset=utf-8"),
        ("/ui/", "text/html; charset=utf-8"),
        ("/ui/app.js", "text/javascript; charset=utf-8"),
        ("/ui/app.css", "text/css; charset=utf-8"),
        ("/ui/icon.svg", "image/svg+xml"),
    ] {
        let file = send(secured.request("", "GET", path)).await;
        assert_eq!((file.status().as_u16(), header(&file, "content-type")), (200, content_type), "{path}");
        assert!(file.url().path().starts_with("/ui"));
        let protection = ["x-content-type-options", "x-frame-options", "referrer-policy"];
        assert_eq!(protection.map(|name| header(&file, name)), ["nosniff", "DENY", "no-referrer"]);
        let policy = header(&file, "content-security-policy");
        assert!(policy.starts_with("default-src 'none'; script-src 'self'; style-src 'self';"), "{policy}");
        assert!(policy.contains("frame-ancestors 'none'") && !policy.contains("unsafe"), "{policy}");
    }
    for path in ["/uix", "/ui/nothing.js", "/ui/app.js/", "/ui/%2e%2e%2fCargo.toml"] {
        assert_eq!(secured.get("", path).await.1["code"], "not_found", "{path}");
    }
    assert_eq!(secured.ask("", "POST", "/ui", json!({})).await.0, 404);
    assert_eq!(secured.get("admin", "/local/ui").await, (200, json!("mine")));

    let script = |etag: &str| send(secured.request("", "GET", "/ui/app.js").header("if-none-match", etag));
    let fresh = script("\"old\"").await;
    assert_eq!((fresh.status().as_u16(), header(&fresh, "cache-control")), (200, "no-cache"));
    assert_eq!(script(header(&fresh, "etag")).await.status(), 304);
}

#[tokio::test]
async fn every_built_file_is_served() {
    let secured = Secured::plain(|builder| builder).await;
    for file in std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/ui")).unwrap().map(Result::unwrap) {
        let path = format!("/ui/{}", file.file_name().display()).replace("index.html", "");
        let served = send(secured.request("", "GET", &path)).await.text().await.unwrap();
        let built = std::fs::read_to_string(file.path()).unwrap();
        let is_static = |line: &&str| !line.contains(r#"<meta name="members""#);
        assert!(served.lines().filter(is_static).eq(built.lines().filter(is_static)), "{path}");
    }
}

#[tokio::test]
async fn another_site_may_only_link_to_the_page() {
    let secured = Secured::plain(|builder| builder).await;
    for (method, path, destination, status) in [
        ("GET", "/", "document", 200),
        ("GET", "/ui", "document", 200),
        ("GET", "/ui", "iframe", 403),
        ("GET", "/ui/app.js", "script", 403),
        ("GET", OVERVIEW, "document", 403),
        ("POST", "/ui", "document", 403),
    ] {
        let request = secured.request("", method, path).header("sec-fetch-site", "cross-site");
        let request = request.header("sec-fetch-mode", "navigate").header("sec-fetch-dest", destination);
        assert_eq!(send(request).await.status(), status, "{method} {path} as {destination}");
    }
}

#[tokio::test]
async fn a_server_that_is_starting_serves_the_page() {
    // It accepts the connection of the new server, and never answers.
    let seed = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let dir = tempfile::tempdir().unwrap();
    let bound = builder("S2", &dir).join([seed.local_addr().unwrap().to_string()]).bind().await.unwrap();
    let (http, url) = (Secured::http_client(), bound.url().to_owned());
    let asking = async {
        let page = send(http.get(&url)).await;
        assert_eq!((page.status().as_u16(), header(&page, "refresh")), (200, "2"));
        let (status, problem) = answer(http.get(format!("{url}{WHOAMI}"))).await;
        assert!(status == 503 && detail(&problem).contains("is joining"), "{problem}");
    };
    tokio::select! {
        started = bound.start() => panic!("{:?}", started.err()),
        () = asking => {}
    }
}

#[tokio::test]
async fn the_page_of_a_member_may_send_requests_even_after_its_removal() {
    let secured = over_tls().await;
    let second = join(&secured).await;
    let origin = second.url().to_owned();
    until("the policy names S2", async || {
        header(&send(secured.request("", "GET", "/ui")).await, "content-security-policy").contains(&origin)
    })
    .await;
    second.shutdown(PATIENCE).await.unwrap();
    secured.post("root", MEMBERS, json!({ "op": "remove", "name": "S2" })).await;

    let from = |origin: &str, caller: &str, method: &str| {
        let request = secured.request(caller, method, WHOAMI).header("origin", origin);
        let request =
            request.header("sec-fetch-site", "cross-site").header("access-control-request-method", "GET");
        send(request.header("access-control-request-headers", "authorization,quorate-cluster"))
    };
    for page in [origin.clone(), origin.replace("127.0.0.1", "localhost")] {
        let preflight = from(&page, "", "OPTIONS").await;
        assert_eq!(header(&preflight, "access-control-allow-headers"), "authorization,quorate-cluster");
        for (caller, status) in [("root", 200), ("unknown", 401)] {
            let answer = from(&page, caller, "GET").await;
            assert_eq!(
                (answer.status().as_u16(), header(&answer, "access-control-allow-origin")),
                (status, &*page)
            );
        }
    }
    for page in
        [origin.replace("https", "http"), origin.replace("127.0.0.1", "app.example"), "null".to_owned()]
    {
        let answer = from(&page, "root", "GET").await;
        assert_eq!(
            (answer.status().as_u16(), header(&answer, "access-control-allow-origin")),
            (403, ""),
            "{page}"
        );
    }
}

#[tokio::test]
async fn a_caller_sees_its_own_permissions() {
    let open = json!({ "secured": false, "name": null, "allow": ["*=admin"], "expires_ms": null });
    assert_eq!(Secured::plain(|builder| builder).await.get("", WHOAMI).await, (200, open));

    let secured = Secured::start(|builder| builder).await;
    secured.create("ada", &["counter:a/*=write", "register=read"], Some(3_600_000)).await;
    let (_, ada) = secured.get("ada", WHOAMI).await;
    assert_eq!(
        (&ada["name"], &ada["allow"]),
        (&json!("ada"), &json!(["counter:a/*=write", "register=read"]))
    );
    assert!(ada["expires_ms"].is_u64(), "{ada}");
    let nobody = json!({ "secured": true, "name": null, "allow": [], "expires_ms": null });
    assert_eq!(secured.get("", WHOAMI).await, (200, nobody));
    assert_eq!(answer(secured.request("", "GET", WHOAMI).bearer_auth("malformed")).await.0, 401);
    assert!(secured.get("ada", OVERVIEW).await.1["backups"].is_null());
    assert!(secured.get("admin", OVERVIEW).await.1["backups"].is_object());
    secured.revoke("ada").await;
    assert_eq!(secured.get("ada", WHOAMI).await.0, 401);
}

#[tokio::test]
async fn a_survivor_that_was_restarted_logs_callers_in_and_explains_the_outage() {
    let mut secured = over_tls().await;
    let second = join(&secured).await;
    secured.post("root", MEMBERS, json!({ "op": "promote", "name": "S2" })).await;
    let (_, before) = secured.get("root", OVERVIEW).await;
    assert_eq!((&before["writable"], &before["tolerated_failures"]), (&json!(true), &json!(0)), "{before}");
    until("the overview has the version and the memory of S2", async || {
        let second = secured.get("root", OVERVIEW).await.1["processes"][1].take();
        second["version"] == env!("CARGO_PKG_VERSION") && second["memory_bytes"].as_u64() > Some(0)
    })
    .await;
    let found = secured.post("root", DOCTOR, json!({})).await;
    assert!(codes(&found).contains(&"two_voters") && !codes(&found).contains(&"unreachable"), "{found}");

    second.shutdown(PATIENCE).await.unwrap();
    secured.server.shutdown(PATIENCE).await.unwrap();
    secured.server = builder("S1", &secured.dir).bind().await.unwrap().start().await.unwrap();
    assert_eq!(secured.get("", "/ui").await.0, 200);
    assert_eq!(secured.get("root", WHOAMI).await.1["name"], "root");
    let (status, problem) = secured.get("unknown", WHOAMI).await;
    assert!(status == 401 && detail(&problem).contains("Check the token"), "{problem}");
    let (_, after) = secured.get("root", OVERVIEW).await;
    assert_eq!((&after["writable"], &after["tolerated_failures"]), (&json!(false), &json!(-1)), "{after}");
    assert_eq!(codes(&after), ["no_primary"]);
    assert_eq!(codes(&secured.post("root", DOCTOR, json!({})).await)[0], "no_primary");
}

#[tokio::test]
async fn a_diagnosis_token_opens_three_routes_until_it_expires() {
    let secured = over_tls().await;
    let node = secured.server.node();
    let token = |expires_ms| node.keyring().unwrap().diagnosis_token(expires_ms).to_token();
    let (valid, expired) = (token(node.wall() + 600_000), token(node.wall() - 1));
    let mut opened = Vec::new();
    for route in routes::all().into_iter().filter(|route| route.needs != Needs::Nothing) {
        let method = route.method_name();
        let call = if method == "GET" { "counter/get" } else { "counter/delete" };
        let path = route.path.replace("{id}", "1").replace("{service}/{name}", call);
        let body = if path == "/v1/batch" { r#"[{"counter":{"delete":{}}}]"# } else { "{}" };
        let ask = |token: &str| {
            let request = secured.request("", method, &path).bearer_auth(token);
            send(if method == "POST" { request.body(body) } else { request })
        };
        assert_eq!(ask(&expired).await.status(), 401, "{method} {path}");
        match ask(&valid).await.status().as_u16() {
            200 => opened.push(route.path),
            status => assert!(matches!(status, 401 | 403), "{method} {path}: {status}"),
        }
    }
    assert_eq!(opened, ["/v1/cluster", OVERVIEW, "/v1/cluster/events"]);
    let (_, whoami) = answer(secured.request("", "GET", WHOAMI).bearer_auth(&*valid)).await;
    assert_eq!((&whoami["diagnosis_only"], &whoami["allow"]), (&json!(true), &json!([])));
}

#[tokio::test]
async fn servers_that_serve_no_clients_serve_the_dashboard() {
    let first = Secured::plain(|builder| builder).await;
    first.post("", SETTINGS, json!({ "mode": "passive" })).await;
    for (name, is_witness) in [("S2", false), ("W", true)] {
        let other = builder(name, &first.dir).witness(is_witness).join([first.server.peer()]);
        let other = other.bind().await.unwrap().start().await.unwrap();
        let get = |path: &str| answer(first.http.get(format!("{}{path}", other.url())));
        until("it refuses clients", async || get("/v1/counter/get").await.1["code"] == "not_primary").await;
        assert_eq!((get("/ui").await.0, get(WHOAMI).await.0), (200, 200));
        let (_, overview) = get(OVERVIEW).await;
        assert_eq!((&overview["server"], &overview["writable"]), (&json!(name), &json!(true)), "{overview}");
    }
}

/// Records the actions.
#[derive(Debug, Default)]
struct Recorder(Mutex<Vec<String>>);

impl DevControl for Recorder {
    fn server_urls(&self) -> Vec<String> {
        Vec::new()
    }

    fn processes(&self) -> Vec<DevProcess> {
        ["S1", "S2"].map(|name| DevProcess::new(name, "", ProcessState::Running)).into()
    }

    fn perform(&self, action: &DevAction, name: &str) -> BoxFuture<'static, Result<String, String>> {
        self.0.lock().unwrap().push(format!("{} {name}", action.as_str()));
        Box::pin(async { Ok("done".to_owned()) })
    }
}

#[tokio::test]
async fn only_an_administrator_of_a_dev_cluster_acts_and_only_on_another_known_process() {
    let kill = |name: &str| json!({ "action": "kill", "name": name });
    let ordinary = Secured::plain(|builder| builder).await;
    assert_eq!(ordinary.ask("", "POST", DEV, kill("S2")).await.0, 404);
    assert!(ordinary.get("", OVERVIEW).await.1["dev"].is_null());

    let recorder = Arc::new(Recorder::default());
    let secured = Secured::start(|builder| builder.dev(recorder.clone())).await;
    secured.create("writer", &["*=write"], None).await;
    for (caller, body, status) in [
        ("", kill("S2"), 401),
        ("writer", kill("S2"), 403),
        ("admin", kill("S1"), 409),
        ("admin", kill("S3"), 400),
        ("admin", kill("--help"), 400),
        ("admin", kill("S2 --stay"), 400),
        ("admin", json!({ "action": "wipe", "name": "S2" }), 400),
        ("admin", json!({ "action": "kill", "name": "S2", "stay": true }), 400),
    ] {
        assert_eq!(secured.ask(caller, "POST", DEV, body.clone()).await.0, status, "{caller}: {body}");
    }
    let foreign = secured.request("admin", "POST", DEV).header("origin", "http://app.example");
    assert_eq!(answer(foreign.body(kill("S2").to_string())).await.1["code"], "foreign_origin");
    assert_eq!(secured.post("admin", DEV, kill("S2")).await["report"], "done");
    assert_eq!(*recorder.0.lock().unwrap(), ["kill S2"]);
}
