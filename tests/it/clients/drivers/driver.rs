//! The Rust client, as a driver for the fault cases. `quorate_harness::driver` has the protocol.

use std::error::Error;
use std::io::Write as _;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use quorate_client::{
    self as client, BatchCommand, Client, LockGuard, LockOptions, Position, ReadLevel, Watch,
};
use serde::Deserialize;
use serde_json::{Value, json};

#[derive(Deserialize)]
struct Settings {
    servers: Vec<String>,
    name: String,
    timeout_ms: u64,
    session_ttl_ms: u64,
    ca: Option<String>,
    token: Option<String>,
}

#[derive(Deserialize)]
#[serde(tag = "op", rename_all = "snake_case")]
enum Request {
    Add { timeout_ms: u64 },
    Get { timeout_ms: u64 },
    Adds { count: u64, in_flight: usize },
    Atomic { amount: i64 },
    Watch { after: u64 },
    Next,
    Lock { ttl_ms: u64 },
    FencedAdd,
    IsLost,
    UntilLost,
    Release,
}

struct Driver {
    client: Client,
    name: String,
    watch: Option<Watch>,
    lock: Option<LockGuard>,
}

impl Driver {
    fn new(settings: Settings) -> Result<Self, Box<dyn Error>> {
        let mut builder = Client::builder()
            .servers(settings.servers)
            .timeout(Duration::from_millis(settings.timeout_ms))
            .session_ttl(Duration::from_millis(settings.session_ttl_ms));
        if let (Some(ca), Some(token)) = (settings.ca, settings.token) {
            builder = builder.ca_pem(std::fs::read_to_string(ca)?).token(token);
        }
        Ok(Self { client: builder.build()?, name: settings.name, watch: None, lock: None })
    }

    async fn run(&mut self, request: Request) -> client::Result<Value> {
        let counter = |ms| self.client.with_timeout(Duration::from_millis(ms)).counter(&self.name);
        Ok(match request {
            Request::Add { timeout_ms } => json!(counter(timeout_ms).add(1).await?.value),
            Request::Get { timeout_ms } => {
                json!(counter(timeout_ms).get(ReadLevel::Linearizable).await?.value)
            }
            Request::Adds { count, in_flight } => self.adds(count, in_flight).await?,
            Request::Atomic { amount } => {
                let add = |amount: i64| {
                    BatchCommand::new("counter", "add", json!({"name": self.name, "amount": amount}))
                };
                let replies = self.client.atomic(&[add(1), add(amount)]).await?.data;
                replies.iter().map(|reply| reply["value"].clone()).collect()
            }
            Request::Watch { after } => {
                self.watch = Some(self.client.watch("counter", &[&self.name], Some(Position::after(after))));
                Value::Null
            }
            Request::Next => self.watch.as_mut().expect("a watch").next().await?.data["value"].take(),
            Request::Lock { ttl_ms } => {
                let options = LockOptions::default().ttl(Duration::from_millis(ttl_ms));
                self.lock = self.client.lock_with(&self.name, &options).await?;
                json!(self.lock().token())
            }
            Request::FencedAdd => json!(self.lock().client().counter(&self.name).add(1).await?.value),
            Request::IsLost => json!(self.lock().is_lost()),
            Request::UntilLost => {
                self.lock().lost().await;
                Value::Null
            }
            Request::Release => {
                self.lock.take().expect("a lock").release().await?;
                Value::Null
            }
        })
    }

    fn lock(&self) -> &LockGuard {
        self.lock.as_ref().expect("a lock")
    }

    async fn adds(&self, count: u64, in_flight: usize) -> client::Result<Value> {
        let (counter, begun, start) = (self.client.counter(&self.name), AtomicU64::new(0), Instant::now());
        let caller = async || {
            let mut values = Vec::new();
            while begun.fetch_add(1, Ordering::Relaxed) < count {
                values.push(counter.add(1).await?.value);
            }
            client::Result::Ok(values)
        };
        let values = try_join_all((0..in_flight).map(|_| caller())).await?.concat();
        Ok(json!({"seconds": start.elapsed().as_secs_f64(), "values": values}))
    }
}

fn describe(error: &client::Error) -> Value {
    let kind = match error {
        client::Error::Refused(_) => "refused",
        client::Error::NotApplied(_) => "not_applied",
        client::Error::Unknown(_) => "unknown",
    };
    let refusal = error.refused().and_then(|refused| refused.refusal.as_deref());
    json!({"kind": kind, "code": refusal.or(error.code()), "message": error.to_string()})
}

fn main() -> Result<(), Box<dyn Error>> {
    // Its thread renews sessions and leases while this one waits for a line.
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let _entered = runtime.enter();
    let settings = std::env::args().nth(1).ok_or("usage: driver SETTINGS")?;
    let mut driver = Driver::new(serde_json::from_str(&settings)?)?;
    for line in std::io::stdin().lines() {
        let reply = match runtime.block_on(driver.run(serde_json::from_str(&line?)?)) {
            Ok(value) => json!({"ok": value}),
            Err(error) => json!({"error": describe(&error)}),
        };
        writeln!(std::io::stdout(), "{reply}")?;
    }
    Ok(())
}
