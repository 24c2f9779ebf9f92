//! Removals in steps, on simulated servers with little memory and slow flushes.

use std::time::Duration;

use quorate_redis::{Parsed, find};
use quorate_services::counter::Counter;
use quorate_services::keys::Keys;
use quorate_services::redis::Redis;
use quorate_services::register::Register;
use quorate_storage::fs::Part;
use quorate_storage::ram::Memory;
use quorate_storage::task::Blocking;

use super::*;
use crate::hooks::Hooked;
use crate::tests::simulated;

const KEYS: usize = 11_000;

fn call<'a>(name: &'a str, arguments: impl Iterator<Item = &'a str>) -> Call {
    let words = Vec::from_iter([name].into_iter().chain(arguments).map(str::as_bytes));
    match find(&words).map(|spec| spec.parse(0, &words)) {
        Ok(Ok(Parsed::Call(call))) => call,
        _ => panic!("{name} is no call"),
    }
}

#[tokio::test(start_paused = true)]
async fn a_removal_in_steps_waits_for_the_flushes_that_it_causes() {
    let keys = Vec::from_iter((0..KEYS).map(|number| "k".repeat(1_000) + &number.to_string()));
    for is_flush in [true, false] {
        let servers = simulated::start_within([Memory::of(128 << 20); 3], Blocking::Inline, |builder| {
            builder.service(Counter).service(Register).service(Redis).service(Keys).service(Store)
        });
        let [primary, ..] = &servers.await;
        let node = primary.handle.node();
        let writes = Writes::new(Pipeline::new(node.clone(), Hooked::default()));
        let caller = &Caller::Anonymous;
        for part in keys.chunks(KEYS / 4) {
            let set = call("MSET", part.iter().flat_map(|key| [key.as_str(), "x"]));
            writes.run_one(caller, &set.into()).await.unwrap();
            node.state().flush().await.unwrap();
        }
        primary.disk.set_sync_time(Part::Tables, Duration::from_secs(1));
        if is_flush {
            writes.flush(caller, Stamp::default(), None).await.unwrap();
        } else {
            let deletes = keys.chunks(1_000).map(|part| call("DEL", part.iter().map(String::as_str)));
            assert_eq!(writes.sweep(caller, deletes.collect()).await.unwrap(), [1_000; KEYS / 1_000]);
        }
        assert!(node.memory_use().unwrap().data < 100_000, "keys remain");
    }
}
