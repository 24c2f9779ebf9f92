//! The cluster of a drill: secured nodes with default settings, scheduled backups and a proxy.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use quorate_client::ClientBuilder;
use quorate_harness::cli::Run;
use quorate_harness::dns::Dns;
use quorate_harness::http::{Http, Keys};
use quorate_harness::{Cluster, Port, Setup, program, until};
use tokio::sync::watch;

use crate::ballast::Ballast;
use crate::calm::{self, Calm};
use crate::nginx::{self, Nginx};
use crate::plan::Plan;
use crate::schedule::Kind;
use crate::timeline::{Timeline, Trouble};
use crate::weather::Detour;

/// Enough for the longest log, and for the free space below which the doctor warns.
const DISK: u64 = 2 << 30;
/// The memory of each server in the hard drill. Its keys fill about half of the data's share.
pub(crate) const MEMORY: u64 = 1 << 30;
/// The files with the proxy's self-signed certificate and its key.
pub(crate) const PROXY_CA: &str = "proxy.pem";
pub(crate) const PROXY_KEY: &str = "proxy.key";
/// The file with the token that rotates. The programs that hold locks and jobs share it.
pub(crate) const HOLDER_TOKEN_FILE: &str = "holder.token";
/// The TTL of their locks, and the lease of their workers.
pub(crate) const HOLDER_TTL: Duration = Duration::from_secs(8);

pub(crate) struct Site {
    /// Its own clients keep the first CA. Use [`Site::http`] and [`Site::client`] instead.
    pub(crate) cluster: Cluster,
    pub(crate) dns: Option<Dns>,
    pub(crate) detour: Option<Detour>,
    pub(crate) timeline: Timeline,
    /// All machines share this directory.
    pub(crate) backups: PathBuf,
    pub(crate) proxy: Port,
    /// The proxy of the hard drill.
    pub(crate) nginx: Option<Nginx>,
    /// Without nginx, this stops and starts the drill's own proxy.
    pub(crate) proxy_runs: watch::Sender<bool>,
    /// The data and the load of the hard drill.
    pub(crate) ballast: Option<Ballast>,
    /// Those of the calm drill.
    pub(crate) calm: Option<Calm>,
    /// Whether the program has the service `buggy`, whose calls may panic.
    pub(crate) is_buggy: bool,
    upgrading: AtomicBool,
}

impl Site {
    pub(crate) async fn new(plan: &Plan) -> Self {
        let mut setup = Setup::nodes(plan.nodes).production_timing().env("QUORATE_ALLOW_HOST", nginx::NAME);
        if let Some(reserve) = &plan.disk_reserve {
            setup = setup.env("QUORATE_DISK_RESERVE", reserve);
        }
        if plan.calm {
            // Otherwise a new disk would be refilled from the log.
            setup = setup.env("QUORATE_LOG_KEEP", "10");
        }
        let cluster = Cluster::new(Setup { redis: true, has_secret: plan.hard, ..setup }).await;
        let (backups, upgrading) = (cluster.dir().join("backups"), plan.release.is_some().into());
        let (timeline, proxy_runs) = (Timeline::start(), watch::Sender::new(true));
        timeline.record().left_out.clone_from(&plan.left_out);
        timeline.record().is_hard = plan.hard;
        let proxy = Port::reserve();
        create_certificate(&proxy.host, cluster.dir());
        Self {
            cluster,
            dns: None,
            detour: None,
            timeline,
            backups,
            proxy,
            nginx: None,
            proxy_runs,
            ballast: None,
            calm: None,
            is_buggy: plan.buggy,
            upgrading,
        }
    }

    pub(crate) async fn launch(&mut self, plan: &Plan) {
        self.dns = plan.has_network.then(|| self.cluster.use_host_names());
        if plan.kinds.iter().any(|kind| kind.needs_detour()) {
            self.detour = Some(Detour::new(self.cluster.net(), plan.nodes as u8));
        }
        if plan.has_disks {
            self.cluster.use_disks(DISK);
        }
        if plan.hard || plan.calm {
            self.cluster.use_memory(if plan.hard { MEMORY } else { calm::MEMORY });
        }
        if plan.hard
            || plan.calm
            || plan.kinds.iter().any(|kind| matches!(kind, Kind::SlowDisk | Kind::SlowSyncs))
        {
            self.cluster.use_preloaded_faults();
        }
        for name in self.cluster.names() {
            self.cluster.server_mut(&name).program = self.cluster.dir().join(format!("quorate-{name}"));
            self.install(&name, &plan.release.clone().unwrap_or_else(program));
        }
        self.cluster.launch().await;
        self.cluster.settled().await;
        if plan.hard {
            self.nginx = Some(Nginx::new(self.cluster.dir()));
            self.run_proxy(true).await;
            self.ballast = Some(Ballast::load(self).await);
        }
        if plan.calm {
            self.calm = Some(Calm::load(self).await);
        }
        self.schedule_backups().await;
        self.issue_token("create holder --allow locks:holder*=write --allow jobs:holder*=write").await;
    }

