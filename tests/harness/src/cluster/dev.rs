//! Launches a cluster with `quorate dev up`.

use std::path::PathBuf;

use super::Cluster;
use crate::http::Keys;
use crate::port::dev::{GFD, HTTP, LFD, PEER, REDIS, RM};
use crate::{Port, Server, cli};

impl Cluster {
    pub(super) fn dev_dir(&self) -> PathBuf {
        self.dir().join("dev")
    }

    /// Gives the servers the ports and files that `quorate dev` will choose.
    pub(super) fn place_as_dev(&mut self) {
        let (base, dir) = (Port::reserve_base(), self.dev_dir());
        let mut witness = Server::new("W", &dir);
        for (n, server) in (0..).zip([&mut witness].into_iter().chain(self.servers.values_mut())) {
            (server.listen, server.peer) = (base.plus(HTTP + n), base.plus(PEER + n));
            server.redis = server.redis.is_some().then(|| base.plus(REDIS + n));
            server.control = vec![base.plus(LFD + n), base.plus(GFD), base.plus(RM)];
            server.data = dir.join(&server.name).join("data");
            let detector = format!("LFD{}", server.name.trim_start_matches('S'));
            server.log = dir.join(if self.setup.is_managed() { &detector } else { &server.name }).join("log");
        }
        (witness.listen, witness.secured) = (base, self.setup.secured);
        self.witness = Some(witness);
    }

    pub(super) async fn launch_dev(&mut self) {
        let (servers, base) = (self.setup.servers.to_string(), self.server("W").listen.number.to_string());
        let mut up = self.command(&["dev", "up", &servers, "--base-port", &base]);
        up.args(self.setup.secured.then_some("--tls")).args(self.setup.redis.then_some("--redis"));
        up.args(&self.setup.flags);
        cli::run(up).await.expect(0);
        if self.setup.secured {
            self.use_keys(Keys::read(&self.dev_dir().join("keys")));
        }
    }
}
