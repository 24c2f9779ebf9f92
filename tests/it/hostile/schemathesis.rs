//! Checks the OpenAPI description with a validator, and the server against it with schemathesis: no
//! generated request may get a 5xx, or a status, content type, header or body that is not described.
//!
//! The requests are the same in each run. `scripts/soak/schemathesis.sh` sends more, and others.

use std::path::Path;

use quorate_harness::{Cluster, cli};
use serde_json::Value;
use tokio::process::Command;

const CHECKS: &str = "not_a_server_error,status_code_conformance,content_type_conformance,\
                      response_headers_conformance,response_schema_conformance";

/// The changes that are harmless with random input, besides the commands of services. Others can make
/// the server contact an address, write to a path, or stop a process that the request names.
const HARMLESS: [&str; 11] = [
    "runBatch",
    "runQueries",
    "getManyKeys",
    "openSession",
    "keepSessionAlive",
    "closeSession",
    "closeSessions",
    "changeToken",
    "replaceAuthority",
    "transferLeadership",
    "finalizeUpgrade",
];

/// A watch has no end, and the generic query can have the path of any other request.
const UNFIT: [&str; 2] = ["watch", "runQuery"];

#[tokio::test]
#[ignore = "needs schemathesis and openapi-spec-validator"]
async fn the_server_conforms_to_its_description() {
    let (cluster, dir) = (Cluster::start(1).await, tempfile::tempdir().expect("a directory"));
    let url = cluster.url("S1");
    let api = cluster.http.json(&format!("{url}/v1/openapi.json")).await.expect("JSON");
    run(dir.path(), &api, "openapi-spec-validator", &[]).await;

    let fuzz = async |api: &Value, more: &[&str]| {
        let fixed = ["--url", &url, "--checks", CHECKS, "--generation-database=none", "--max-redirects=0"];
        let quiet = ["--no-color", "--warnings=off", "--suppress-health-check=all"];
        run(dir.path(), api, "schemathesis run", &[&fixed[..], &quiet, more].concat()).await;
    };
    let seed = format!("--seed={}", std::env::var("QUORATE_SEED").as_deref().unwrap_or("1"));
    match std::env::var("QUORATE_TEST_EXAMPLES") {
        Err(_) => fuzz(&narrowed(&api, false), &[&seed, "--phases=fuzzing", "--max-examples=3"]).await,
        Ok(examples) => {
            for with_headers in [false, true] {
                fuzz(&narrowed(&api, with_headers), &[&seed, "--max-examples", &examples]).await;
            }
        }
    }
    cluster.until_writable("S1").await;
}

/// The part of the description that schemathesis may use. Random sessions, fences and cluster ids
/// make nearly every request fail early, so only a run `with_headers` has them.
fn narrowed(api: &Value, with_headers: bool) -> Value {
    let mut narrowed = api.clone();
    let narrow = |holder: &mut Value| {
        let Some(parameters) = holder.get_mut("parameters").and_then(Value::as_array_mut) else { return };
        // With `ints=string`, a response differs from its schema on purpose.
        parameters.retain(|parameter| match parameter["$ref"].as_str() {
            Some(shared) => shared.ends_with("/Read") || (with_headers && !shared.ends_with("/Ints")),
            // A long poll would take a minute.
            None => parameter["name"] != "wait_ms",
        });
    };
    for item in narrowed["paths"].as_object_mut().expect("paths").values_mut() {
        narrow(item);
        let item = item.as_object_mut().expect("a path");
        item.retain(|method, operation| {
            let id = operation["operationId"].as_str().unwrap_or_default();
            let is_fit = method == "get" && !UNFIT.contains(&id);
            method == "parameters" || is_fit || HARMLESS.contains(&id) || operation["x-service"].is_string()
        });
        item.values_mut().for_each(narrow);
    }
    narrowed
}

/// Runs `program FILE ARGUMENT…` on a file with the description. It must succeed.
#[allow(clippy::print_stdout, reason = "the test runner shows it with a failure, or on request")]
async fn run(dir: &Path, api: &Value, program: &str, arguments: &[&str]) {
    // Otherwise schemathesis also sends the methods that were removed from a path.
    std::fs::write(dir.join("schemathesis.toml"), "[phases.coverage]\nunexpected-methods = []\n")
        .expect("a file");
    std::fs::write(dir.join("openapi.json"), api.to_string()).expect("a file");
    let mut words = program.split(' ');
    let mut command = cli::command(words.next().expect("a program"));
    command.args(words).arg("openapi.json").args(arguments).current_dir(dir).env("NO_PROXY", "*");
    let output = Command::from(command).kill_on_drop(true).output().await.expect(program);
    println!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{program} has failed");
}
