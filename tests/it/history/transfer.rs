//! Exports and imports of running clusters. `src/program/cli/backups/import/tests.rs` has the formats.

use quorate_harness::{Cluster, Port, Process, Setup, ensure};
use serde_json::{Value, json};

use super::sh;

/// Writes keys to a file in the cluster's directory.
fn write_lines(cluster: &Cluster, file: &str, keys: impl IntoIterator<Item = Value>) {
    let lines = String::from_iter(keys.into_iter().map(|key| format!("{key}\n")));
    std::fs::write(cluster.dir().join(file), lines).expect("a file");
}

#[tokio::test]
async fn a_round_trip_gives_an_equal_export() {
    let (from, to) = tokio::join!(Cluster::with(Setup { redis: true, ..Setup::bare(1) }), Cluster::start(3));
    let odd = [
        json!({"counter": "same name", "value": i64::MIN}),
        json!({"register": "same name", "value": "12"}),
        json!({"register": "binary", "value": {"base64": "/wA="}}),
        json!({"register": "large", "value": "x".repeat(300_000)}),
        json!({"redis": {"base64": "/wo="}, "database": 0, "value": ""}),
        json!({"redis": "grün", "database": 15, "value": "7"}),
    ];
    let many = (0..2_500).map(|n| json!({"counter": format!("many/{n}"), "value": n}));
    write_lines(&from, "keys", odd.iter().cloned().chain(many));
    sh(&from, "quorate import keys").await.expect(0).says("created 2506,");
    let client = from.client().build().expect("a client");
    let lease = client.lease(std::time::Duration::from_secs(600)).await.expect("a lease");
    from.soon(&format!("client register set x --name leased --lease {}", lease.id())).await;

    let export = sh(&from, "quorate export | tee export").await.expect(0).complains(&[
        "keys: 2506",
        "lease: 1",
        "locks",
    ]);
    assert!(odd.iter().all(|key| export.stdout.contains(&format!("\n{key}\n"))));
    let file = from.dir().join("export");
    let again = sh(&to, &format!("quorate import {} >&2; quorate export", file.display())).await.expect(0);
    assert!(again.stdout == export.stdout, "the exports differ");
    sh(&to, &format!("quorate import {} --overwrite", file.display())).await.expect(0).says("2506 already");

    // Any Redis will do, and Quorate's port is one.
    let redis = from.server("S1").redis.as_ref().expect("a Redis port").address();
    let import = format!("quorate import redis://{redis} --prefix gr --dry-run");
    sh(&to, &import).await.expect(0).says("would create 0, replace 0, keep 0; 1 already");
}

#[tokio::test]
async fn an_import_keeps_what_exists_unless_told_and_writes_nothing_of_bad_input() {
    let cluster = Cluster::start(1).await;
    let run = async |script: &str| sh(&cluster, script).await;
    run("quorate client set old 1; printf 'name,value,ttl\\nold,2,\\nnew,3,1h\\nnew,4,1h\\n' >keys.csv")
        .await
        .expect(0);
    run("(cat keys.csv; echo late,1,soon) | quorate import - --overwrite").await.fails(1, "line 5");
    let dry = run("quorate import keys.csv --overwrite --dry-run").await.expect(0).stdout;
    assert!(
        dry.starts_with("replace counter old\ncreate counter new\nreplace counter new\nwould create 1"),
        "{dry}"
    );
    run("quorate export").await.expect(0).says("keys: 1");

    let values = "quorate client get old; quorate client get new";
    run("quorate import keys.csv").await.expect(0).says("created 1, replaced 0, kept 2");
    assert_eq!(run(values).await.stdout, "1\n3\n");
    run("quorate import keys.csv --overwrite").await.expect(0).says("replaced 3");
    assert_eq!(run(values).await.stdout, "2\n4\n");
    let line: Value = run("quorate export --prefix new | sed -n 2p").await.parse();
    assert!((3_000_000..=3_600_000).contains(&line["ttl_ms"].as_u64().expect("a TTL")), "{line}");
    run("quorate export | sed '$d' | quorate import -").await.fails(1, "cut off");

    cluster.set("max-state-size", "1").await;
    run(r"printf 'name,value\nmore,1' | quorate import -").await.fails(1, "max-state-size").says("again");
}

