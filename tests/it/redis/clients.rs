//! Programs and libraries that people use with Redis.

use quorate_harness::cli::{self, run};
use quorate_harness::{Cluster, root};
use redis::{Commands as _, RedisError};

use super::{Redis, address, cluster};

/// Runs a program that is given the port, and returns what it prints.
async fn output(program: &str, cluster: &Cluster, words: &[&str]) -> String {
    let address = address(cluster, "S1").await;
    let port = address.rsplit(':').next().expect("a port");
    let mut command = cli::command(program);
    command.args(words.iter().map(|word| word.replace("PORT", port)));
    run(command).await.expect(0).stdout
}

#[tokio::test]
async fn the_crate_redis_works() {
    let cluster = cluster(1).await;
    let address = address(&cluster, "S1").await;
    let work = move || -> Result<(), RedisError> {
        for protocol in ["resp2", "resp3"] {
            let client = redis::Client::open(format!("redis://{address}/0?protocol={protocol}"))?;
            let mut connection = client.get_connection()?;
            let _: () = connection.set("n", 41)?;
            let number: i64 = connection.incr("n", 1)?;
            assert_eq!(number, 42);
            let absent: Option<String> = connection.get("absent")?;
            assert_eq!(absent, None);
            let replies: (i64, i64, String) =
                redis::pipe().incr("n", 1).decr("n", 2).get("n").query(&mut connection)?;
            assert_eq!(replies, (43, 41, "41".to_owned()));
            let keys: Vec<String> = connection.scan_match("n*")?.collect::<Result<_, _>>()?;
            assert_eq!(keys, ["n"]);
            let deleted: i64 = connection.del(&["n", "absent"])?;
            assert_eq!(deleted, 1);
            let session: i64 = redis::cmd("QUORATE").arg("OPEN").query(&mut connection)?;
            let mut once = redis::cmd("QUORATE");
            once.arg("SESSION").arg(session).arg(1).arg("INCR").arg("n");
            for _ in 0..2 {
                // The retry gets the first reply.
                assert_eq!(once.query::<i64>(&mut connection)?, 1);
            }
            let deleted: i64 = connection.del("n")?;
            assert_eq!(deleted, 1);
            let replies: (i64, bool, i64) =
                redis::pipe().atomic().incr("m", 1).expire("m", 60).del("m").query(&mut connection)?;
            assert_eq!(replies, (1, true, 1));
        }
        Ok(())
    };
    tokio::task::spawn_blocking(work).await.expect("no panic").expect("no error");
}

#[tokio::test]
#[ignore = "needs redis-cli"]
async fn redis_cli_works() {
    let cluster = cluster(1).await;
    for protocol in ["-2", "-3"] {
        let cli = async |words: &[&str]| {
            output("redis-cli", &cluster, &[&["-p", "PORT", protocol], words].concat()).await
        };
        assert_eq!(cli(&["SET", "n", "5"]).await, "OK\n");
        assert_eq!(cli(&["INCR", "n"]).await, "6\n");
        assert_eq!(cli(&["GET", "absent"]).await, "\n");
        assert_eq!(cli(&["--scan", "--pattern", "n*"]).await, "n\n");
        assert_eq!(cli(&["DEL", "n"]).await, "1\n");
    }
}

#[tokio::test]
#[ignore = "needs redis-benchmark"]
async fn redis_benchmark_works() {
    let cluster = cluster(1).await;
    // Without -e, redis-benchmark counts errors as successes.
    let words = ["-p", "PORT", "-e", "-q", "-t", "ping,set,get,incr", "-n", "2000", "-c", "20", "-P", "4"];
    let printed = output("redis-benchmark", &cluster, &words).await;
    assert!(!printed.contains("rror"), "{printed}");
    let mut redis = Redis::to(&cluster, "S1").await;
    assert_eq!(redis.say("GET counter:__rand_int__").await, "\"2000\"");
    assert_eq!(redis.say("STRLEN key:__rand_int__").await, ":3");
}

fn script(name: &str) -> String {
    root().join("tests/it/redis").join(name).display().to_string()
}

#[tokio::test]
#[ignore = "needs redis-py"]
async fn redis_py_works() {
    let cluster = cluster(1).await;
    assert_eq!(output("python3", &cluster, &[&script("client.py"), "PORT"]).await, "done\n");
}

#[tokio::test]
#[ignore = "needs ioredis"]
async fn ioredis_works() {
    let cluster = cluster(1).await;
    assert_eq!(output("node", &cluster, &[&script("client.js"), "PORT"]).await, "done\n");
}
