//! Where a node runs, and the commands that work there as they are printed.

use std::path::Path;

use quorate_storage::fence::HELD;
use quorate_text::shell;

use super::commands::SYSTEM_DATA;

/// One node, and what starts it.
pub struct Place<'a> {
    name: &'a str,
    dir: &'a Path,
    runner: Runner<'a>,
}

enum Runner<'a> {
    Person,
    Systemd,
    Kubernetes { pod: &'a str, namespace: &'a str },
}

impl<'a> Place<'a> {
    /// `peer` is the node's `HOST:PORT`, and `dir` its data directory. A pod is known by its DNS name. For
    /// systemd, this assumes that all machines are set up like this one.
    pub fn new(name: &'a str, peer: &'a str, dir: &'a Path) -> Self {
        let runner = match Vec::from_iter(peer.split(['.', ':']))[..] {
            [pod, _, namespace, "svc", ..] => Runner::Kubernetes { pod, namespace },
            _ if dir == Path::new(SYSTEM_DATA) && Path::new("/run/systemd/system").exists() => {
                Runner::Systemd
            }
            _ => Runner::Person,
        };
        Self { name, dir, runner }
    }

    pub(super) fn is_pod(&self) -> bool {
        matches!(self.runner, Runner::Kubernetes { .. })
    }

    /// Adds a comment that says where to run the command.
    pub(super) fn located(&self, command: &str) -> String {
        if self.is_pod() { command.to_owned() } else { format!("{command}  # on {}", self.name) }
    }

    /// Starts or restarts the node.
    pub fn start(&self) -> String {
        match self.runner {
            Runner::Person => format!("quorate node --data {}", shell::path(self.dir)),
            Runner::Systemd => "sudo systemctl restart quorate-node".to_owned(),
            Runner::Kubernetes { pod, namespace } => kubectl(namespace, "delete pod", pod),
        }
    }

    /// Shows the space on the node's disk. `columns` has further flags for `df`, which an image may lack.
    pub fn free_space(&self, columns: &str) -> String {
        match self.runner {
            Runner::Kubernetes { pod, namespace } => {
                kubectl(namespace, "describe pvc", &format!("data-{pod}"))
            }
            _ => format!("df -h{columns} {}", shell::path(self.dir)),
        }
    }

    pub(super) fn log(&self) -> Option<String> {
        match self.runner {
            Runner::Person => None,
            Runner::Systemd => Some("sudo journalctl -u quorate-node -n 50".to_owned()),
            Runner::Kubernetes { pod, namespace } => Some(kubectl(namespace, "logs --tail 50", pod)),
        }
    }

    /// For a node that does not answer at all. Kubernetes starts a pod by itself.
    pub(super) fn if_silent(&self) -> Vec<String> {
        match self.runner {
            Runner::Kubernetes { pod, namespace } => {
                [kubectl(namespace, "describe pod", pod)].into_iter().chain(self.log()).collect()
            }
            _ => vec![self.start()],
        }
    }

    /// For a node whose server has exited.
    pub(super) fn if_down(&self) -> Vec<String> {
        [self.free_space("")].into_iter().chain(self.log()).chain(self.restart()).collect()
    }

    /// For a node whose server is held down.
    pub(super) fn if_held(&self) -> Vec<String> {
        let remove = format!("rm {}", shell::path(self.dir.join(HELD)));
        let remove = match self.runner {
            Runner::Person => Some(remove),
            Runner::Systemd => Some(format!("sudo {remove}")),
            // The chart's image has no `rm`.
            Runner::Kubernetes { .. } => None,
        };
        self.log().into_iter().chain(remove).chain(self.restart()).collect()
    }

    /// For a pod that others cannot reach.
    pub(super) fn network_rules(&self) -> Option<String> {
        let Runner::Kubernetes { namespace, .. } = self.runner else { return None };
        Some(kubectl(namespace, "get", "networkpolicies,endpointslices"))
    }

    /// Makes this node the survivor of the cluster.
    pub(super) fn recover(&self, cluster_id: &str, revision: u64) -> Vec<String> {
        let request = format!("{cluster_id}:{}:{revision}", self.name);
        let setting = shell::quote(format!("QUORATE_RECOVER={request}"));
        match self.runner {
            Runner::Person => vec![format!("{} --recover {}", self.start(), shell::quote(request))],
            Runner::Systemd => {
                // The file may not end with a newline.
                vec![
                    format!("printf '\\n%s\\n' {setting} | sudo tee -a /etc/quorate/quorate.env"),
                    self.start(),
                ]
            }
            Runner::Kubernetes { pod, namespace } => {
                let set = pod.rsplit_once('-').map_or(pod, |(set, _)| set);
                vec![format!("{} {setting}", kubectl(namespace, "set env statefulset", set)), self.start()]
            }
        }
    }

    /// A person must stop the node first, so there is no single command.
    fn restart(&self) -> Option<String> {
        (!matches!(self.runner, Runner::Person)).then(|| self.start())
    }
}

fn kubectl(namespace: &str, action: &str, object: &str) -> String {
    format!("kubectl -n {} {action} {}", shell::quote(namespace), shell::quote(object))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pod_is_known_by_its_dns_name() {
        let place = |peer| Place::new("db-0", peer, Path::new("/d"));
        for peer in ["db-0.db-peers.shop.svc.cluster.local:9001", "db-0.db-peers.shop.svc:9001"] {
            let commands = ["kubectl -n shop set env statefulset db", "kubectl -n shop delete pod db-0"];
            assert!(
                place(peer).recover("c", 7).iter().zip(commands).all(|(is, start)| is.starts_with(start))
            );
        }
        for peer in ["", "10.0.0.1:9001", "db-0.example.org:9001"] {
            assert_eq!(place(peer).recover("c", 7), ["quorate node --data /d --recover c:db-0:7"]);
        }
    }
}
