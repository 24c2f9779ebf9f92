//! The first and the second day of the Helm chart, under a real kubelet.

use std::fs;
use std::path::Path;
use std::time::Duration;

use quorate_api::cluster::DetailedStatus;
use quorate_client::{Client, ClientBuilder, ReadLevel};
use quorate_harness::net::Net;
use quorate_harness::{Load, ensure, ok, step};
use serde_json::{Map, Value, json};

use super::kubernetes_site::{Site, run as sh};
use super::{LIMIT, TIMEOUTS, eventually, progress, recovery_commands, settled};
use crate::operator::refused;

const BACKUPS: &str = "/var/backups/quorate";
/// Each probe starts several programs, which is slow under emulation.
const PROBES: &str = "--set readinessProbe.periodSeconds=6,readinessProbe.timeoutSeconds=60 \
    --set livenessProbe.periodSeconds=120,livenessProbe.timeoutSeconds=60";

pub(crate) async fn run(guest: &Path, release: &Path) {
    sh("mount -t tmpfs run /run").await.expect(0);
    Net::new(0);
    step!("Start Kubernetes");
    let site = Site::start(guest, release).await;
    site.share_backups("store").await;
    ok!("{}", sh("kubectl get nodes --no-headers --output wide").await.expect(0).stdout.trim());

    let clients = install(release).await;
    // At full speed, three emulated servers leave the kubelet too little time.
    let load = Load::start(1, &["a", "b"], &clients).paced(Duration::from_millis(700));
    upgrade(&load).await;
    evict(&load).await;
    step!("Delete a volume");
    lose_volumes(&[1]).await;
    voters(3).await;
    for replicas in [5, 3, 5] {
        scale(replicas, &load).await;
    }
    roll_back(&load).await;
    let adds = load.verify_with(&clients.clone().build().expect("a client")).await.values().flatten().count();
    ok!("{adds} adds, each applied once");

    let value = read(&clients).await;
    lose_two().await;
    assert_eq!(read(&clients).await, value);
    lose_all(&clients).await;
    assert_eq!(read(&clients).await, value);
    clone(&site, value).await;
    other_user().await;

    step!("Uninstall");
    // Within the time limit, which is far below safeToStopSeconds.
    sh("helm uninstall quorate; kubectl wait --for delete pods --all --timeout 15m").await.expect(0);
    ok!("all pods have stopped");
}

fn servers(namespace: &str, count: usize) -> Vec<String> {
    Vec::from_iter(
        (0..count).map(|n| format!("https://quorate-{n}.quorate-peers.{namespace}.svc.cluster.local:8001")),
    )
}

/// The flags for an administrator's command outside the guest.
fn admin() -> String {
    format!("--secret-file cluster.secret --servers {} --timeout 60s", servers("store", 3).join(","))
}

async fn read(clients: &ClientBuilder) -> i64 {
    let counter = clients.clone().build().expect("a client").counter("a");
    counter.get(ReadLevel::Linearizable).await.expect("a value").value
}

async fn voters(count: usize) -> DetailedStatus {
    sh("kubectl rollout status statefulset quorate").await.expect(0);
    let status =
        settled(count, async || sh(&format!("quorate cluster status --json {}", admin())).await).await;
    ok!("the voters are {}", status.membership.voters.join(", "));
    status
}

async fn helm_upgrade(flags: &str) {
    sh(&format!("helm upgrade quorate $CHART --reuse-values --timeout 15m {flags}")).await.expect(0);
}

async fn install(release: &Path) -> ClientBuilder {
    step!("Install the chart of the last release");
    let env = Map::from_iter(TIMEOUTS.map(|(name, value)| (name.to_owned(), Value::from(value))));
    let values = json!({
        "image": {"repository": "localhost/quorate", "tag": "old", "pullPolicy": "Never"},
        "secret": {"existing": "quorate-secret"},
        "separateMachines": false,
        "backups": {"destination": BACKUPS, "claim": "backups"},
        "env": env,
    });
    fs::write("values.json", values.to_string()).expect("a file");
    let install = format!(
        "(umask 077; quorate node secret >cluster.secret)
        kubectl create secret generic quorate-secret --from-file cluster.secret
        cp -r '{}/deploy/helm/quorate' old-chart
        # It has no values for its probes.
        sed -i 's/timeoutSeconds: .*/timeoutSeconds: 60/; s/periodSeconds: 3$/periodSeconds: 6/; \
            s/periodSeconds: 10$/periodSeconds: 120/' old-chart/templates/statefulset.yaml
        helm install quorate old-chart --values values.json --timeout 15m",
        release.display()
    );
    sh(&install).await.expect(0);
    voters(3).await;
    let credentials = "kubectl port-forward service/quorate 8001 >forward.log 2>&1 & trap 'kill $!' EXIT
        quorate node ca --secret-file cluster.secret >ca.pem
        quorate token create web --allow '*=write' --secret-file cluster.secret \
            --servers localhost:8001 --no-discover --timeout 2m >token";
    sh(credentials).await.expect(0);
    let [ca, token] = ["ca.pem", "token"].map(|file| fs::read_to_string(file).expect("a file"));
    ok!("a forwarded port gives the application its token");
    Client::builder().servers(servers("store", 3)).ca_pem(ca).token(token.trim()).timeout(LIMIT)
}

