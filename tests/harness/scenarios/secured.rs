//! The commands of the book's chapter "Without nodes", on three simulated machines.

use std::fs;

use quorate_harness::{Cluster, Load, Setup, ok, step};

use crate::operator::{book_commands, book_machines, on, refused, refuses_strangers, sh, shell};

const CLIENT: &str =
    "quorate client --servers 10.0.0.1:8001,10.0.0.2:8001 --ca ca.pem --token-file web.token";

pub(crate) async fn run() {
    let cluster = set_up().await;

    step!("Start a client, and try to get in without permission");
    let token = sh("quorate token create web --allow 'counter:hits*=write' | tee web.token").await.stdout;
    let client = cluster.client().token(token.trim());
    let load = Load::start(1, &["hits"], &client);
    load.progress(&cluster, 5).await;
    refused("lacks the permission", sh(&format!("{CLIENT} --timeout 60s add 1 --counter other")).await);
    refuses_strangers().await;

    replace_keys(&cluster).await;
    load.progress(&cluster, 5).await;

    step!("Check that nothing was lost or done twice, and revoke the client's token");
    let adds = load.verify_with(&client.build().expect("a client")).await;
    ok!("the counter contains each of the {} adds exactly once", adds["hits"].len());
    sh("quorate token revoke web").await.expect(0);
    refused("needs a token", sh(&format!("{CLIENT} --timeout 60s get --counter hits")).await);
}

async fn set_up() -> Cluster {
    step!("Run the commands of the book");
    let mut cluster = book_machines(Setup::bare(3).production_timing()).await;
    for line in book_commands("separate-processes", "quorate ") {
        println!("  $ {line}");
        if let ["quorate", "server", "--name", name, "--data", data, ..] = Vec::from_iter(line.split(' '))[..]
        {
            cluster.server_mut(name).data = data.into();
            cluster.use_keys_of("S1");
            cluster.server(name).start(shell(&cluster.server(name).wrapper, &line));
            cluster.wait_ready(name).await;
        } else {
            on(cluster.server("S1"), &line).await.expect(0);
        }
    }
    fs::copy("d1/ca.pem", "ca.pem").expect("the CA");
    cluster
}

async fn replace_keys(cluster: &Cluster) {
    step!("Lose the administrator's token, and give the servers certificates of a new CA");
    let recover = "rm d1/admin.token config/quorate/profile.toml
        quorate recover admin-token --data d2 --servers 10.0.0.2:8001 >new.token
        quorate login https://10.0.0.2:8001 --ca ca.pem --token-file new.token
        quorate token revoke admin";
    on(cluster.server("S2"), recover).await.expect(0);
    cluster.until("the CA is rotated", async || sh("quorate cluster ca rotate").await.ok()).await;
    for ca in ["d1/ca.pem", "ca.pem"] {
        let curl = format!("curl -fsS --noproxy '*' --max-time 2 --cacert {ca} https://10.0.0.1:8001/readyz");
        cluster.until("curl trusts S1", async || sh(&curl).await.ok()).await;
    }
    ok!("curl works with the new and the old ca.pem");
}
