//! The units and the Compose file, as far as they can be checked without systemd or containers.

use std::fs;
use std::os::unix::fs::symlink;

use quorate_harness::{Cluster, Setup, cli, program, root};

fn read(file: &str) -> String {
    fs::read_to_string(root().join("deploy").join(file)).expect("a file in deploy")
}

#[test]
fn a_server_starts_after_the_mount_of_its_backups() {
    for unit in ["quorate.service", "quorate-node.service"] {
        assert!(read(unit).contains("\nAfter=var-backups-quorate.mount\n"), "{unit}");
    }
}

#[tokio::test]
async fn compose_takes_the_secret_from_another_volume_if_one_is_damaged() {
    let cluster = Cluster::new(Setup::nodes(1)).await;
    let (node, dir) = (cluster.server("S1"), cluster.dir());
    node.init_node().await.expect(0);
    symlink(&node.data, dir.join("node2")).expect("a link");
    let compose = read("compose.yaml");
    let lines = compose.lines().skip_while(|line| !line.ends_with("- |")).skip(1);
    let init = Vec::from_iter(lines.take_while(|line| !line.contains("volumes:"))).join("\n");
    let init = init.replace("$$", "$").replace("/var/lib", "\"$1\"");
    let prepare = r#"quorate() { "$0" "$@"; }; mkdir quorate quorate-join; echo damaged >quorate/secrets"#;
    let compare = "quorate node secret --data ../node2 | cmp - secret";
    let mut command = cli::command("sh");
    command.current_dir(dir).arg("-ec").arg([prepare, &init, compare].join("\n")).arg(program()).arg(dir);
    cli::run(command).await.expect(0);
}