    pub(crate) async fn run_proxy(&self, runs: bool) {
        match &self.nginx {
            Some(nginx) if runs => nginx.start(self),
            Some(nginx) => nginx.stop().await,
            None => _ = self.proxy_runs.send_replace(runs),
        }
    }

    /// Tells the proxy about new addresses or a new CA.
    pub(crate) fn reload_proxy(&self) {
        self.nginx.iter().for_each(|nginx| nginx.reload(self));
    }

    /// Whether the cluster holds more than the few keys of the mixed load.
    pub(crate) fn has_much_data(&self) -> bool {
        self.ballast.is_some() || self.calm.is_some()
    }

    /// Whether the cluster's version has an archive.
    pub(crate) async fn has_archive(&self) -> bool {
        let client = self.client().build().expect("a client");
        let read = async || client.version().await.map_err(|error| error.to_string());
        until("the cluster reports its version", read).await.version >= 4
    }

    async fn schedule_backups(&self) {
        let keep = if self.has_archive().await { "3,2h --continuous" } else { "3" };
        let every = if self.has_much_data() { "1m" } else { "15s" };
        self.must(&format!("backup schedule --every {every} --to {} --keep {keep}", self.backups.display()))
            .await;
    }

    /// Runs `quorate token WORDS > FILE` for the holders. As in a shell, the file is empty meanwhile.
    pub(crate) async fn issue_token(&self, words: &str) {
        let file = self.cluster.dir().join(HOLDER_TOKEN_FILE);
        quorate_tls::write_private(&file, b"").expect("a file");
        fs::write(file, self.must(&format!("token {words}")).await.stdout).expect("a file");
    }

    /// The machine's next commands use `program`.
    pub(crate) fn install(&self, name: &str, program: &Path) {
        let link = self.cluster.dir().join("installing");
        std::os::unix::fs::symlink(program, &link).expect("a link");
        fs::rename(link, &self.cluster.server(name).program).expect("the machine's program");
    }

    /// Whether the cluster may still behave as the last release does.
    pub(crate) fn is_upgrading(&self) -> bool {
        self.upgrading.load(Ordering::Relaxed)
    }

    pub(crate) async fn finalize(&self) {
        self.must("cluster upgrade finalize").await;
        self.upgrading.store(false, Ordering::Relaxed);
        self.schedule_backups().await;
    }

    /// The clients' copy of the CA's certificate.
    pub(crate) fn ca(&self) -> PathBuf {
        self.cluster.dir().join("ca.pem")
    }

    /// Gives the clients the certificate of a new CA.
    pub(crate) fn distribute_ca(&self) {
        let copy = self.ca().with_extension("new");
        fs::copy(self.cluster.server("S1").data.join("ca.pem"), &copy).expect("the new certificate");
        fs::rename(copy, self.ca()).expect("the clients' file");
        self.reload_proxy();
    }

    /// Gives the nodes the secret of a new CA, if they have a secret.
    pub(crate) async fn replace_secret(&self) {
        if self.cluster.setup.has_secret {
            let data = self.cluster.server("S1").data.to_string_lossy();
            let secret = self.cluster.run(&["node", "secret", "--data", &data]).await.expect(0).stdout;
            let copy = self.cluster.dir().join("new.secret");
            quorate_tls::write_private(&copy, secret.as_bytes()).expect("a file");
            fs::rename(copy, self.cluster.dir().join("cluster.secret")).expect("the nodes' file");
        }
    }

    pub(crate) fn http(&self) -> Http {
        Http::with_keys(&Keys::read(self.cluster.dir()))
    }

    pub(crate) fn client(&self) -> ClientBuilder {
        self.cluster.client().ca_pem(Keys::read(self.cluster.dir()).ca)
    }

    pub(crate) fn healthy(&self) -> Vec<String> {
        let unhealthy = self.timeline.record().unhealthy_at(self.timeline.now());
        self.cluster.names().into_iter().filter(|name| !unhealthy.contains(name)).collect()
    }

    pub(crate) fn reachable(&self) -> Vec<String> {
        let (mut names, record) = (self.cluster.names(), self.timeline.record());
        for away in record.failures_at(self.timeline.now()).filter(|it| it.trouble == Trouble::Away) {
            names.retain(|name| *name != away.machine);
        }
        names
    }

    /// Repeats an administrator's command on the healthy machines until it succeeds.
    pub(crate) async fn must(&self, line: &str) -> Run {
        let mut machines = self.healthy().into_iter().cycle();
        let attempt =
            async || self.cluster.admin(&machines.next().ok_or("all have failed")?, line).await.ok();
        until(&format!("`{line}` succeeds"), attempt).await
    }
}

/// Writes [`PROXY_CA`] and [`PROXY_KEY`].
fn create_certificate(host: &str, dir: &Path) {
    let own = rcgen::generate_simple_self_signed([host.to_owned()]).expect("a certificate");
    let write = |file, label, der: &[u8]| {
        let pem =
            format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", BASE64_STANDARD.encode(der));
        fs::write(dir.join(file), pem).expect("a file");
    };
    write(PROXY_CA, "CERTIFICATE", own.cert.der());
    write(PROXY_KEY, "PRIVATE KEY", &own.signing_key.serialize_der());
}
