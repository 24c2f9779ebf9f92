//! What a new cluster needs to be secured: an authority, the keys of its first server and the first
//! administrator's token.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quorate_machine::FIRST_NODE_ID;
use quorate_machine::access::{AccessCommand, Authority, Grant};
use quorate_machine::delta::{ACCESS_SERVICE, Command};
use quorate_service::codec;
use quorate_storage::fence::{ADMIN_TOKEN, AUTHORITY};
use quorate_storage::fs::FileSystem;
use quorate_storage::identity::Identity;
use quorate_storage::raft_types::NodeInfo;
use quorate_tls::rustls::pki_types::UnixTime;
use quorate_tls::rustls::time_provider::DefaultTimeProvider;
use quorate_tls::{ClusterSecret, Joining, KeyError, KeyFiles as _, Keyring, SealingKey, Secret};

use crate::clock::Clock;
use crate::key_files::{KeysOn, write_authority};
use crate::subject::subject_of;

/// The name of the first administrator's token.
const ADMINISTRATOR: &str = "admin";

/// Writes the keys of the server `info` and the administrator's token to its data directory on `fs`.
/// Returns the commands that secure the cluster, which all servers apply first
/// ([`Founding::commands`](quorate_storage::node_disk::Founding::commands)).
///
/// # Errors
/// When the files cannot be written.
pub fn secure_on(
    fs: &Arc<dyn FileSystem>,
    data: &Path,
    identity: &Identity,
    info: &NodeInfo,
    clock: &dyn Clock,
) -> Result<Vec<Command>, KeyError> {
    let files = Arc::new(KeysOn(Arc::clone(fs)));
    let Identity { cluster_id: cluster, node_id, .. } = identity;
    let now = UnixTime::since_unix_epoch(Duration::from_millis(clock.wall()));
    let authority = quorate_tls::Authority::create(cluster, now)?;
    let sealing_key = SealingKey::new()?;
    let server = Joining::new()?;
    let subject = subject_of(cluster.clone(), *node_id, info);
    let issued = authority.admit(&sealing_key, &subject, server.public_key(), now)?;
    let certificates = issued.keys.authorities.clone();
    let sealed_key = issued.keys.sealed_key.clone();
    server.secrets(issued)?.store_in(&*files, data)?;
    if let Some(keyring) = Keyring::open_in(files.clone(), data, Arc::new(DefaultTimeProvider))? {
        write_authority(&keyring)?;
    }
    let secret = Secret::new()?;
    files.write_private(&data.join(ADMIN_TOKEN), format!("{}\n", secret.to_token().as_str()).as_bytes())?;
    let commands = [
        AccessCommand::SetAuthority(Authority { certificates, sealed_key }),
        AccessCommand::CreateToken {
            // A restored cluster may have kept the token of the earlier administrator.
            name: match *node_id {
                FIRST_NODE_ID => ADMINISTRATOR.to_owned(),
                _ => format!("{ADMINISTRATOR}-{cluster:.6}"),
            },
            hash: secret.hash(),
            allow: vec![Grant::everything()],
            ttl_ms: None,
        },
    ];
    let commands = commands.map(|command| Command::sessionless(ACCESS_SERVICE, codec::encode(&command)));
    Ok(commands.into())
}

/// Like [`secure_on`], but with the authority of `secret`, and without a first token.
///
/// # Errors
/// When the files cannot be written.
pub fn secure_with(
    secret: &ClusterSecret,
    fs: &Arc<dyn FileSystem>,
    data: &Path,
    identity: &Identity,
    info: &NodeInfo,
    clock: &dyn Clock,
) -> Result<Vec<Command>, KeyError> {
    let now = UnixTime::since_unix_epoch(Duration::from_millis(clock.wall()));
    let subject = subject_of(identity.cluster_id.clone(), identity.node_id, info);
    secret.issue(&subject, now)?.store_in(&KeysOn(Arc::clone(fs)), data)?;
    let keys = secret.keys();
    let authority = Authority { certificates: keys.authorities.clone(), sealed_key: keys.sealed_key.clone() };
    Ok(vec![Command::sessionless(ACCESS_SERVICE, codec::encode(&AccessCommand::SetAuthority(authority)))])
}

/// Removes the keys of an earlier server, which would make the new one expect a secured cluster.
///
/// # Errors
/// When they exist and cannot be removed.
pub fn remove_keys_on(fs: &Arc<dyn FileSystem>, data: &Path) -> Result<(), KeyError> {
    for name in [quorate_tls::FILE, ADMIN_TOKEN, AUTHORITY] {
        let path = data.join(name);
        match fs.remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(KeyError::Io { path, error });
            }
            _ => {}
        }
    }
    Ok(())
}
