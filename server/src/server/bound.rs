//! Binds a server's addresses, and checks that only a secured cluster is open to other machines.

use std::net::{Ipv4Addr, SocketAddr};

use quorate_ports::socket::{self, Listener};
use quorate_service::Service as _;
use quorate_services::keys::Keys;
use quorate_services::keyspace::Store;
use quorate_services::redis::Redis;
use quorate_storage::node_disk;
use quorate_storage::raft_types::NodeInfo;
use tokio::net::TcpListener;

use super::builder::Builder;
use super::error::ServerError;
use super::host::Host;
use crate::redis::Listeners;

impl Builder {
    /// Binds the server's addresses. They are known from then on.
    ///
    /// # Errors
    /// [`ServerError::Listen`] if the server cannot listen on an address. Other errors name
    /// settings that do not fit together, such as [`ServerError::Exposed`].
    pub async fn bind(self) -> Result<Bound, ServerError> {
        let (listener, address) = listen(&self.listen).await?;
        let (peer_listener, peer_address) = listen(&self.peer_listen).await?;
        let text_listener = match &self.text_listen {
            Some(address) => Some(listen(address).await.map(|(listener, at)| (listener, at.to_string()))?),
            None => None,
        };
        let has_services =
            [Redis::NAME, Keys::NAME, Store::NAME].iter().all(|it| self.registry.get(it).is_some());
        if self.redis_listen.is_some() && !has_services {
            return Err(ServerError::NoRedisService);
        }
        let redis_listeners = Listeners {
            redis: listen_if_given(self.redis_listen.as_deref()).await?,
            sentinel: listen_if_given(self.sentinel_listen.as_deref()).await?,
        };
        let address = address.to_string();
        let info = self.info(&address, &peer_address.to_string())?;
        let (listener, peer_listener) = (listener.into(), peer_listener.into());
        let bound =
            Bound { options: self, info, listener, address, peer_listener, text_listener, redis_listeners };
        bound.check_security()?;
        Ok(bound)
    }

    /// Like [`Self::bind`], on a simulated `host`. The listeners are at the addresses of
    /// [`Self::listen`] and [`Self::peer_listen`]. The server has no text port and no Redis port. This
    /// method is not stable.
    #[doc(hidden)]
    pub fn bind_simulated(
        self,
        host: Host,
        listener: Listener,
        peer_listener: Listener,
    ) -> Result<Bound, ServerError> {
        let options = Self { host, ..self };
        let (info, address) = (options.info(&options.listen, &options.peer_listen)?, options.listen.clone());
        Ok(Bound {
            options,
            info,
            listener,
            address,
            peer_listener,
            text_listener: None,
            redis_listeners: Listeners::default(),
        })
    }
}

/// A server whose addresses are bound, but which does not serve yet.
pub struct Bound {
    pub(super) options: Builder,
    pub(super) info: NodeInfo,
    pub(super) listener: Listener,
    pub(super) address: String,
    pub(super) peer_listener: Listener,
    pub(super) text_listener: Option<(TcpListener, String)>,
    pub(super) redis_listeners: Listeners,
}

impl Bound {
    /// Gives a simulated server a Redis port, which `listener` has at the port 6379. This method is not
    /// stable.
    #[doc(hidden)]
    #[must_use]
    pub fn with_simulated_redis(mut self, listener: Listener) -> Self {
        self.redis_listeners.redis = Some((listener, (Ipv4Addr::UNSPECIFIED, 6379).into()));
        self
    }

    /// The URL at which clients will reach the server.
    pub fn url(&self) -> &str {
        &self.info.url
    }

    /// The `HOST:PORT` at which the other servers will reach this one. They pass it to
    /// [`Builder::join`].
    pub fn peer(&self) -> &str {
        &self.info.peer
    }

    /// Whether the data directory is empty or missing. Such a server needs [`Bound::init_cluster`]
    /// or [`Builder::join`].
    ///
    /// # Errors
    /// [`ServerError::Disk`] if the directory cannot be read, or contains files that are not a
    /// server's.
    pub fn is_new(&self) -> Result<bool, ServerError> {
        Ok(!node_disk::inhabited_on(self.options.fs(), &self.options.data)?)
    }

    /// Creates a new cluster with this server as its only member. Other servers can then join it.
    ///
    /// # Errors
    /// [`ServerError::Disk`] if the data directory is not empty. It is then left unchanged.
    pub async fn init_cluster(&self) -> Result<(), ServerError> {
        self.options.create_cluster(self.info.clone(), Vec::new()).await
    }

    fn check_security(&self) -> Result<(), ServerError> {
        if let Some(address) = self.text_listener.as_ref().and_then(|(listener, _)| exposed(listener)) {
            return Err(ServerError::TextPortExposed(address));
        }
        if self.options.http_certificate.is_some() && !self.options.is_secured()? {
            return Err(ServerError::CertificateWithoutTls);
        }
        match self.insecure_address()? {
            Some(address) if !self.options.insecure => Err(ServerError::Exposed(address)),
            _ => Ok(()),
        }
    }

    /// Returns an address at which other machines can connect, if the cluster is not secured.
    pub(super) fn insecure_address(&self) -> Result<Option<String>, ServerError> {
        if self.options.is_secured()? {
            return Ok(None);
        }
        let all = [&self.listener, &self.peer_listener].into_iter().chain(self.redis_listeners.iter());
        Ok(all.filter_map(Listener::tcp).find_map(exposed))
    }
}

/// Listens on `address`. Returns the listener with its actual address.
async fn listen(address: &str) -> Result<(TcpListener, SocketAddr), ServerError> {
    let bound = async {
        let listener = socket::bind(address).await?;
        let address = listener.local_addr()?;
        Ok((listener, address))
    };
    bound.await.map_err(|error| ServerError::Listen { address: address.to_owned(), error })
}

async fn listen_if_given(address: Option<&str>) -> Result<Option<(Listener, SocketAddr)>, ServerError> {
    let Some(address) = address else { return Ok(None) };
    listen(address).await.map(|(listener, address)| Some((listener.into(), address)))
}

/// Returns the address of `listener` if other machines can connect to it.
fn exposed(listener: &TcpListener) -> Option<String> {
    listener
        .local_addr()
        .ok()
        .filter(|address| !address.ip().is_loopback())
        .map(|address| address.to_string())
}
