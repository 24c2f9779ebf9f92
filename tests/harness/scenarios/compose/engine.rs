//! Gives each service what a container engine would: namespaces, volumes, a host name, and the user
//! and the variables of `deploy/Containerfile`. The program must be in its own mount namespace.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

use quorate_harness::cli::{self, Run};
use quorate_harness::family::read_proc;
use quorate_harness::net::Net;
use quorate_harness::process::kill;
use quorate_harness::{Process, Signal, root, until};
use serde::Deserialize;

use crate::common::words;
use crate::operator::sh;

pub(super) const BASE: &[&str] = &["deploy/compose.yaml"];
pub(super) const WITH_RESTORE: &[&str] = &["deploy/compose.yaml", "deploy/compose.restore.yaml"];

/// A service, as `docker-compose config` prints it.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Service {
    entrypoint: Option<Vec<String>>,
    command: Vec<String>,
    hostname: Option<String>,
    environment: BTreeMap<String, String>,
    volumes: Vec<Volume>,
}

#[derive(Deserialize)]
struct Volume {
    source: String,
    target: String,
}

struct Container {
    service: Service,
    machine: u8,
    process: Process,
}

pub(super) struct Engine {
    containers: BTreeMap<String, Container>,
    containerfile: String,
    net: Net,
}

async fn compose(files: &[&str], variables: &str, arguments: &str) -> Run {
    let program = "$(command -v docker-compose || echo docker compose)";
    let files = Vec::from_iter(files.iter().map(|file| format!("-f '{}'", root().join(file).display())));
    sh(&format!("{variables} {program} {} {arguments}", files.join(" "))).await.expect(0)
}

async fn services(files: &[&str], variables: &str) -> BTreeMap<String, Service> {
    let arguments = r"--profile front config --format json | sed 's/\$\$/$/g'";
    let config = compose(files, variables, arguments).await.json();
    BTreeMap::deserialize(&config["services"]).expect("the services")
}

impl Engine {
    pub(super) async fn new() -> Self {
        let by_default = compose(BASE, "", "config --services").await.stdout;
        assert!(!by_default.contains("front"), "the front end starts without its profile");
        let services = services(BASE, "").await;
        let prepare = "mount -t tmpfs run /run; install -d -m 777 /run/home
            echo 127.0.0.1 localhost >/run/hosts; mount --bind /run/hosts /etc/hosts";
        sh(prepare).await.expect(0);
        let net = Net::new(services.len() as u8);
        let containers = services.into_iter().zip(1..).map(|((name, service), machine)| {
            let process = Process::new(&name, Path::new("."));
            (name, Container { service, machine, process })
        });
        let text = std::fs::read_to_string(root().join("deploy/Containerfile")).expect("the Containerfile");
        let engine = Self { containers: containers.collect(), containerfile: text.replace("\\\n", ""), net };
        engine.create_missing_volumes().await;
        engine
    }

    async fn create_missing_volumes(&self) {
        let owned = words(self.image("install -d -o quorate"));
        for volume in self.containers.values().flat_map(|container| &container.service.volumes) {
            assert!(owned.contains(&volume.target), "the image's user does not own {}", volume.target);
            if !Path::new("/run/volumes").join(&volume.source).exists() {
                self.new_volume(&volume.source).await;
            }
        }
    }

    /// Reads these files, with these variables in the shell. They take effect at the next start.
    pub(super) async fn configure(&mut self, files: &[&str], variables: &str) {
        for (name, service) in services(files, variables).await {
            self.containers.get_mut(&name).expect("a service").service = service;
        }
        self.create_missing_volumes().await;
    }

    /// Makes `binary` the program of the image.
    pub(super) async fn install(&self, binary: &Path) {
        sh(&format!("install -D '{}' /run/bin/quorate", binary.display())).await.expect(0);
    }

    /// The rest of the Containerfile's last line that contains `words`.
    fn image(&self, words: &str) -> &str {
        self.containerfile.lines().rev().find_map(|line| line.split_once(words)).expect(words).1.trim()
    }

    pub(super) async fn new_volume(&self, name: &str) {
        let (path, user) = (format!("/run/volumes/{name}"), self.image("USER"));
        sh(&format!("rm -rf {path}; install -d -m 700 {path}; chown {user} {path}")).await.expect(0);
    }

    /// A command that runs its further arguments as process 1 of a container.
    fn enter(&self, name: &str) -> Command {
        let Container { service, machine, .. } = &self.containers[name];
        let host = service.hostname.as_deref().unwrap_or("container");
        let mut script = vec![format!("hostname {host}; mount -t tmpfs var /var; cd /")];
        for Volume { source, target } in &service.volumes {
            script.push(format!("mkdir -p {target}; mount --bind /run/volumes/{source} {target}"));
        }
        let (user, group) = self.image("USER").split_once(':').expect("a user and a group");
        script.push(format!(r#"exec setpriv --reuid {user} --regid {group} --clear-groups "$@""#));
        let mut command = cli::command("env");
        command.env_clear().env("PATH", "/run/bin:/usr/sbin:/usr/bin:/sbin:/bin").env("HOME", "/run/home");
        command.envs(self.image("ENV").split(' ').filter_map(|pair| pair.split_once('=')));
        command.envs(&service.environment).args(self.net.wrapper(*machine));
        command.args(words("unshare --mount --uts --pid --fork --mount-proc --kill-child"));
        command.args(["sh", "-ec", &script.join("\n"), "sh"]);
        command
    }

    pub(super) async fn exec(&self, name: &str, line: &str) -> Run {
        let mut command = self.enter(name);
        command.args(["sh", "-c", line]);
        cli::run(command).await
    }

    pub(super) async fn soon(&self, name: &str, line: &str) {
        until(&format!("`{line}` succeeds"), async || self.exec(name, line).await.ok()).await;
    }

    pub(super) async fn health(&self, name: &str) -> Run {
        self.exec(name, self.image("HEALTHCHECK").split_once(" CMD ").expect("a command").1).await
    }

    pub(super) async fn start(&self, name: &str) {
        self.start_with(name, &self.containers[name].service.command).await;
    }

    pub(super) async fn start_with(&self, name: &str, arguments: &[String]) {
        let Container { service, machine, process } = &self.containers[name];
        // As with Docker, a name does not resolve before its service has started.
        let entry = format!("{} {name}", self.net.host(*machine));
        sh(&format!("grep -qx '{entry}' /run/hosts || echo {entry} >>/run/hosts")).await.expect(0);
        let default = serde_json::from_str(self.image("ENTRYPOINT")).expect("a list");
        let mut command = self.enter(name);
        command.args(service.entrypoint.as_ref().unwrap_or(&default)).args(arguments);
        process.start(command);
    }

    /// Runs a service that ends by itself.
    pub(super) async fn complete(&self, name: &str) {
        self.start(name).await;
        self.containers[name].process.finish().await.expect(0);
    }

    /// Sends SIGTERM to process 1, the only child of `unshare`.
    pub(super) async fn stop(&self, name: &str) {
        let process = &self.containers[name].process;
        let is_child = |pid: &u32| read_proc(*pid, "status").contains(&format!("PPid:\t{}\n", process.pid()));
        kill(Signal::TERM, process.family.pids().into_iter().find(is_child).expect("the service runs"));
        process.finish().await.expect(0);
    }
}