#[tokio::test]
async fn an_export_needs_an_administrator_and_an_import_the_permission_for_each_key() {
    let cluster = Cluster::with(Setup { secured: true, ..Setup::bare(1) }).await;
    sh(&cluster, "quorate token create bob --allow 'counter:app/*=write' >bob.token").await.expect(0);
    let as_bob =
        async |script: &str| sh(&cluster, &format!("export QUORATE_TOKEN_FILE=bob.token; {script}")).await;
    write_lines(&cluster, "keys", ["app/a", "other"].map(|name| json!({"counter": name, "value": 1})));
    as_bob("quorate export --prefix app/").await.fails(1, "cluster=admin");
    for flag in ["", "--dry-run"] {
        as_bob(&format!("quorate import keys {flag}")).await.fails(1, "other");
    }
    as_bob("quorate import keys --prefix app/").await.expect(0).says("created 1,");
}

#[tokio::test]
async fn an_export_finds_the_primary_through_a_follower_in_passive_mode() {
    let cluster = Cluster::start(3).await;
    cluster.soon("client set hits 7").await;
    cluster.soon("cluster set mode passive").await;
    cluster.equal_hashes().await;
    let follower = cluster.url(&cluster.backup().await);
    sh(&cluster, &format!("quorate export --servers {follower}")).await.expect(0).says("hits");
}

#[tokio::test]
async fn for_an_import_a_name_exists_whichever_kind_it_has() {
    let cluster = Cluster::start(1).await;
    let run = async |script: &str| sh(&cluster, script).await.expect(0);
    run(r"quorate kv set flag off; quorate kv set rate 2; printf 'key,value\nflag,100\nrate,2.5\nn,1\nn,x' >k.csv").await;
    run("quorate import k.csv").await.says("created 1, replaced 0, kept 3");
    assert_eq!(run("quorate kv list --values").await.stdout, "flag\toff\nn\t1\nrate\t2\n");
    run("quorate import k.csv --overwrite; quorate kv list --values --json >list").await;
    assert_eq!(run("quorate kv list --values").await.stdout, "flag\t100\nn\tx\nrate\t2.5\n");
    run("quorate export").await.says("keys: 3");
    run("quorate kv del flag n rate; quorate import list").await.says("created 3,");
    assert_eq!(run("quorate client add flag 1").await.stdout, "101\n");
    run(r"quorate client set 100; printf 'key,value\ndefault,off' | quorate import - --overwrite").await;
    assert_eq!(run("quorate kv get default").await.stdout, "off");
    run("quorate export >one; quorate kv set flag off --ttl 1h; quorate export >two; quorate kv del flag")
        .await;
    run("cat one two | quorate import - --overwrite; quorate kv list flag --values --json >list").await;
    run("quorate kv del flag; quorate import list; quorate kv list flag --values --json")
        .await
        .says("ttl_ms");
    assert_eq!(run("quorate kv get flag").await.stdout, "off");
}

#[tokio::test]
async fn a_listed_key_that_has_expired_since_is_not_imported() {
    let cluster = Cluster::start(1).await;
    let run = async |script: &str| sh(&cluster, script).await.expect(0);
    run("until grep -qs code list; do quorate kv set code x --ttl 2s; quorate kv list --values --json >list; done").await;
    run("while quorate kv get code; do sleep 0.2; done; quorate import list").await.says("created 0,");
    cluster.cli("kv get code").await.expect(1);
}

