//! Faults of networks and disks. Each needs its `use_…` before [`Cluster::launch`].

use std::fs::File;
use std::process::Command;
use std::time::Duration;

use super::Cluster;
use crate::disk::Disk;
use crate::dns::Dns;
use crate::net::{Net, system};

impl Cluster {
    /// Gives each server a machine of the [`Net`], which it creates if there is none.
    pub fn use_namespaces(&mut self) {
        let net = self.net.take().unwrap_or_else(|| Net::new(self.servers.len() as u8));
        for (n, server) in (1..).zip(self.servers.values_mut()) {
            server.wrapper = net.wrapper(n);
            server.move_to(net.host(n));
        }
        self.net = Some(net);
    }

    /// As [`Cluster::use_namespaces`], but S1 has the host name `s1.test`. All machines use the
    /// default ports, so an outdated address can lead to the wrong node.
    pub fn use_host_names(&mut self) -> Dns {
        self.use_namespaces();
        let dns = Dns::start(self.net());
        for (name, server) in &mut self.servers {
            let ports = [&mut server.listen, &mut server.peer].into_iter().chain(&mut server.control);
            ports.zip([8001, 9001, 8201, 8101, 8102]).for_each(|(port, default)| port.number = default);
            dns.set(name, &server.listen.host);
            server.move_to(format!("{}.test", name.to_lowercase()));
        }
        dns
    }

    /// Gives each server a disk of its own.
    pub fn use_disks(&mut self, bytes: u64) {
        for (name, server) in &mut self.servers {
            server.data = server.disk.insert(Disk::new(bytes)).path().join(name);
        }
    }

    /// Compiles a C file of the checkout, and returns the value for `LD_PRELOAD`.
    pub fn compile_preload(&self, source: &str) -> String {
        let library = format!("{}/{}.so", self.dir().display(), source.replace('/', "-"));
        system(Command::new("cc").args(["-shared", "-fPIC", "-o", &library]).arg(crate::root().join(source)))
            .expect("a C compiler");
        library
    }

    /// Prepares [`Cluster::delay_syncs`], the other delays, and [`Cluster::advance_clock`]. Needs a C
    /// compiler, but not root. A frozen file system would be more realistic, but would outlast a killed test.
    pub fn use_preloaded_faults(&mut self) {
        let dir = self.dir().display().to_string();
        let library = self.compile_preload("tests/harness/src/cluster/faults.c");
        for (name, server) in &mut self.servers {
            server.env.push(("LD_PRELOAD".to_owned(), library.clone()));
            server.env.push(("SYNC_DELAY".to_owned(), format!("{dir}/{name}.delay")));
            server.env.push(("READ_DELAY".to_owned(), format!("{dir}/{name}.read-delay")));
            server.env.push(("SNAPSHOT_DELAY".to_owned(), format!("{dir}/{name}.snapshot-delay")));
            server.env.push(("CLOCK_AHEAD".to_owned(), format!("{dir}/{name}.ahead")));
        }
    }

    /// Also applies to the syncs that are waiting.
    pub fn delay_syncs(&self, name: &str, delay: Duration) {
        self.set_delay(&format!("{name}.delay"), delay);
    }

    pub fn delay_reads(&self, name: &str, delay: Duration) {
        self.set_delay(&format!("{name}.read-delay"), delay);
    }

    /// Each MiB of a snapshot that the server writes takes this long.
    pub fn delay_snapshots(&self, name: &str, delay: Duration) {
        self.set_delay(&format!("{name}.snapshot-delay"), delay);
    }

    /// Steps the machine's wall clock to this far ahead of the true time, in whole seconds.
    pub fn advance_clock(&self, name: &str, ahead: Duration) {
        self.set_delay(&format!("{name}.ahead"), ahead);
    }

    fn set_delay(&self, file: &str, delay: Duration) {
        let file = File::create(self.dir().join(file));
        file.and_then(|file| file.set_len(delay.as_millis() as u64)).expect("a file");
    }

    pub fn net(&self) -> &Net {
        self.net.as_ref().expect("a cluster in namespaces")
    }

    pub fn disk(&self, name: &str) -> &Disk {
        self.server(name).disk.as_ref().expect("a cluster with disks")
    }

    /// The number of the server's machine in the [`Net`].
    pub fn machine(&self, name: &str) -> u8 {
        self.servers.keys().position(|other| other == name).expect("a server") as u8 + 1
    }

    /// Plugs the machine's cable in, or pulls it. On loopback, it has none.
    pub fn plug(&self, name: &str, is_in: bool) {
        if let Some(net) = &self.net {
            net.link(self.machine(name), is_in);
        }
    }

    /// Drops everything that `from` sends to `to`, or stops dropping it.
    pub fn mute(&self, from: &str, to: &str, mute: bool) {
        self.net().mute(self.machine(from), self.machine(to), mute);
    }

    /// The machines stop together, leave their connections half open, and lose what is not synced.
    pub fn power_off(&self, names: &[&str]) {
        names.iter().for_each(|name| self.pause(name));
        for name in names {
            self.plug(name, false);
            self.kill9(name);
            self.server(name).disk.iter().for_each(Disk::lose_unsynced);
        }
    }

    pub fn power_on(&self, name: &str) {
        self.plug(name, true);
        self.start_server(name);
    }
}
