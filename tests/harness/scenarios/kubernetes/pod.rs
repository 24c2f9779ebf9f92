//! Does with runc what a kubelet would do with a pod's specification.

use std::path::{Path, PathBuf, absolute};
use std::process::Command;
use std::{fs, iter};

use quorate_harness::cli::{self, Run};
use quorate_harness::net::Net;
use quorate_harness::{Process, program, root};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::operator::{build_image, sh};

/// What a machine leaves to its pods. That is the memory limit of a container without one.
const ALLOCATABLE_BYTES: &str = "4294967296";

/// The minimal image, unpacked.
pub(super) struct Image {
    files: PathBuf,
    config: Value,
}

impl Image {
    pub(super) async fn build() -> Self {
        let unpack = "podman image mount quorate >image.path; podman image inspect quorate";
        let config = build_image(root(), &program(), "quorate", unpack).await.json()[0].take();
        Self { files: fs::read_to_string("image.path").expect("a file").trim().into(), config }
    }

    pub(super) fn health_check(&self) -> Vec<String> {
        let mut test = texts(&self.config["Healthcheck"]["Test"]);
        assert_eq!(test.remove(0), "CMD", "the image has no shell");
        test
    }
}

fn texts(list: &Value) -> Vec<String> {
    Vec::deserialize(list).expect("a list of texts")
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn text(value: &Value) -> &str {
    value.as_str().expect("a text")
}

/// The volume `data` is `NAME/data`. Others are shared, and in `volumes/`.
pub(super) struct Pod {
    pub(super) name: String,
    /// The name in the DNS.
    pub(super) host: String,
    pub(super) machine: u8,
    spec: Value,
    process: Process,
}

impl Pod {
    pub(super) async fn new(host: &str, machine: u8, workload: &Value) -> Self {
        let name = host.split('.').next().expect("a label").to_owned();
        let (spec, process) =
            (workload["spec"]["template"]["spec"].clone(), Process::new(&name, Path::new(".")));
        let pod = Self { name, host: host.to_owned(), machine, spec, process };
        pod.wipe().await;
        pod
    }

    /// Takes effect at the next start.
    pub(super) fn update(&mut self, workload: &Value) {
        self.spec = workload["spec"]["template"]["spec"].clone();
    }

    fn container(&self) -> &Value {
        &self.spec["containers"][0]
    }

    pub(super) fn volume(&self) -> PathBuf {
        absolute(format!("{}/data", self.name)).expect("the current directory")
    }

    /// Gives the pod a new volume, which belongs to root and the pod's group, as a new disk does.
    pub(super) async fn wipe(&self) {
        let (path, group) = (self.volume(), &self.spec["securityContext"]["fsGroup"]);
        let path = path.display();
        sh(&format!("rm -rf {path}; install -d -m 2775 -g {group} {path} {path}/lost+found")).await.expect(0);
    }

    pub(super) fn start(&self, image: &Image, net: &Net) {
        let hosts = format!("127.0.0.1 localhost\n{} {} {}\n", net.host(self.machine), self.host, self.name);
        fs::write(format!("{}/hosts", self.name), hosts).expect("a file");
        let resolver = fs::read("/etc/resolv.conf").expect("a file");
        fs::write(format!("{}/resolv.conf", self.name), resolver).expect("a file");
        fs::write(format!("{}/config.json", self.name), self.runtime_spec(image, net).to_string())
            .expect("a file");
        self.process.start(runc(&["run", "--bundle", &self.name, &self.name]));
    }

    fn runtime_spec(&self, image: &Image, net: &Net) -> Value {
        let (container, user, image_config) =
            (self.container(), &self.spec["securityContext"], &image.config["Config"]);
        let variables = items(&container["env"]).map(|it| {
            let is_memory = it["valueFrom"]["resourceFieldRef"]["resource"] == "limits.memory";
            format!(
                "{}={}",
                text(&it["name"]),
                if is_memory { ALLOCATABLE_BYTES } else { text(&it["value"]) }
            )
        });
        let bind = |source: PathBuf, target: &str, mode: &str| json!({"source": source, "destination": target, "type": "bind", "options": ["bind", mode]});
        let mut mounts = vec![
            json!({"destination": "/proc", "type": "proc", "source": "proc"}),
            json!({"destination": "/dev", "type": "tmpfs", "source": "tmpfs", "options": ["mode=755"]}),
            bind("resolv.conf".into(), "/etc/resolv.conf", "ro"),
            bind("hosts".into(), "/etc/hosts", "ro"),
        ];
        mounts.extend(items(&container["volumeMounts"]).map(|mount| {
            let source = match text(&mount["name"]) {
                "data" => self.volume(),
                shared => absolute(format!("volumes/{shared}")).expect("the current directory"),
            };
            bind(source, text(&mount["mountPath"]), if mount["readOnly"] == true { "ro" } else { "rw" })
        }));
        let network = json!({"type": "network", "path": format!("/run/netns/{}", net.name(self.machine))});
        let own = ["pid", "mount", "uts", "ipc"].map(|kind| json!({"type": kind}));
        json!({
            "ociVersion": "1.0.2",
            "hostname": self.name,
            "root": {"path": image.files, "readonly": container["securityContext"]["readOnlyRootFilesystem"]},
            "process": {
                "args": ([texts(&image_config["Entrypoint"]), texts(&container["args"])].concat()),
                "env": Vec::from_iter(texts(&image_config["Env"]).into_iter().chain(variables)),
                "cwd": "/",
                "user": {"uid": user["runAsUser"], "gid": user["runAsGroup"]},
                "noNewPrivileges": true,
            },
            "mounts": mounts,
            "linux": {"namespaces": Vec::from_iter(iter::once(network).chain(own))},
        })
    }

    pub(super) async fn exec(&self, words: &[String]) -> Run {
        let mut command = runc(&["exec", &self.name]);
        command.args(words);
        cli::run(command).await
    }

    /// Runs the `livenessProbe` or the `readinessProbe`.
    pub(super) async fn probe(&self, kind: &str) -> Run {
        self.exec(&texts(&self.container()[kind]["exec"]["command"])).await
    }

    /// Starts the hook that precedes a stop.
    pub(super) fn pre_stop(&self) -> Process {
        let mut command = runc(&["exec", &self.name]);
        command.args(texts(&self.container()["lifecycle"]["preStop"]["exec"]["command"]));
        Process::spawn("preStop", command)
    }

    pub(super) async fn stop(&self, signal: &str) -> Run {
        cli::run(runc(&["kill", &self.name, signal])).await.expect(0);
        self.finish().await
    }

    pub(super) fn last_line(&self) -> String {
        self.process.log().lines().last().unwrap_or_default().to_owned()
    }

    pub(super) async fn finish(&self) -> Run {
        self.process.finish().await
    }
}

/// Also removes the container's control groups, which outlive this program's namespaces.
impl Drop for Pod {
    fn drop(&mut self) {
        cli::blocking(&mut runc(&["delete", "--force", &self.name]));
    }
}

fn runc(words: &[&str]) -> Command {
    let mut command = cli::command("runc");
    command.args(words);
    command
}
