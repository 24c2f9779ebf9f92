//! Pairs what an application stores with what an operator does to its token or its cluster.

use quorate_harness::http::{Http, Keys, Request};
use quorate_harness::{Cluster, Setup, ensure};
use serde_json::{Value, json};

use super::{archive, begin_archive, restore_recording, until_archived, write};

pub(crate) const ALLOW: &str = "--allow counter=write --allow register=write --allow jobs=write";

/// An application with a key, a schedule, a unique job and an idempotency key.
pub(crate) struct App {
    http: Http,
    url: String,
}

/// What an application finds after a change.
#[derive(Debug, PartialEq)]
pub(crate) struct Kept {
    pub(crate) running_schedule: bool,
    pub(crate) idempotency_key: bool,
}

const ALL: Kept = Kept { running_schedule: true, idempotency_key: true };
pub(crate) const ONLY_DATA: Kept = Kept { running_schedule: false, idempotency_key: false };

impl App {
    /// Connects to the first server with this token.
    pub(crate) fn with(cluster: &Cluster, token: &str) -> Self {
        let name = &cluster.names()[0];
        let ca = std::fs::read_to_string(cluster.dir().join(name).join("ca.pem")).expect("the CA");
        Self { http: Http::with_keys(&Keys { ca, token: token.trim().to_owned() }), url: cluster.url(name) }
    }

    async fn new(cluster: &Cluster) -> Self {
        Self::with(cluster, &create_token(cluster).await)
    }

    async fn post(&self, path: &str, body: Value) -> Value {
        let reply = self.http.post(&format!("{}/v1/{path}", self.url), &body).await.expect("a reply");
        assert_eq!(reply.status, 200, "{path}: {}", reply.body);
        reply.json()
    }

    /// Returns whether the order is new.
    async fn order(&self) -> bool {
        let request =
            Request::new("POST", &format!("{}/v1/batch", self.url)).header("Quorate-Atomic", "true");
        let sell = json!([{"counter": {"add": {"name": "sold", "amount": 1}}}]);
        let sold = async || {
            self.http.json(&format!("{}/v1/counter/get?name=sold", self.url)).await.expect("a value")
        };
        let before = sold().await;
        let answer = self.http.raw(&request.header("Quorate-Idempotency-Key", "order-1").body(&sell)).await;
        assert_eq!(answer.status, 200, "{}", answer.body);
        sold().await["value"] != before["value"]
    }

    /// Returns whether the job is new.
    async fn submit(&self) -> bool {
        self.post("queues/submit", json!({"queue": "mail", "payload": "", "unique": "u"})).await["created"]
            == true
    }

    pub(crate) async fn store(&self) {
        self.post("kv/set", json!({"key": "app/limit", "value": 100})).await;
        let job = json!({"queue": "ticks", "payload": ""});
        self.post("schedules/add", json!({"name": "app", "timing": {"every_ms": 1_000}, "job": job})).await;
        assert!(self.submit().await && self.order().await);
    }

    /// The key and the unique job outlive everything.
    pub(crate) async fn check(&self, cluster: &Cluster) -> Kept {
        let get = async |path: &str| self.http.json(&format!("{}/v1/{path}", self.url)).await;
        assert_eq!(
            cluster.until("the key is read", async || get("kv/get?key=app/limit").await).await["value"],
            "100"
        );
        assert!(!self.submit().await);
        let schedule =
            async || get("schedules/list?queue=ticks").await.map(|mut page| page["schedules"][0].take());
        let before = schedule().await.expect("the schedule");
        let has_settled = async || {
            let now = schedule().await?;
            ensure(now["paused"] == true || now["last_ms"] != before["last_ms"], &now).map(|()| now)
        };
        let running_schedule =
            cluster.until("the schedule fires or pauses", has_settled).await["paused"] == false;
        Kept { running_schedule, idempotency_key: !self.order().await }
    }
}

async fn create_token(cluster: &Cluster) -> String {
    cluster.soon(&format!("token create shop {ALLOW}")).await.stdout
}

#[tokio::test]
async fn only_a_revocation_ends_schedules_and_idempotency_keys_and_it_says_so() {
    let cluster = restore_recording("releases/v0.7.0.tar.gz").await;
    let mut app = App::new(&cluster).await;
    app.store().await;
    let update = format!("token update shop {ALLOW} --allow locks=write");
    cluster.soon("cluster upgrade finalize").await;
    assert_eq!(app.check(&cluster).await, ALL, "an upgrade");
    cluster.cli(&update).await.expect(0);
    assert_eq!(app.check(&cluster).await, ALL, "an update");
    app = App::with(&cluster, &cluster.cli("token rotate shop").await.expect(0).stdout);
    assert_eq!(app.check(&cluster).await, ALL, "a rotation");
    cluster.cli("token revoke shop").await.expect(0).complains(&[
        ": app.",
        "schedule resume",
        "idempotency keys",
    ]);
    app = App::new(&cluster).await;
    assert_eq!(app.check(&cluster).await, ONLY_DATA, "a revocation");
    app.post("schedules/resume", json!({"name": "app"})).await;
    assert_eq!(app.check(&cluster).await, ALL, "the resumed schedule");
}

#[tokio::test]
async fn a_restore_keeps_schedules_and_idempotency_keys_with_the_tokens_or_says_so() {
    let cluster = Cluster::with(Setup { secured: true, ..Setup::bare(1) }).await;
    begin_archive(&cluster).await;
    let token = create_token(&cluster).await;
    App::with(&cluster, &token).store().await;
    until_archived(&cluster, write(&cluster, "set last 1").await).await;
    cluster.kill9("S1");

    let (restored, run) = archive::restore(&cluster, &["--keep-security"]).await;
    assert!(!run.stderr.contains("schedule resume"), "{}", run.stderr);
    assert_eq!(App::with(&restored, &token).check(&restored).await, ALL);
    restored.kill9("S1");
    let (restored, run) = archive::restore(&cluster, &[]).await;
    run.complains(&[": app.", "schedule resume", "idempotency keys"]);
    assert_eq!(App::new(&restored).await.check(&restored).await, ONLY_DATA);
}
