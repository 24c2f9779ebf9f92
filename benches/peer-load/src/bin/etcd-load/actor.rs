//! Locks and transactions, through etcd's client library.

use etcd_client::{Client, Compare, CompareOp, Error, LockOptions, Txn, TxnOp};
use peer_load::{Actor, Load, name};

use crate::recipe;

/// An operation that needs the library.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Op {
    Lock,
    Recipe,
    Transaction,
}

/// One client, and the operation that it repeats.
pub(crate) struct EtcdActor {
    client: Client,
    op: Op,
    keys: u32,
    /// The number of the client, which chooses its lock.
    index: u32,
    /// Owns the client's locks. Without it, etcd would create a lease for each of them.
    lease: i64,
    /// What the client writes.
    value: String,
}

impl EtcdActor {
    /// For locks, creates a lease that needs no renewal during the load.
    pub(crate) async fn new(
        mut client: Client,
        op: Op,
        load: &Load,
        index: u32,
        value: String,
    ) -> Result<Self, Error> {
        let lease = match op {
            Op::Lock | Op::Recipe => {
                client.lease_grant(load.lifetime().as_secs().cast_signed(), None).await?.id()
            }
            Op::Transaction => 0,
        };
        Ok(Self { client, op, keys: load.keys, index, lease, value })
    }

    /// Overwrites `key` and another one, under a condition that always holds.
    fn transaction(&self, key: u32) -> Txn {
        // etcd rejects a transaction that writes a key twice.
        let keys = self.keys.max(2);
        let other = (key + fastrand::u32(1..keys)) % keys;
        let puts = [key, other].map(|key| TxnOp::put(name(key), self.value.clone(), None));
        Txn::new().when([Compare::version(name(key), CompareOp::Greater, -1)]).and_then(puts)
    }
}

impl Actor for EtcdActor {
    type Error = Error;

    async fn operate(&mut self) -> Result<(), Error> {
        match self.op {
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
                let transaction = self.transaction(fastrand::u32(0..self.keys));
                self.client.txn(transaction).await.map(drop)
            }
        }
    }
}
