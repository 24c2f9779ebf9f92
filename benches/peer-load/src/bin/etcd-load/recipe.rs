//! A lock made of etcd's keys and watches, with as little work for etcd as possible.
//!
//! Each client puts a key under the lock's prefix, and holds the lock when no older key is left.
//! etcd's lock service does the same, but it watches from a past revision, and etcd serves such a watch
//! only after a delay. This recipe watches from the present. Its reads skip the quorum, which is safe
//! because a key that is gone never returns with its revision.

use etcd_client::{
    Client, Error, GetOptions, GetResponse, PutOptions, SortOrder, SortTarget, Txn, TxnOp, TxnOpResponse,
};

/// Waits for the lock `name`. Returns the key whose removal releases it.
pub(crate) async fn lock(client: &mut Client, name: &str, lease: i64) -> Result<String, Error> {
    let prefix = format!("recipe/{name}/");
    let own = format!("{prefix}{lease:x}");
    let newest =
        GetOptions::new().with_prefix().with_sort(SortTarget::Create, SortOrder::Descend).with_limit(1);
    let get = TxnOp::get(&*prefix, Some(newest.clone()));
    let put = TxnOp::put(&*own, "", Some(PutOptions::new().with_lease(lease)));
    let queued = client.txn(Txn::new().and_then([get, put])).await?;
    let (Some(header), Some(TxnOpResponse::Get(found))) =
        (queued.header(), queued.op_responses().into_iter().next())
    else {
        return Err(Error::InvalidArgs("the reply to a transaction is incomplete".to_owned()));
    };

    let older = newest.with_max_create_revision(header.revision() - 1).with_serializable();
    let mut ahead = first_key(&found);
    while let Some(key) = ahead {
        let mut watch = client.watch(&*key, None).await?;
        // The first message confirms the watch. The key may have gone before it.
        watch.message().await?;
        ahead = first_key(&client.get(&*prefix, Some(older.clone())).await?);
        if ahead == Some(key) {
            watch.message().await?;
            ahead = first_key(&client.get(&*prefix, Some(older.clone())).await?);
        }
    }
    Ok(own)
}

fn first_key(found: &GetResponse) -> Option<Vec<u8>> {
    found.kvs().first().map(|pair| pair.key().to_vec())
}
