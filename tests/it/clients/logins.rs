//! A client uses the saved login only if its user can mean nothing else. The Rust client reads no login.

use std::path::Path;

use quorate_harness::family::Family;
use quorate_harness::{Cluster, Port, Setup, cli, driver};

use super::driver::{Settings, clients};

/// Returns a cluster whose directory has a login to it.
async fn logged_in() -> Cluster {
    let cluster = Cluster::with(Setup { secured: true, ..Setup::bare(1) }).await;
    let data = &cluster.server("S1").data;
    let mut login = cli::quorate_command();
    login.env("XDG_CONFIG_HOME", cluster.dir()).args(["login", &cluster.url("S1")]);
    login.arg("--ca").arg(data.join("ca.pem")).arg("--token-file").arg(data.join("admin.token"));
    cli::run(login).await.expect(0);
    cluster
}

/// Creates each client without servers. `refusal` is a part of the expected error.
async fn check(config: &Path, variable: Option<(&str, &str)>, refusal: Option<&str>) {
    let settings = Settings { servers: Vec::new(), name: "hits".to_owned(), ..Settings::at(String::new()) };
    for client in clients().into_iter().filter(|client| client != "rust") {
        let mut command = driver::command(&client).into_std();
        command.arg(serde_json::to_string(&settings).expect("JSON"));
        command.env("XDG_CONFIG_HOME", config).envs(variable);
        let run = cli::run(command).await;
        match refusal {
            Some(part) => run.expect(1).complains(&[part]),
            None => run.expect(0),
        };
    }
}

#[tokio::test]
#[ignore = "needs the Python and TypeScript clients"]
async fn a_client_does_not_choose_between_a_trial_cluster_and_the_login_of_another() {
    let cluster = logged_in().await;
    let family = Family::default();
    let base = Port::reserve_base();
    let dev = |line: &str| {
        let mut dev = cli::quorate_command();
        dev.env("XDG_CONFIG_HOME", cluster.dir()).env("QUORATE_DIR", cluster.dir().join("trial"));
        family.adopt(&mut dev);
        cli::blocking(dev.arg("dev").args(line.split(' '))).expect(0);
    };
    dev(&format!("up 1 --bare --base-port {}", base.number));
    let url = cluster.url("S1");
    check(cluster.dir(), None, Some(&format!("QUORATE_SERVERS={url}"))).await;
    check(cluster.dir(), Some(("QUORATE_SERVERS", &url)), None).await;
    dev("down --clean");
    check(cluster.dir(), None, None).await;
}

#[tokio::test]
#[ignore = "needs the Python and TypeScript clients"]
async fn a_misspelled_variable_does_not_select_the_login() {
    let cluster = logged_in().await;
    let token = cluster.cli("token create app --allow counter=read").await.expect(0).stdout;
    for (variable, refusal) in [
        (("QUORATE_SERVER", "http://127.0.0.1:1"), Some("QUORATE_SERVERS")),
        (("QUORATE_TOKN_FILE", "app.token"), Some("QUORATE_TOKEN_FILE")),
        (("QUORATE_TOKEN", token.trim()), Some("QUORATE_TOKEN_FILE")),
        (("QUORATE_TOKEN", "7"), None),
        (("QUORATE_SERVICE_HOST", "127.0.0.1"), None),
    ] {
        check(cluster.dir(), Some(variable), refusal).await;
    }
}
