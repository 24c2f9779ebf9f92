//! A Kubernetes cluster with the guest as its only node. The control plane and CoreDNS run outside it.

use std::fs;
use std::path::Path;

use quorate_harness::cli::Run;
use quorate_harness::{Process, program, root};
use serde_json::{Value, json};

use super::guest::{ADDRESS, Guest};
use super::{eventually, host};
use crate::kubernetes::api::Api;
use crate::operator::{build_image, shell};

const SERVICES: [(&str, &str); 3] = [
    (
        "controllers",
        "kube-controller-manager --kubeconfig kubeconfig --leader-elect=false --secure-port 0 \
         --service-account-private-key-file accounts.key --root-ca-file certs/apiserver.crt \
         --flex-volume-plugin-dir plugins --node-monitor-grace-period 10m --pvclaimbinder-sync-period 2s",
    ),
    ("scheduler", "kube-scheduler --kubeconfig kubeconfig --leader-elect=false --secure-port 0"),
    ("dns", "coredns -conf Corefile"),
];
const COREFILE: &str = "\
. {
    kubernetes cluster.local {
        kubeconfig kubeconfig test
    }
}";
/// With less, five emulated nodes cannot finish their TLS handshakes in time on two cores.
const SLOWDOWN: u32 = 3;
/// Enough for all claims, because a released volume is never used again.
const VOLUMES: usize = 20;

/// Its processes end when it is dropped.
pub(super) struct Site {
    _api: Api,
    _services: [Process; 3],
    _guest: Guest,
}

/// Runs commands of `kubectl`, `helm` and `quorate`. `$CHART` is the chart's directory.
pub(super) async fn run(line: &str) -> Run {
    let chart = root().join("deploy/helm/quorate");
    host(&format!(
        "export HOME=$PWD KUBECONFIG=kubeconfig CHART='{}'; set -o pipefail; {line}",
        chart.display()
    ))
    .await
}

impl Site {
    /// The node has the images `localhost/quorate:old` and `localhost/quorate:new`.
    pub(super) async fn start(guest: &Path, release: &Path) -> Self {
        let guest = Guest::boot(guest, SLOWDOWN).await;
        let api = Api::start().await;
        fs::write("Corefile", COREFILE).expect("a file");
        let services = SERVICES.map(|(name, line)| {
            let process = Process::new(name, Path::new("."));
            process.start(shell(&[], &format!("exec {line}")));
            process
        });
        for (tree, binary, tag) in [(release, release.join("quorate"), "old"), (root(), program(), "new")] {
            let image = format!("localhost/quorate:{tag}");
            build_image(tree, &binary, &image, &format!("podman save --output {tag}.tar {image}")).await;
        }
        let network = format!(
            "echo nameserver 10.0.0.254 >resolv.conf; mount --bind resolv.conf /etc/resolv.conf
            ip route add 10.2.0.0/24 via {ADDRESS}"
        );
        host(&network).await.expect(0);
        guest.send("kubeconfig certs/apiserver.crt old.tar new.tar").await;
        let node = format!(
            "cp -r certs kubeconfig /etc/kubernetes/
            mkdir -p /volumes/{{1..{VOLUMES}}} /volumes/backups
            systemctl start containerd
            for image in /opt/pause.tar old.tar new.tar; do ctr --namespace k8s.io images import $image; done
            systemctl start kubelet"
        );
        guest.run(&node).await.expect(0);
        eventually("the node is ready", async || {
            run("kubectl wait --for condition=Ready node/db1").await.ok()
        })
        .await;
        for n in 1..=VOLUMES {
            create(volume(&format!("data-{n}"), &n.to_string(), "ReadWriteOnce")).await;
        }
        Self { _api: api, _services: services, _guest: guest }
    }

    /// Gives a namespace the claim `backups`. All these claims share one directory.
    pub(super) async fn share_backups(&self, namespace: &str) {
        let name = format!("backups-{namespace}");
        create(volume(&name, "backups", "ReadWriteMany")).await;
        let spec = json!({"volumeName": name, "accessModes": ["ReadWriteMany"],
                          "resources": {"requests": {"storage": "1Gi"}}});
        let metadata = json!({"name": "backups", "namespace": namespace});
        create(
            json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata, "spec": spec}),
        )
        .await;
    }
}

fn volume(name: &str, dir: &str, mode: &str) -> Value {
    let node = json!({"key": "kubernetes.io/hostname", "operator": "In", "values": ["db1"]});
    let spec = json!({
        "capacity": {"storage": "10Gi"},
        "accessModes": [mode],
        "local": {"path": format!("/volumes/{dir}")},
        "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [node]}]}},
    });
    json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name}, "spec": spec})
}

async fn create(object: Value) {
    run(&format!("kubectl create -f - <<<'{object}'")).await.expect(0);
}
