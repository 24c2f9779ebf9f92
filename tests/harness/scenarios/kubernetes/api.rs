//! A kube-apiserver and its etcd in the scenario's network namespace, without controllers.

use std::path::Path;

use quorate_harness::cli::Run;
use quorate_harness::{Process, root};
use serde_json::Value;

use crate::operator::{patiently, shell, slow_sh};

const KUBECONFIG: &str = "\
clusters: [{name: test, cluster: {server: 'https://10.0.0.254:6443', certificate-authority: certs/apiserver.crt}}]
users: [{name: test, user: {token: test}}]
contexts: [{name: test, context: {cluster: test, user: test, namespace: store}}]
current-context: test";
/// Stands for the Prometheus Operator's definition, and accepts any content.
const POD_MONITOR: &str = "\
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: podmonitors.monitoring.coreos.com}
spec:
  group: monitoring.coreos.com
  names: {kind: PodMonitor, plural: podmonitors}
  scope: Namespaced
  versions:
    - {name: v1, served: true, storage: true,
       schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}";
const API_SERVER: &str = "\
openssl genrsa -out accounts.key 2048
echo test,test,test,system:masters >tokens.csv
exec kube-apiserver --etcd-servers http://127.0.0.1:2379 --cert-dir certs --token-auth-file tokens.csv \
  --bind-address 10.0.0.254 --advertise-address 10.0.0.254 --kubelet-preferred-address-types InternalIP \
  --service-cluster-ip-range 10.1.0.0/24 \
  --service-account-issuer test --service-account-key-file accounts.key \
  --service-account-signing-key-file accounts.key";

/// Its processes end when it is dropped.
pub(crate) struct Api([Process; 2]);

impl Api {
    /// Starts the server, with a namespace that admits only restricted pods.
    pub(crate) async fn start() -> Self {
        std::fs::write("kubeconfig", KUBECONFIG).expect("a file");
        std::fs::write("pod-monitor.yaml", POD_MONITOR).expect("a file");
        let api = Self(["etcd", "kube-apiserver"].map(|name| Process::new(name, Path::new("."))));
        api.0[0].start(shell(&[], "exec etcd --data-dir etcd"));
        api.0[1].start(shell(&[], API_SERVER));
        patiently("the API server is ready", async || {
            api.run("kubectl get --raw /readyz").await.ok().map(drop)
        })
        .await;
        let prepare = "kubectl create namespace store
            kubectl label namespace store pod-security.kubernetes.io/{enforce,warn}=restricted
            kubectl create -f pod-monitor.yaml
            until kubectl get podmonitors; do sleep 0.2; done";
        api.run(prepare).await.expect(0);
        api
    }

    /// Runs commands of `kubectl` and `helm`. `$CHART` is the chart's directory.
    pub(super) async fn run(&self, line: &str) -> Run {
        let chart = root().join("deploy/helm/quorate");
        slow_sh(&format!(
            "export HOME=$PWD KUBECONFIG=kubeconfig CHART='{}'; set -o pipefail; {line}",
            chart.display()
        ))
        .await
    }

    pub(super) async fn get(&self, object: &str) -> Value {
        self.run(&format!("kubectl get {object} --output json")).await.expect(0).json()
    }
}
