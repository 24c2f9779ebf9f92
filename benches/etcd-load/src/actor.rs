//! The operations of one client.

use std::time::Duration;

use etcd_client::{Client, Compare, CompareOp, Error, LockOptions, Txn, TxnOp};

use crate::{Op, recipe};

/// One client, and the operation that it repeats.
pub(crate) struct Actor {
    client: Client,
    op: Op,
    keys: u32,
    /// The number of the client, which chooses its lock.
    index: u32,
    /// Owns the client's locks. Without it, etcd would create a lease for each of them.
    lease: i64,
    operations: u64,
}

impl Actor {
    /// For locks, creates a lease that needs no renewal within `lifetime`.
    pub(crate) async fn new(
        mut client: Client,
        op: Op,
        keys: u32,
        index: u32,
        lifetime: Duration,
    ) -> Result<Self, Error> {
        let lease = match op {
            Op::Lock | Op::Recipe => client.lease_grant(lifetime.as_secs().cast_signed(), None).await?.id(),
            Op::Put | Op::Get | Op::Transaction => 0,
        };
        Ok(Self { client, op, keys, index, lease, operations: 0 })
    }

    pub(crate) async fn operate(&mut self) -> Result<(), Error> {
        self.operations += 1;
        let key = fastrand::u32(0..self.keys);
        match self.op {
            Op::Put => self.client.put(name(key), value(self.operations), None).await.map(drop),
            Op::Get => self.client.get(name(key), None).await.map(drop),
            Op::Lock => {
                let options = LockOptions::new().with_lease(self.lease);
                let held = self.client.lock(name(self.index % self.keys), Some(options)).await?;
                self.client.unlock(held.key()).await.map(drop)
            }
            Op::Recipe => {
                let held = recipe::lock(&mut self.client, &name(self.index % self.keys), self.lease).await?;
                self.client.delete(held, None).await.map(drop)
            }
            Op::Transaction => {
                let transaction = self.transaction(key);
                self.client.txn(transaction).await.map(drop)
            }
        }
    }

    /// Overwrites `key` and another one, under a condition that always holds.
    fn transaction(&self, key: u32) -> Txn {
        // etcd rejects a transaction that writes a key twice.
        let keys = self.keys.max(2);
        let other = (key + fastrand::u32(1..keys)) % keys;
        let puts = [key, other].map(|key| TxnOp::put(name(key), value(self.operations), None));
        Txn::new().when([Compare::version(name(key), CompareOp::Greater, -1)]).and_then(puts)
    }
}

pub(crate) fn name(key: u32) -> String {
    format!("k{key:06}")
}

pub(crate) fn value(number: u64) -> String {
    format!("{:08}", number % 100_000_000)
}