#[tokio::test]
async fn an_import_gives_a_name_both_kinds_only_if_it_writes_both() {
    let cluster = Cluster::start(1).await;
    let counters = ["free", "taken"].map(|name| json!({"counter": name, "value": 1}));
    let registers = ["free", "taken"].map(|name| json!({"register": name, "value": "text"}));
    write_lines(&cluster, "keys", counters.into_iter().chain(registers));
    let import = sh(&cluster, "quorate kv set taken off; quorate import keys").await;
    import.expect(0).says("created 2, replaced 0, kept 2");
    assert_eq!(sh(&cluster, "quorate kv get taken").await.stdout, "off");
    sh(&cluster, "quorate import keys --overwrite; quorate export | sed '1d;$d' | diff - keys")
        .await
        .expect(0);
    for line in ["2p", "$p"] {
        let import =
            format!("sed -n '{line}' keys | sed 's/:1}}/:2}}/; s/text/new/' | quorate import - --overwrite");
        sh(&cluster, &import).await.expect(0).says("replaced 1");
    }
    let doctor = cluster.cli("doctor").await;
    assert!(
        doctor.stdout.contains("[shared_names]") && doctor.stdout.contains(r#""free", "taken""#),
        "{doctor:?}"
    );
}

#[tokio::test]
async fn an_import_subtracts_the_age_of_an_export_from_its_ttls() {
    let cluster = Cluster::start(1).await;
    let export = "quorate kv set code 1 --ttl 1h >&2; quorate export | sed -n 2p; quorate kv del code >&2";
    let line: Value = sh(&cluster, export).await.parse();
    let aged = |name: &str, minutes: u64| {
        let as_of_ms = line["as_of_ms"].as_u64().expect("the time of the state") - minutes * 60_000;
        json!({"counter": name, "value": 1, "ttl_ms": line["ttl_ms"], "as_of_ms": as_of_ms})
    };
    write_lines(&cluster, "keys", [aged("live", 40), aged("ended", 61)]);
    sh(&cluster, "quorate import keys").await.expect(0).says("created 1,").says("1 have expired");
    let left = cluster.cli("client ttl live --json").await.json()["ttl_ms"].as_u64().expect("a TTL");
    assert!((600_000..=1_200_000).contains(&left), "{left}");
}

#[tokio::test]
async fn a_mistyped_line_is_not_skipped_as_an_invalid_key() {
    let cluster = Cluster::start(1).await;
    let sheet = |row| format!("name,value,type,ttl\n{row}");
    for (input, code) in [
        (json!({"counter": "a", "value": 1, "ttl": 5}).to_string(), 1),
        (json!({"counter": "a"}).to_string(), 1),
        (json!({"register": "a", "value": 8080}).to_string(), 1),
        (json!({"counter": "a", "register": "a", "value": 1}).to_string(), 1),
        (json!({"counter": "a", "value": 1.5}).to_string(), 0),
        (json!({"redis": "a", "database": 300, "value": ""}).to_string(), 0),
        (sheet("a,1,countr"), 1),
        (sheet("a,1,,soon"), 1),
        (sheet("a,1O,counter"), 1),
        (sheet("a,1.5,counter"), 0),
        (sheet("a,1,,0"), 0),
        (sheet("a,1,,4000d"), 0),
    ] {
        sh(&cluster, &format!("echo '{input}' | quorate import - --skip-invalid")).await.expect(code);
    }
}

#[tokio::test]
async fn a_csv_value_is_stored_as_written_or_its_line_is_refused() {
    let cluster = Cluster::start(1).await;
    let import = async |text: &str| {
        std::fs::write(cluster.dir().join("keys.csv"), text).expect("a file");
        sh(&cluster, "quorate import keys.csv --overwrite --skip-invalid").await
    };
    for (text, value) in [
        ("name,value\na,\"{\"\"on\"\":true}\"", r#"{"on":true}"#),
        ("name,value\na,{\\\"on\\\":true}\n", r#"{\"on\":true}"#),
        ("name,value\na,\"C:\\tmp\\\"\n", r"C:\tmp\"),
        ("name\tvalue\na\tAda \"A\" L.\n", r#"Ada "A" L."#),
        ("name,value\r\na,\"one\r\ntwo\nthree\"\r\n", "one\r\ntwo\nthree"),
        ("name, value\na,\" x \" \n", " x "),
    ] {
        import(text).await.expect(0);
        assert_eq!(cluster.cli("kv get a").await.expect(0).stdout, value, "{text:?}");
    }
    for row in [r#""{\"on\":true}""#, r#""Ada" <ada@example.org>"#, r#""5\"""#, r#""x\",y""#, r#""""x"#] {
        import(&format!("name,value,note\r\nb,1\r\n\r\nc,{row}\r\nd,1\r\n")).await.fails(1, "line 4");
    }
    std::fs::write(cluster.dir().join("keys.csv"), "name,value,ttl_ms\nb,1,500\n").expect("a file");
    sh(&cluster, "quorate import keys.csv").await.fails(1, "ttl_ms");
    cluster.cli("kv get b").await.expect(1);

    for row in [r#""B \"C\"",1,1"#, r#""B" Inc.,1,1"#, r#"B,"1"2,1"#] {
        std::fs::write(cluster.dir().join("stocks.csv"), format!("A,1,1\n{row}\n")).expect("a file");
        sh(&cluster, "quorate exchange load stocks.csv").await.fails(2, "line 2");
    }
}

#[tokio::test]
async fn an_import_fails_unless_it_may_skip_what_etcd_or_consul_would_lose() {
    let cluster = Cluster::start(1).await;
    for (input, created) in [
        (json!({"kvs": [{"key": "YQ==", "value": "eA=="}, {"key": "Yg==", "value": "eA==", "lease": 7}]}), 1),
        (json!({"kvs": [{"key": "Yw=="}, {"key": "ZA=="}]}), 2),
        (json!([{"key": "e", "flags": 7, "value": "eA=="}]), 1),
    ] {
        let import = format!("echo '{input}' | quorate import - --json");
        sh(&cluster, &import).await.fails(1, "--skip-invalid");
        assert_eq!(
            sh(&cluster, &format!("{import} --skip-invalid")).await.expect(0).json()["created"],
            created
        );
    }
}

#[tokio::test]
#[ignore = "needs redis-server and redis-cli"]
async fn an_import_from_a_redis_with_a_hash_fails_unless_it_may_skip() {
    let cluster = Cluster::start(1).await;
    let reserved = Port::reserve();
    let port = reserved.number.to_string();
    let mut redis = cluster.tool("redis-server");
    redis.args(["--bind", "127.0.0.1", "--port", &port, "--save", "", "--set-proc-title", "no"]);
    let _redis = Process::spawn("redis-server", redis);
    cluster.until("redis-server listens", async || ensure(!reserved.is_free(), &port)).await;
    let fill = format!(r"printf 'set text 1\nhset user name ada\nrpush queue x\n' | redis-cli -p {port}");
    sh(&cluster, &fill).await.expect(0);

    let import = format!("quorate import redis://127.0.0.1:{port} --json");
    sh(&cluster, &import).await.fails(1, "--skip-invalid");
    sh(&cluster, &format!("{import} --prefix text --dry-run")).await.expect(0);
    let report = sh(&cluster, &format!("{import} --skip-invalid")).await.expect(0).json();
    assert_eq!(report["created"], 1);
    assert_eq!(report["left_out"].as_object().map(serde_json::Map::len), Some(2), "{report}");
}

#[tokio::test]
async fn a_small_export_equals_its_part_of_a_large_one() {
    let cluster = Cluster::start(1).await;
    let small = [
        json!({"counter": "a/counter", "value": -1}),
        json!({"register": "a/text", "value": "x"}),
        json!({"redis": "a/other", "database": 15, "value": "7"}),
    ];
    // Together they exceed what an export copies from the live state.
    let large = (0..9).map(|n| json!({"register": format!("b/{n}"), "value": "x".repeat(500_000)}));
    write_lines(&cluster, "keys", small.into_iter().chain(large));
    sh(&cluster, "quorate import keys && quorate jobs submit x").await.expect(0);
    let part = sh(&cluster, "quorate export --prefix a/ | grep '\"a/'").await.expect(0).complains(&["jobs"]);
    let whole = sh(&cluster, "quorate export | grep '\"a/'").await.expect(0).complains(&["jobs"]);
    assert_eq!((part.stdout.lines().count(), &part.stdout), (3, &whole.stdout));
}
