//! Launches a cluster with `quorate cluster init` and `quorate server`.

use super::Cluster;

impl Cluster {
    pub(super) async fn launch_bare(&mut self) {
        let names = self.names();
        self.server(&names[0]).init();
        if self.setup.secured {
            self.use_keys_of(&names[0]);
        }
        // Wait for the first server. Otherwise a new one might ask another that is joining too, and
        // wait some seconds for its reply.
        self.restart(&names[0]).await;
        if self.setup.secured {
            self.make_join_token().await;
        }
        names[1..].iter().for_each(|name| self.start_server(name));
    }

    /// Creates the token with which bare servers join this secured cluster from now on.
    pub async fn make_join_token(&mut self) {
        let file = self.dir().join("join.token").display().to_string();
        let token = self.cli("token create --server --uses 99").await.expect(0);
        std::fs::write(&file, token.stdout).expect("a file");
        if !self.setup.flags.contains(&file) {
            self.setup.flags.extend(["--token-file".to_owned(), file]);
        }
    }

    pub(super) fn start_bare(&self, name: &str) {
        let others = self.servers.values().filter(|server| server.name != name);
        let join: Vec<String> = others.map(|server| server.peer.address()).collect();
        self.server(name).serve(&join.join(","), &self.setup.flags);
    }
}
