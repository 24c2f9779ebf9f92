//! What a server that sheds load still reads of a batch.

use quorate_storage::fs::Part;
use quorate_storage::task::Blocking;
use tokio::time::sleep;

use super::*;

#[tokio::test(start_paused = true)]
async fn a_small_batch_is_refused_unparsed_unless_it_may_be_a_single_command_or_renewals() {
    let servers = simulated::start(Blocking::Inline, |builder| coordinating(builder.service(Counter))).await;
    let primary = &servers[0];
    let add = json!({ "counter": { "add": { "name": "a", "amount": 1 } } });
    let renew = json!({ "locks": { "renew_lease": { "lease": 1 } } });
    let malformed = json!({ "counter": { "add": 7 } });
    let status = async |batch: Value| primary.ask("POST /v1/batch", &batch.to_string()).await.0;
    assert_eq!(status(json!([add, malformed])).await, 400);

    // The first add is in flight, and the second one waits for it.
    servers.iter().for_each(|server| server.disk.set_sync_time(Part::Log, Duration::from_millis(500)));
    let mut waiting = Vec::new();
    for pause_ms in [10, 250] {
        waiting.push(primary.send("POST /v1/batch", &json!([add]).to_string()).await);
        sleep(Duration::from_millis(pause_ms)).await;
    }
    primary.handle.node().note_full_port();
    assert_eq!(status(json!([add, malformed])).await, 429, "the second item was parsed");
    assert_eq!(status(json!([malformed, add])).await, 400);
    assert_eq!(status(json!([renew, add])).await, 429);
    assert_eq!(tokio::join!(status(json!([add])), status(json!([renew, renew]))), (200, 200));
}
