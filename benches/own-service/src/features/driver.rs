//! Times features through a Rust client. `own-service` includes this file for Quorate, and `peer-load` for etcd.
//! scripts/compare/features.py describes the requests on stdin.

use std::cell::Cell;
use std::error::Error;
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use serde::Deserialize;

const SMALL: usize = 100;
const KEYS: usize = 10_000;
const WARM_UP: f64 = 0.3;

pub(crate) type Result<T> = std::result::Result<T, Box<dyn Error>>;

#[derive(Deserialize)]
pub(crate) struct Request {
    pub(crate) op: String,
    pub(crate) name: String,
    pub(crate) size: usize,
    pub(crate) in_flight: usize,
    secs: f64,
}

/// The operations that both systems have.
pub(crate) trait Store {
    type Changes;

    /// Returns the length of the value.
    async fn get(&self, key: &str) -> Result<usize>;
    async fn set(&self, key: &str, value: &[u8]) -> Result<()>;
    /// Sets a key if it has this value. Returns whether it has.
    async fn swap(&self, key: &str, value: &[u8]) -> Result<bool>;
    /// Returns the number of keys.
    async fn list(&self, prefix: &str) -> Result<usize>;
    async fn transaction(&self, keys: &[String], value: &[u8]) -> Result<()>;
    /// Takes a lock, and releases it.
    async fn lock(&self, name: &str) -> Result<()>;
    async fn follow(&self, key: &str) -> Result<Self::Changes>;
    async fn next_change(changes: &mut Self::Changes) -> Result<()>;
}

pub(crate) fn small_key(number: usize) -> String {
    format!("small/{:05}", number % KEYS)
}

pub(crate) fn check(holds: bool) -> Result<()> {
    if holds { Ok(()) } else { Err("a call has a wrong result".into()) }
}

/// Answers each request on stdin with the result of `measure`.
pub(crate) async fn serve(measure: impl AsyncFn(&Request) -> Result<f64>) -> Result<()> {
    // The client's own tasks must run while this waits.
    while let Some(line) = tokio::task::spawn_blocking(|| std::io::stdin().lines().next()).await? {
        println!("{}", measure(&serde_json::from_str(&line?)?).await?);
    }
    Ok(())
}

/// Times an operation of [`Store`].
pub(crate) async fn measure<S: Store>(store: &S, request: &Request) -> Result<f64> {
    let Request { name, size, .. } = request;
    let is_large = *size > SMALL;
    let value = Vec::from_iter((0..*size).map(|_| if is_large { fastrand::u8(..) } else { b'v' }));
    match request.op.as_str() {
        "get" => {
            let key = |number| if is_large { "large".to_owned() } else { small_key(number) };
            repeat(request, async |_, number| check(store.get(&key(number)).await? == *size)).await
        }
        "set" => {
            repeat(request, async |caller, _| store.set(&format!("{name}/{caller}"), &value).await).await
        }
        "swap" => {
            store.set(name, &value).await?;
            repeat(request, async |_, _| check(store.swap(name, &value).await?)).await
        }
        "list" => {
            let mut prefix = small_key(0);
            prefix.truncate(prefix.len() - size.ilog10() as usize);
            repeat(request, async |_, _| check(store.list(&prefix).await? == *size)).await
        }
        "transaction" => {
            let keys = Vec::from_iter((0..*size).map(|number| format!("{name}/{number}")));
            repeat(request, async |_, _| store.transaction(&keys, &[b'v'; SMALL]).await).await
        }
        "lock" => repeat(request, async |caller, _| store.lock(&format!("{name}/{caller}")).await).await,
        "follow" => {
            let changes = tokio::sync::Mutex::new(store.follow(name).await?);
            let change = async |_, number: usize| {
                let value = format!("{number:v<size$}");
                let mut changes = changes.lock().await;
                let both = futures_util::future::try_join(
                    S::next_change(&mut changes),
                    store.set(name, value.as_bytes()),
                );
                both.await.map(drop)
            };
            repeat(request, change).await
        }
        other => Err(format!("this client has no operation {other}").into()),
    }
}

/// Repeats an operation, which gets the number of its caller and its own number. Returns the microseconds for one.
pub(crate) async fn repeat(
    request: &Request,
    operation: impl AsyncFn(usize, usize) -> Result<()>,
) -> Result<f64> {
    let number = Cell::new(0);
    let run = async |secs: f64| -> Result<f64> {
        let first = number.get();
        let begun = Instant::now();
        let call = async |caller| -> Result<()> {
            while begun.elapsed() < Duration::from_secs_f64(secs) {
                operation(caller, number.replace(number.get() + 1)).await?;
            }
            Ok(())
        };
        try_join_all((0..request.in_flight).map(call)).await?;
        Ok(begun.elapsed().as_secs_f64() * 1e6 / (number.get() - first) as f64)
    };
    run(request.secs * WARM_UP).await?;
    run(request.secs).await
}
