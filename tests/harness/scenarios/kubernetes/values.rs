//! What the chart makes of its values, and of the StatefulSet that is installed.

use quorate_harness::ok;

use super::api::Api;
use crate::operator::refused;

const MANY: &str = r#"
secret: {existing: given}
openshift: true
securityContext: {readOnlyRootFilesystem: false}
affinity: {podAntiAffinity: {requiredDuringSchedulingIgnoredDuringExecution: [{topologyKey: rack, labelSelector: {}}]}}
extraVolumes: [{name: source, emptyDir: {}}]
extraVolumeMounts: [{name: source, mountPath: /source}]
service: {type: NodePort, annotations: {a: b}}
networkPolicy: {enabled: true, clients: [{namespaceSelector: {}}]}
clone: {from: /source}
at: 2000000001
clusterName: staging
confirmMove: store/many
jobs: {resources: {limits: {cpu: 1}}, podLabels: {a: b}, podAnnotations: {c: d}}
"#;

/// The release `least` must be installed, with three replicas.
pub(super) async fn check(api: &Api) {
    let retire = format!(
        "post-upgrade resize 3 --retire={}",
        [3, 4, 5, 6, 7, 8].map(|n| format!("least-quorate-{n}")).join(",")
    );
    let shrink = format!("pre-upgrade resize 3 --drain=least-quorate-3,least-quorate-4 {retire}");
    let grow = format!(
        "pre-upgrade resize 5 --best-effort post-upgrade resize 5 --retire={}",
        [5, 6, 7, 8].map(|n| format!("least-quorate-{n}")).join(",")
    );
    for (replicas, hooks) in [(5, grow.as_str()), (5, ""), (3, &shrink), (0, ""), (3, ""), (0, "")] {
        assert_eq!(hooks_at(api, replicas).await, hooks, "replicas={replicas}");
    }
    refused("start it with replicas=3", api.run(&scale(1)).await);
    api.run("kubectl create job least-quorate-retire --image failed").await.expect(0);
    assert_eq!(hooks_at(api, 3).await, retire);
    let hooks = api.run("helm get hooks least").await.expect(0).stdout;
    assert!(hooks.contains("pre-rollback") && hooks.contains("--drain=least-quorate-3,"), "{hooks}");
    ok!("only a change of the number of nodes has jobs, and a failed one is repeated");

    assert!(hooks.contains(r#"resources: {"limits""#), "a ResourceQuota would refuse the jobs: {hooks}");
    assert!(hooks.contains("optional: true"), "a missing Secret would block the rollback: {hooks}");
    api.run("helm get hooks quorate").await.expect(0).says("post-install,post-upgrade,post-rollback");
    let synced = api.run("helm template least $CHART --set secret.existing=given,argocd=true").await;
    synced.expect(0).says("argocd.argoproj.io/hook: Sync").says("--retire=least-quorate-3,");
    ok!("a rollback and a reverted commit have their jobs");

    let render = "helm template $CHART --set secret.existing=given,readinessProbe.timeoutSeconds=9";
    let manifest = api.run(&format!("{render},image.tag=prod")).await.expect(0);
    let manifest = manifest.says("--reserve").says(r#""--ready","--timeout"#).stdout;
    assert!(!manifest.contains("rollback"), "kubectl would run these hooks at once");
    for value in ["previousReplicas=5", "argocd=true"] {
        api.run(&format!("{render},image.tag=prod,{value}")).await.expect(0).says(r#""resize""#);
    }
    ok!("an image with any tag gets the permit and the scaling jobs");

    restore_modes(api).await;

    std::fs::write("many.yaml", MANY).expect("a file");
    let install = "helm install many $CHART --values many.yaml";
    refused(
        "its own destination",
        api.run(&format!("{install} --set clone.from=s3://b/p/,backups.destination=s3://b/p")).await,
    );
    assert_eq!(api.run(install).await.expect(0).stderr, "", "the API server has warnings");
    let pod = api.get("statefulset many-quorate").await["spec"]["template"]["spec"].take();
    let container = &pod["containers"][0];
    assert!(pod["securityContext"]["runAsUser"].is_null());
    assert_eq!(container["securityContext"]["readOnlyRootFilesystem"], false);
    let rules = &pod["affinity"]["podAntiAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"];
    assert_eq!(rules.as_array().map(Vec::len), Some(2));
    assert!(container["args"].to_string().contains(r#""--at=2000000001""#));

    assert!(container["args"].to_string().contains("--confirm-move"));
    let copy = api.run("helm template many $CHART --values many.yaml --namespace staging").await.expect(0);
    assert!(!copy.stdout.contains("--confirm-move"), "the values confirm a copy too");
    api.run("helm get hooks many | kubectl create --dry-run=server --filename -").await.expect(0);

    let parent = r#"mkdir -p parent/charts; cp -r $CHART parent/charts/
        echo '{apiVersion: v2, name: shop, version: 1.0.0, dependencies: [
            {name: quorate, version: ">=0.0.0-0", alias: locks, condition: locks.enabled},
            {name: quorate, version: ">=0.0.0-0", alias: jobs}]}' >parent/Chart.yaml
        helm install shop parent --set locks.secret.existing=given,jobs.secret.existing=given,locks.nameOverride=locks
        kubectl get statefulsets shop-locks shop-quorate"#;
    api.run(parent).await.expect(0);
    ok!("the API server accepts the other values, and a parent that has the chart twice");
}

async fn restore_modes(api: &Api) {
    let render = "helm template $CHART --set secret.existing=given,backups.destination=s3://b/p";
    // `--reuse-values` from 0.6.0 has that chart's default, and lacks `asksByDefault`.
    for (values, mode) in [
        ("replicas=3", "ask"),
        ("backups.restoreMode=null", "ask"),
        ("backups.restoreMode=auto", "auto"),
        ("backups.restoreMode=auto,backups.asksByDefault=null", "ask"),
        ("env.QUORATE_RESTORE_MODE=auto,backups.asksByDefault=null", "auto"),
    ] {
        let manifest = api.run(&format!("{render},{values}")).await.expect(0);
        manifest.says(&format!(r#""QUORATE_RESTORE_MODE", value: "{mode}""#));
    }
    ok!("the pods restore unattended only if that was chosen with this chart");

    api.run(render).await.expect(0).says("resource: limits.memory");
    let given = api.run(&format!("{render},env.QUORATE_MEMORY=1GiB")).await.expect(0);
    assert_eq!(given.stdout.matches("QUORATE_MEMORY").count(), 1, "{}", given.stdout);
    ok!("a pod gets its memory limit, unless the values set one");
}

/// Upgrades to this number of replicas, and returns the hooks with their arguments.
async fn hooks_at(api: &Api, replicas: u8) -> String {
    let found = format!(
        "{}; helm get hooks least | sed -E '/(pre|post)-rollback/,/^---/d' |
            grep -Eo '(pre|post)-upgrade|\"(resize|[0-9]|--best-effort|--drain.*|--retire.*)\"$' | xargs || true",
        scale(replicas)
    );
    api.run(&found).await.expect(0).stdout.trim().to_owned()
}

fn scale(replicas: u8) -> String {
    format!("helm upgrade least $CHART --no-hooks --reuse-values --set replicas={replicas} >/dev/null")
}
