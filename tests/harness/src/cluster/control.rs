//! Stops and starts the servers of every shape.

use std::process::ExitStatus;

use super::{Cluster, Shape};
use crate::family::kill_and_wait;
use crate::process::kill;
use crate::{Signal, cli};

impl Cluster {
    /// Kills a server, or a whole node, and waits for its end. It stays down.
    pub fn kill9(&self, name: &str) {
        let server = self.server(name);
        server.kill9();
        match self.setup.shape {
            Shape::Nodes => server.family.kill(),
            Shape::Dev if server.server_pid().is_some() => {
                cli::blocking(&mut self.command(&["dev", "kill", name, "--stay"])).expect(0);
            }
            Shape::Bare | Shape::Dev => {}
        }
    }

    /// Kills all servers as simultaneously as possible.
    pub fn kill9_all(&self) {
        std::thread::scope(|scope| {
            for name in self.servers.keys() {
                scope.spawn(|| self.kill9(name));
            }
        });
    }

    /// Kills only the process of `quorate server`. Its detector, if it has one, restarts it.
    pub fn crash(&self, name: &str) {
        match self.setup.shape {
            Shape::Bare => self.kill9(name),
            Shape::Dev | Shape::Nodes => kill_and_wait(&[self.server_pid(name)]),
        }
    }

    fn server_pid(&self, name: &str) -> u32 {
        self.server(name).server_pid().unwrap_or_else(|| panic!("{name} does not run"))
    }

    /// Starts the process with its old name, ports and directory. Does not wait until it is ready.
    pub fn start_server(&self, name: &str) {
        let flags = Vec::from_iter(self.setup.flags.iter().map(String::as_str));
        match self.setup.shape {
            Shape::Bare => self.start_bare(name),
            Shape::Dev => self.server(name).start(self.command(&["dev", "start", name])),
            Shape::Nodes => self.server(name).start(self.server(name).node(&flags)),
        }
    }

    /// Starts the process and waits until the server is ready.
    pub async fn restart(&self, name: &str) {
        self.start_server(name);
        self.wait_ready(name).await;
    }

    /// Starts all processes and waits until the servers are ready.
    pub async fn restart_all(&self) {
        self.names().iter().for_each(|name| self.start_server(name));
        for name in self.names() {
            self.wait_ready(&name).await;
        }
    }

    pub fn pause(&self, name: &str) {
        self.signal(name, Signal::STOP);
    }

    pub fn resume(&self, name: &str) {
        self.signal(name, Signal::CONT);
    }

    fn signal(&self, name: &str, signal: Signal) {
        match self.setup.shape {
            Shape::Bare => self.server(name).signal(signal),
            Shape::Dev => assert!(kill(signal, self.server_pid(name)), "{name} has ended"),
            Shape::Nodes => self.server(name).family.signal(signal),
        }
    }

    /// Sends SIGTERM to a bare server or a node, and waits for its end.
    pub async fn terminate(&self, name: &str) -> ExitStatus {
        self.server(name).signal(Signal::TERM);
        self.ended(name).await
    }

    /// Waits until a bare server or a node exits.
    pub async fn ended(&self, name: &str) -> ExitStatus {
        self.server(name).wait().await
    }

    /// Kills the server and deletes its directory. The next start joins the cluster as a learner
    /// with a new node id; [`Cluster::settle`] makes it a voter again. A node needs [`Cluster::join`].
    pub fn wipe(&self, name: &str) {
        self.kill9(name);
        std::fs::remove_dir_all(&self.server(name).data).expect("the server's directory");
    }
}
