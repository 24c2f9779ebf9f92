//! etcd's Rust client in the part `features` of scripts/compare.sh: `etcd-features URL`

#[path = "../../../own-service/src/features/driver.rs"]
mod driver;

use etcd_client::{Client, Compare, CompareOp, GetOptions, LockOptions, Txn, TxnOp, WatchOptions, WatchStream};
// For its allocator.
use peer_load as _;

use self::driver::{Result, Store};

/// The TTL of the one lease that all locks share. It outlasts a round.
const LEASE_SECS: i64 = 3_600;

struct Etcd {
    client: Client,
    lease: i64,
}

fn main() -> Result<()> {
    let url = std::env::args().nth(1).ok_or("usage: etcd-features URL")?;
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let mut client = Client::connect([url], None).await?;
        let lease = client.lease_grant(LEASE_SECS, None).await?.id();
        let etcd = Etcd { client, lease };
        driver::serve(async |request| driver::measure(&etcd, request).await).await
    })
}

impl Store for Etcd {
    type Changes = WatchStream;

    async fn get(&self, key: &str) -> Result<usize> {
        Ok(self.client.kv_client().get(key, None).await?.kvs().first().map_or(0, |pair| pair.value().len()))
    }

    async fn set(&self, key: &str, value: &[u8]) -> Result<()> {
        Ok(self.client.kv_client().put(key, value, None).await.map(drop)?)
    }

    async fn swap(&self, key: &str, value: &[u8]) -> Result<bool> {
        let txn = Txn::new().when([Compare::value(key, CompareOp::Equal, value)]);
        Ok(self.client.kv_client().txn(txn.and_then([TxnOp::put(key, value, None)])).await?.succeeded())
    }

    async fn list(&self, prefix: &str) -> Result<usize> {
        Ok(self.client.kv_client().get(prefix, Some(GetOptions::new().with_prefix())).await?.kvs().len())
    }

    async fn transaction(&self, keys: &[String], value: &[u8]) -> Result<()> {
        let puts = Vec::from_iter(keys.iter().map(|key| TxnOp::put(key.as_str(), value, None)));
        Ok(self.client.kv_client().txn(Txn::new().and_then(puts)).await.map(drop)?)
    }

    async fn lock(&self, name: &str) -> Result<()> {
        let mut locks = self.client.lock_client();
        let held = locks.lock(name, Some(LockOptions::new().with_lease(self.lease))).await?;
        Ok(locks.unlock(held.key()).await.map(drop)?)
    }

    async fn follow(&self, key: &str) -> Result<WatchStream> {
        let mut changes = self.client.watch_client().watch(key, Some(WatchOptions::new().with_prefix())).await?;
        // The first message confirms the watch.
        changes.message().await?;
        Ok(changes)
    }

    async fn next_change(changes: &mut WatchStream) -> Result<()> {
        Ok(changes.message().await.map(drop)?)
    }
}
