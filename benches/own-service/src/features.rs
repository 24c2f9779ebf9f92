//! The Rust client in the part `features` of scripts/compare.sh.

mod driver;

use std::sync::{Arc, Mutex};
use std::time::Instant;

use quorate::client::{Client, KvFollow, NewJob, Pipeline};
use quorate::services::kv::Set;

use self::driver::{Request, Result, Store, check, repeat, small_key};

pub(crate) async fn serve(servers: &str) -> Result<()> {
    let client = Client::builder().servers(servers.split(',')).build()?;
    driver::serve(async |request| match request.op.as_str() {
        "get_many" => {
            let keys = Vec::from_iter((0..request.size).map(small_key));
            repeat(request, async |_, _| {
                check(client.kv().get_many(&keys).await?.iter().all(Option::is_some))
            })
            .await
        }
        "submit" => {
            let job = job(request, request.size);
            repeat(request, async |_, _| Ok(client.jobs().submit(&job).await.map(drop)?)).await
        }
        "work" => work(&client, request).await,
        _ => driver::measure(&client, request).await,
    })
    .await
}

fn job(request: &Request, bytes: usize) -> NewJob {
    NewJob { queue: request.name.clone(), payload: "v".repeat(bytes), ..NewJob::default() }
}

/// Fills a queue, and returns the microseconds from the start of one job to that of the next.
async fn work(client: &Client, request: &Request) -> Result<f64> {
    for jobs in vec![job(request, 1); request.size].chunks(500) {
        client.jobs().submit_all(jobs).await?;
    }
    let starts = Arc::new(Mutex::new(Vec::new()));
    let handle = |_| {
        if let Ok(mut starts) = starts.lock() {
            starts.push(Instant::now());
        }
        async { Ok(String::new()) }
    };
    let worker = client.worker(&request.name, "worker").concurrency(request.in_flight.try_into()?);
    worker.until_empty(true).run_until(handle, std::future::pending::<()>()).await?;
    let starts = starts.lock().map_err(|error| error.to_string())?;
    check(starts.len() == request.size)?;
    Ok((starts[request.size - 1] - starts[0]).as_secs_f64() * 1e6 / (request.size - 1) as f64)
}

impl Store for Client {
    type Changes = KvFollow;

    async fn get(&self, key: &str) -> Result<usize> {
        Ok(self.kv().get(key).await?.map_or(0, |value| value.len()))
    }

    async fn set(&self, key: &str, value: &[u8]) -> Result<()> {
        Ok(self.kv().set(key, value.to_vec()).await?)
    }

    async fn swap(&self, key: &str, value: &[u8]) -> Result<bool> {
        Ok(self.kv().set_with(Set::new(key, value.to_vec()).if_value(value.to_vec())).await?)
    }

    async fn list(&self, prefix: &str) -> Result<usize> {
        let mut list = self.kv().list(prefix);
        let mut keys = 0;
        while list.next().await?.is_some() {
            keys += 1;
        }
        Ok(keys)
    }

    async fn transaction(&self, keys: &[String], value: &[u8]) -> Result<()> {
        let mut pipeline = Pipeline::new();
        for key in keys {
            let _ = pipeline.kv().set(key, value.to_vec());
        }
        Ok(self.execute(&pipeline).await.map(drop)?)
    }

    async fn lock(&self, name: &str) -> Result<()> {
        Ok(Client::lock(self, name).await?.release().await?)
    }

    async fn follow(&self, key: &str) -> Result<KvFollow> {
        let mut changes = self.kv().follow(key);
        changes.next().await?;
        Ok(changes)
    }

    async fn next_change(changes: &mut KvFollow) -> Result<()> {
        Ok(changes.next().await.map(drop)?)
    }
}
