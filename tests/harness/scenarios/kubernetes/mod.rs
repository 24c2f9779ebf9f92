//! Installs the Helm chart, and runs its pods through lost volumes, new addresses and an update.

pub(crate) mod api;
mod pod;
mod values;

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use quorate_api::cluster::ClusterStatus;
use quorate_client::{Client, ClientBuilder, ReadLevel};
use quorate_harness::dns::Dns;
use quorate_harness::net::Net;
use quorate_harness::{Load, ensure, ok, step, story, until};
use serde_json::Value;

use self::api::Api;
use self::pod::{Image, Pod};
use crate::common::words;
use crate::operator::{patiently, refused, sh};

const VALUES: &str = "--set-file secret.value=cluster.secret --set redis.enabled=true \
    --set monitoring.enabled=true,monitoring.podMonitor=true \
    --set backups.destination=/var/backups/quorate,backups.claim=backups";
/// The loss of all volumes may cost the writes of this period.
const MOST_LOST: Duration = Duration::from_secs(15);

struct Site {
    image: Image,
    net: Net,
    dns: Dns,
    pods: Vec<Pod>,
}

pub(crate) async fn run() {
    sh("mount -t tmpfs run /run").await.expect(0);
    let net = Net::new(4);
    let api = Api::start().await;
    let (set, job) = install(&api).await;
    step!("Build the image");
    let (image, dns, mut pods) = (Image::build().await, Dns::start(&net), Vec::new());
    for n in 0..3 {
        let service = set["spec"]["serviceName"].as_str().expect("a name");
        pods.push(Pod::new(&format!("quorate-{n}.{service}.store.svc.cluster.local"), n + 1, &set).await);
    }
    let mut site = Site { image, net, dns, pods };

    let clients = site.found().await;
    let job = Pod::new("schedule", 4, &job).await;
    site.start(&job);
    job.finish().await.expect(0);
    let load = Load::start(3, &["a", "b"], &clients);
    site.wipe_in_turn(&load).await;
    site.update(&load).await;
    let adds = load.verify_with(&clients.clone().build().expect("a client")).await.values().flatten().count();
    ok!("{adds} adds, each applied once");
    site.wipe_all(&api, &clients).await;
    site.wipe_two().await;
}

/// Returns the StatefulSet and the Job, as the API server has stored them.
async fn install(api: &Api) -> (Value, Value) {
    step!("Install the chart");
    refused("set one of secret.existing and secret.value", api.run("helm install quorate $CHART").await);
    // Without controllers, Helm would wait for the job forever.
    let install = format!(
        "quorate node secret >cluster.secret
        helm install least $CHART --set secret.existing=given,serviceAccountName=s3,priorityClassName=high,podLabels.a=b
        helm install quorate $CHART --no-hooks {VALUES}
        helm get hooks quorate | kubectl create -f -
        helm upgrade quorate $CHART --no-hooks {VALUES} --set env.QUORATE_ALLOW_HOST=lb.example"
    );
    assert_eq!(api.run(&install).await.expect(0).stderr, "", "the API server has warnings");
    let volumes = r"install -d -m 2775 -g 10001 volumes/{secret,backups}
        kubectl get secret quorate --output 'jsonpath={.data.cluster\.secret}' | base64 -d >volumes/secret/cluster.secret
        chmod 440 volumes/secret/cluster.secret";
    api.run(volumes).await.expect(0);
    ok!("the API server accepts it, in a namespace for restricted pods");
    api.run("kubectl get statefulset quorate --output yaml")
        .await
        .says("quorate.store.svc,")
        .says(",lb.example");
    let installed = (api.get("statefulset quorate").await, api.get("job quorate-schedule").await);
    values::check(api).await;
    installed
}

async fn progress(load: &Load) {
    let goal = load.count() + 15;
    until("the clients add", async || ensure(load.count() >= goal, load.count())).await;
}

impl Site {
    fn start(&self, pod: &Pod) {
        self.dns.set(&pod.name, &self.net.host(pod.machine));
        pod.start(&self.image, &self.net);
    }

    /// As in Kubernetes, a pod returns with another address.
    fn restart(&self, pod: &Pod) {
        self.net.readdress(pod.machine, self.net.number(pod.machine) + 10);
        self.start(pod);
    }

    async fn lose(&self, pods: &[Pod]) {
        join_all(pods.iter().map(|pod| pod.stop("KILL"))).await;
        join_all(pods.iter().map(Pod::wipe)).await;
    }

    async fn settled(&self, pod: &Pod) {
        let probe = async || {
            pod.probe("readinessProbe").await.ok()?;
            let status: ClusterStatus = pod.exec(&words("quorate cluster status --json")).await.ok()?.parse();
            ensure(
                status.servers.len() == 3
                    && status.membership.voters.len() == 3
                    && status.settled == Some(true),
                status,
            )
        };
        patiently(&format!("{} is ready, and sees three voters", pod.name), probe).await;
    }

    async fn found(&self) -> ClientBuilder {
        step!("Start three pods at once");
        let begun = Instant::now();
        self.pods.iter().for_each(|pod| self.start(pod));
        let servers = Vec::from_iter(self.pods.iter().map(|pod| format!("https://{}:8001", pod.host)));
        let flags = format!("--secret-file cluster.secret --servers {} --timeout 30s", servers.join(","));
        let token = sh(&format!("quorate token create app --allow '*=write' {flags}")).await.expect(0).stdout;
        ok!("the first write is committed after {} ms", begun.elapsed().as_millis());
        for pod in &self.pods {
            self.settled(pod).await;
            pod.probe("livenessProbe").await.expect(0);
            pod.exec(&self.image.health_check()).await.expect(0);
        }
        if story::quick() {
            self.pods[0].exec(&words("quorate cluster set stabilization 2s")).await.expect(0);
        }
        let ca = self.pods[0].exec(&words("quorate node ca")).await.expect(0).stdout;
        Client::builder().servers(servers).ca_pem(ca).token(token.trim()).timeout(Duration::from_secs(60))
    }

