//! The logins and tokens of workers and their commands.

use quorate_harness::cli::{quorate_command, run};
use quorate_harness::{Cluster, Process, Setup};

#[tokio::test]
async fn workers_read_a_rotated_token_from_its_file_or_from_the_login() {
    let cluster = Cluster::with(Setup { servers: 1, secured: true, ..Setup::default() }).await;
    let as_user = |line: &str| {
        let mut command = quorate_command();
        command.current_dir(cluster.dir()).env("XDG_CONFIG_HOME", cluster.dir()).args(line.split(' '));
        command
    };
    let log_in_after = async |line: &str| {
        std::fs::write(cluster.dir().join("web.token"), cluster.cli(line).await.expect(0).stdout).unwrap();
        run(as_user(&format!("login {} --ca ca.pem --token-file web.token", cluster.url("S1"))))
            .await
            .expect(0);
    };
    log_in_after("token create web --allow jobs=write").await;
    let workers = ["file --token-file web.token", "login"].map(|queue| {
        Process::spawn("worker", as_user(&format!("jobs work --name W --lease 1h --queue {queue} -- true")))
    });
    for worker in &workers {
        worker.until_says("joined").await;
    }

    log_in_after("token rotate web").await;
    for (worker, queue) in workers.iter().zip(["file", "login"]) {
        cluster.cli(&format!("jobs submit x --queue {queue}")).await.expect(0);
        worker.until_says(": done").await;
    }
}

#[tokio::test]
async fn the_command_of_a_worker_uses_the_cluster_of_the_worker_and_not_that_of_the_login() {
    let saved = Cluster::with(Setup { servers: 1, secured: true, ..Setup::default() }).await;
    let named = Cluster::start(1).await;
    let as_user = |line: &str| {
        let mut command = quorate_command();
        command.current_dir(saved.dir()).env("XDG_CONFIG_HOME", saved.dir()).args(line.split(' '));
        command
    };
    let token =
        saved.cli("token create web --allow counter=write --allow locks=write").await.expect(0).stdout;
    std::fs::write(saved.dir().join("web.token"), token).unwrap();
    run(as_user(&format!("login {} --ca ca.pem --token-file web.token", saved.url("S1")))).await.expect(0);

    named.cli("jobs submit --attempts 1 x").await.expect(0);
    let mut worker = as_user(&format!("jobs work --until-empty --servers {} --", named.url("S1")));
    worker.arg(quorate_harness::program()).args(["client", "add", "runs", "1"]);
    run(worker).await.expect(0);
    assert_eq!(named.cli("client get runs").await.expect(0).stdout, "1\n");
    assert_eq!(saved.cli("client get runs").await.expect(0).stdout, "0\n");

    // Only the client's commands read this table.
    std::fs::write(saved.dir().join("q.toml"), format!("[client]\nservers = [{:?}]", named.url("S1")))
        .unwrap();
    run(as_user("jobs submit x --config q.toml")).await.fails(2, "client.servers");
    let mut misnamed = as_user("client add runs 1");
    misnamed.env("QUORATE_SERVER_LIST", named.url("S1"));
    run(misnamed).await.fails(2, "QUORATE_SERVER_LIST");

    // The file outranks the login, also under a supervisor.
    let got =
        format!("lock run x -- {} client get runs --config q.toml", quorate_harness::program().display());
    assert_eq!(run(as_user(&got)).await.expect(0).stdout, "1\n");
}

#[tokio::test]
async fn a_command_gets_the_servers_of_a_configuration_file() {
    let cluster = Cluster::start(1).await;
    let file = cluster.dir().join("client.toml");
    std::fs::write(&file, format!("servers = [{:?}]", cluster.url("S1"))).unwrap();
    let job = cluster.cli("jobs submit --attempts 1 x").await.expect(0).stdout;
    let under = async |line: &str| {
        let mut command = quorate_command();
        command.args(line.split(' ')).arg("--config").arg(&file).args(["--", "printenv", "QUORATE_SERVERS"]);
        run(command).await.expect(0).stdout
    };
    assert_eq!(under("lock run x").await.trim(), cluster.url("S1"));
    under("jobs work --until-empty").await;
    let result = cluster.cli(&format!("jobs result {}", job.trim())).await.expect(0).stdout;
    assert_eq!(result.trim(), cluster.url("S1"));
}

#[tokio::test]
async fn a_command_keeps_its_cluster_if_the_login_changes() {
    let secured = || Cluster::with(Setup { servers: 1, secured: true, ..Setup::default() });
    let (first, second) = tokio::join!(secured(), secured());
    let as_user = || {
        let mut command = quorate_command();
        command.env("XDG_CONFIG_HOME", first.dir()).env("QUORATE", quorate_harness::program());
        command
    };
    let login = async |cluster: &Cluster| {
        let token = cluster.cli("token create web --allow *=write").await.expect(0).stdout;
        std::fs::write(cluster.dir().join("web.token"), token).unwrap();
        let dir = cluster.dir().display();
        format!("login {} --ca {dir}/ca.pem --token-file {dir}/web.token", cluster.url("S1"))
    };
    let mut log_in = as_user();
    log_in.args(login(&first).await.split(' '));
    run(log_in).await.expect(0);

    let script = format!("$QUORATE {} && $QUORATE jobs submit x --timeout 1s", login(&second).await);
    let mut locked = as_user();
    locked.args(["lock", "run", "x", "--", "sh", "-c", &script]);
    run(locked).await.expect(2);
    second.cli("jobs result 1").await.fails(1, "no job 1");
}
