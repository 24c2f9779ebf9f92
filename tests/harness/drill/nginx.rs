//! nginx with the configuration from the book.

use std::fs;
use std::path::{Path, PathBuf};

use quorate_harness::{Process, Signal, cli, root};

use crate::site::{PROXY_CA, PROXY_KEY, Site};

/// The name of the load balancer in the book.
pub(crate) const NAME: &str = "quorate.example";
const PAGE: &str = "docs/book/src/operations/security.md";
/// A load balancer has its own machine. Here it shares the cores with all servers and clients. Without the
/// priority, its one thread could not finish the handshakes after a restart before the clients give up.
const PROCESS: &str = "daemon off;\nuser root;\npid nginx.pid;\nworker_priority -10;\n";

/// Returns why nginx cannot run.
pub(crate) fn missing() -> Option<String> {
    cli::command("nginx").arg("-v").output().err().map(|error| format!("nginx: {error}"))
}

pub(crate) struct Nginx {
    process: Process,
    configuration: PathBuf,
}

impl Nginx {
    pub(crate) fn new(dir: &Path) -> Self {
        Self { process: Process::new("nginx", dir), configuration: dir.join("nginx.conf") }
    }

    pub(crate) fn start(&self, site: &Site) {
        self.configure(site);
        let mut command = cli::command("nginx");
        command.args(["-e", "stderr", "-p"]).arg(site.cluster.dir()).arg("-c").arg(&self.configuration);
        self.process.start(command);
    }

    pub(crate) async fn stop(&self) {
        self.process.stop(Signal::TERM).await;
    }

    pub(crate) fn reload(&self, site: &Site) {
        self.configure(site);
        self.process.signal(Signal::HUP);
    }

    /// Changes only the addresses and the paths in the book's block.
    fn configure(&self, site: &Site) {
        let page = fs::read_to_string(root().join(PAGE)).expect("the book");
        let block = page.split_once("```nginx\n").and_then(|(_, rest)| rest.split_once("```"));
        let block = block.expect("a block for nginx").0;
        let upstream = Vec::from_iter(block.lines().filter(|line| line.contains("10.0.0.1:"))).join("\n");
        let (cluster, net) = (&site.cluster, site.cluster.net());
        let hosts = cluster.names().into_iter().map(|name| net.host(cluster.machine(&name)));
        let upstreams = String::from_iter(hosts.map(|host| upstream.replace("10.0.0.1", &host) + "\n"));
        let others = Vec::from_iter(block.lines().filter(|line| !line.contains("10.0.0.")));
        let block = others
            .join("\n")
            .replace("upstream quorate {\n", &format!("upstream quorate {{\n{upstreams}"))
            .replace("listen 443", &format!("listen {}", site.proxy.address()))
            .replace("/etc/nginx/quorate.example.pem", PROXY_CA)
            .replace("/etc/nginx/quorate.example.key", PROXY_KEY)
            .replace("/etc/nginx/quorate-ca.pem", &site.ca().to_string_lossy());
        let temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
        let temporary = temporary.map(|kind| format!("{kind}_temp_path nginx-temp;\n")).concat();
        let text = format!("{PROCESS}events {{}}\nhttp {{\naccess_log off;\n{temporary}{block}\n}}\n");
        fs::write(&self.configuration, text).expect("a file");
    }
}