    async fn wipe_in_turn(&self, load: &Load) {
        step!("Wipe each volume in turn, and change each address");
        for pod in &self.pods {
            progress(load).await;
            self.lose(std::slice::from_ref(pod)).await;
            let begun = Instant::now();
            self.restart(pod);
            self.settled(pod).await;
            ok!("{} votes again after {} ms", pod.name, begun.elapsed().as_millis());
        }
    }

    async fn update(&self, load: &Load) {
        step!("Begin a rolling update while one pod is down");
        let (down, first) = (&self.pods[0], &self.pods[2]);
        down.stop("KILL").await;
        until("the pod is missed", async || {
            ensure(first.exec(&words("quorate cluster safe-to-stop")).await.code == 1, "safe")
        })
        .await;
        let hook = first.pre_stop();
        hook.until_says("waiting").await;
        progress(load).await;
        assert!(hook.runs(), "the update would take the majority");
        self.restart(down);
        hook.finish().await.expect(0);
        ok!("the update has waited for {}", down.name);
        for pod in self.pods.iter().rev() {
            pod.pre_stop().finish().await.expect(0);
            pod.stop("TERM").await.expect(0);
            self.restart(pod);
            until("the pod is ready", async || pod.probe("readinessProbe").await.ok()).await;
            progress(load).await;
        }
        self.settled(down).await;
    }

    async fn wipe_all(&mut self, api: &Api, clients: &ClientBuilder) {
        step!("Wipe all three volumes");
        let (counter, mut acknowledged) =
            (clients.clone().build().expect("a client").counter("last"), Vec::new());
        let is_archived =
            async || sh("quorate backup log volumes/backups --prefix last").await.stdout.contains("last");
        let (begun, least) = (Instant::now(), if story::quick() { Duration::ZERO } else { MOST_LOST * 2 });
        while begun.elapsed() <= least || !is_archived().await {
            assert!(begun.elapsed() < least + quorate_harness::PATIENCE, "nothing is archived");
            counter.add(1).await.expect("an add");
            acknowledged.push(Instant::now());
        }
        let lost_at = Instant::now();
        self.lose(&self.pods).await;
        self.pods.iter().for_each(|pod| self.restart(pod));
        self.declare_lost(api).await;
        self.settled(&self.pods[0]).await;

        let counter = clients.clone().build().expect("a client").counter("last");
        let restored = counter.get(ReadLevel::Linearizable).await.expect("a value").value as usize;
        assert!((1..=acknowledged.len()).contains(&restored), "{restored} of {} adds", acknowledged.len());
        let lost = lost_at - acknowledged[restored - 1];
        assert!(story::quick() || lost <= MOST_LOST, "the writes of {lost:?} are lost");
        ok!(
            "the same token and CA read {restored} of {} adds; the last {} ms are lost",
            acknowledged.len(),
            lost.as_millis()
        );
    }

    /// Runs the command that the waiting pods print, and deletes them.
    async fn declare_lost(&mut self, api: &Api) {
        let question = async || self.pods[0].probe("readinessProbe").await.stderr;
        patiently("the pods ask", async || {
            let text = question().await;
            ensure(text.contains("env.QUORATE_REPLACES="), text)
        })
        .await;
        let text = question().await;
        let (_, printed) = text.split_once("helm -n").expect("a command for Helm");
        let (flags, rest) = printed.split_once("env.QUORATE_REPLACES=").expect("the value");
        let word = rest.split([',', '.', ' ', '`', '\n']).next().expect("a word");
        let flags = flags.replace("RELEASE CHART", "quorate $CHART");
        let upgrade = format!("helm -n{flags}env.QUORATE_REPLACES={word}");
        api.run(&upgrade).await.expect(0);
        let set = api.get("statefulset quorate").await;
        for pod in &mut self.pods {
            // The hook fails, because there is no cluster. It must not delay the restore.
            pod.pre_stop().finish().await;
            pod.stop("TERM").await.expect(0);
            pod.update(&set);
        }
        self.pods.iter().for_each(|pod| self.restart(pod));
        ok!("the pods have waited for `{upgrade}`");
    }

    async fn wipe_two(&self) {
        step!("Wipe two volumes while the third pod is off");
        let (wiped, off) = (&self.pods[..2], &self.pods[2]);
        off.stop("KILL").await;
        self.lose(wiped).await;
        wiped.iter().for_each(|pod| self.restart(pod));
        for pod in wiped {
            let only = format!("reason=\"{}:9001 cannot be reached", off.host);
            let probe = async || {
                pod.probe("livenessProbe").await.ok()?;
                ensure(pod.last_line().contains(&only), pod.last_line())
            };
            patiently(&format!("{} waits only for {}", pod.name, off.name), probe).await;
            pod.probe("readinessProbe").await.fails(1, "waiting for its peers");
            assert!(!pod.volume().join("identity.json").exists(), "{} has founded a cluster", pod.name);
        }
        ok!("both are alive, and wait for {}", off.name);
    }
}