async fn upgrade(load: &Load) {
    step!("Upgrade the chart and the image under load");
    progress(load).await;
    helm_upgrade(&format!("--set image.tag=new,networkPolicy.enabled=true {PROBES}")).await;
    voters(3).await;
    sh("kubectl exec quorate-0 -- quorate cluster upgrade finalize --timeout 60s").await.expect(0);
    progress(load).await;
}

async fn evict(load: &Load) {
    step!("Evict one pod while another one is deleted");
    let both = r#"kubectl create --raw /api/v1/namespaces/store/pods/quorate-1/eviction -f - <<<'{
            "apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "quorate-1"}}'
        kubectl delete pod quorate-2 --wait=false"#;
    let ids = "kubectl get pods quorate-1 quorate-2 --output 'jsonpath={.items[*].metadata.uid}'";
    let before = sh(ids).await.expect(0).stdout;
    eventually("the budget admits an eviction", async || sh(both).await.ok()).await;
    eventually("both pods are replaced", async || {
        let now = sh(ids).await.ok()?.stdout;
        let left = before.split(' ').filter(|id| now.contains(id)).count();
        let started = "kubectl get pods --output 'jsonpath={..containerStatuses[*].state.running.startedAt}'";
        assert!(sh(started).await.ok()?.stdout.split_whitespace().count() >= 2, "both pods have stopped");
        ensure(left == 0, now)
    })
    .await;
    let failed = sh("kubectl get events --field-selector reason=FailedPreStopHook --no-headers").await;
    assert_eq!(failed.expect(0).stdout, "", "a pod has stopped without a yes");
    voters(3).await;
    progress(load).await;
}

/// The pods get no time for their hook, as after the loss of their machines.
async fn lose_volumes(ordinals: &[u8]) {
    let names =
        |prefix: &str| Vec::from_iter(ordinals.iter().map(|n| format!("{prefix}quorate-{n}"))).join(" ");
    let lose =
        format!("kubectl delete pvc {} --wait=false; kubectl delete pod {} --now", names("data-"), names(""));
    sh(&lose).await.expect(0);
}

async fn scale(replicas: usize, load: &Load) {
    step!("Scale to {replicas}");
    helm_upgrade(&format!("--set replicas={replicas}")).await;
    voters(replicas).await;
    progress(load).await;
}

async fn roll_back(load: &Load) {
    step!("Roll back to three nodes");
    sh("helm rollback quorate --timeout 15m").await.expect(0);
    voters(3).await;
    progress(load).await;
}

async fn lose_two() {
    step!("Lose two volumes, and run the doctor's commands");
    let lost = voters(3).await;
    lose_volumes(&[1, 2]).await;
    let doctor = async || sh("kubectl exec quorate-0 -- quorate doctor --json --timeout 60s").await;
    let commands = recovery_commands(doctor).await;
    sh(&commands).await.expect(0);
    assert_ne!(voters(3).await.cluster_id, lost.cluster_id);
    ok!("the cluster is recovered, after:\n{commands}");
}

async fn lose_all(clients: &ClientBuilder) {
    step!("Lose all volumes");
    let last =
        clients.clone().build().expect("a client").counter("last").add(1).await.expect("an add").revision;
    eventually("the archive has the last write", async || {
        let listed =
            sh(&format!("kubectl exec quorate-0 -- quorate backup list {BACKUPS} --json")).await.ok()?;
        let backups: Vec<Value> = listed.parse();
        ensure(backups.iter().any(|it| it["archive_until"]["revision"].as_u64() >= Some(last)), backups)
    })
    .await;
    let lost = voters(3).await;
    lose_volumes(&[0, 1, 2]).await;
    assert_ne!(voters(3).await.cluster_id, lost.cluster_id);
}

async fn clone(site: &Site, value: i64) {
    step!("Clone into a second namespace");
    let prepare = "kubectl create namespace staging
        quorate node secret >staging.secret
        kubectl create secret generic quorate-secret -n staging --from-file cluster.secret=staging.secret";
    sh(prepare).await.expect(0);
    site.share_backups("staging").await;
    let install = format!(
        "helm install quorate $CHART -n staging --values values.json {PROBES} --wait --timeout 15m \
         --set image.tag=new,replicas=1,clone.from={BACKUPS},clusterName=staging"
    );
    refused("its own destination", sh(&install).await);
    sh(&format!("{install} --set backups.destination=")).await.expect(0);
    let read = format!(
        "quorate node ca --secret-file staging.secret >staging.pem; export QUORATE_SERVERS={} QUORATE_TIMEOUT=60s
        quorate token create test --allow '*=write' --secret-file staging.secret >staging.token
        quorate client get a --ca staging.pem --token-file staging.token",
        servers("staging", 1)[0]
    );
    assert_eq!(sh(&read).await.expect(0).parse::<i64>(), value);
    sh("helm upgrade quorate $CHART -n staging --reuse-values --set replicas=0
        kubectl wait -n staging --for delete pods --all --timeout 15m")
    .await
    .expect(0);
    ok!("the clone has the data, and replicas=0 stops it");
}

async fn other_user() {
    step!("Run a single node with a user id as OpenShift assigns it");
    let run = format!(
        "helm install single $CHART -n staging --values values.json {PROBES} --wait --timeout 15m \
         --set image.tag=new,replicas=1,backups.destination=,backups.claim=,openshift=true \
         --set podSecurityContext.runAsUser=1000660000,podSecurityContext.fsGroup=1000660000
        helm uninstall single -n staging; kubectl wait -n staging --for delete pods --all --timeout 15m"
    );
    sh(&run).await.expect(0);
    ok!("it becomes ready, and its hook does not wait");
}
