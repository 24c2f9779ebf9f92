//! HTTP connections that follow their names.
//!
//! A connection that is in regular use never ends, even if its address now belongs to another host.
//! reqwest cannot close a single connection. So each server has its own pool, which is dropped whole.

use std::collections::VecDeque;
use std::fmt;
use std::net::SocketAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};

use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use reqwest::{Client, ClientBuilder, IntoUrl, Method, Request, RequestBuilder, Response, Url};

use crate::Resolver;

/// With more servers, the oldest pool is dropped.
const MAX_POOLS: usize = 256;

impl Resolve for Resolver {
    fn resolve(&self, name: Name) -> Resolving {
        let resolver = self.clone();
        Box::pin(async move {
            let addresses = resolver.resolve(name.as_str()).await?;
            // reqwest fills in the port.
            Ok(Box::new(addresses.into_iter().map(|ip| SocketAddr::new(ip, 0))) as Addrs)
        })
    }
}

/// Begins a client that uses the resolver of this process, and connects only to the host in the URL.
/// A proxy from the environment, or the target of a redirect, would get the caller's credentials.
pub fn builder() -> ClientBuilder {
    let direct = Client::builder().no_proxy().redirect(reqwest::redirect::Policy::none());
    direct.dns_resolver(Resolver::system().clone())
}

/// An HTTP client with one connection pool for each server.
pub struct Pools {
    resolver: Resolver,
    configure: Box<dyn Fn() -> ClientBuilder + Send + Sync>,
    /// Builds the requests.
    template: Client,
    pools: Mutex<VecDeque<(Url, Client)>>,
}

impl Pools {
    /// Creates a client whose pools have the settings that `configure` returns.
    ///
    /// # Errors
    /// If reqwest refuses the settings.
    pub fn new(
        resolver: &Resolver,
        configure: impl Fn() -> ClientBuilder + Send + Sync + 'static,
    ) -> reqwest::Result<Self> {
        let template = configure().build()?;
        Ok(Self {
            resolver: resolver.clone(),
            configure: Box::new(configure),
            template,
            pools: Mutex::default(),
        })
    }

    /// Begins a request for [`Self::execute`].
    pub fn request(&self, method: Method, url: impl IntoUrl) -> RequestBuilder {
        self.template.request(method, url)
    }

    /// Sends a request. If the response comes from an address that the name no longer has, the next
    /// request connects again.
    ///
    /// # Errors
    /// As [`Client::execute`].
    pub async fn execute(&self, request: Request) -> reqwest::Result<Response> {
        let response = self.pool(request.url())?.execute(request).await?;
        if let Some(name) = response.url().domain()
            && let Some(remote) = response.remote_addr()
        {
            self.resolver.refresh(name);
            if self.resolver.cached(name).is_ok_and(|addresses| !addresses.contains(&remote.ip())) {
                self.disconnect(response.url());
            }
        }
        Ok(response)
    }

    /// Drops the connections to the server of `url`. Requests in flight continue.
    pub fn disconnect(&self, url: &Url) {
        self.pools().retain(|(server, _)| !same_server(server, url));
    }

    fn pool(&self, url: &Url) -> reqwest::Result<Client> {
        let mut pools = self.pools();
        if let Some((_, pool)) = pools.iter().find(|(server, _)| same_server(server, url)) {
            return Ok(pool.clone());
        }
        let pool = (self.configure)().dns_resolver(self.resolver.clone()).build()?;
        if pools.len() == MAX_POOLS {
            pools.pop_front();
        }
        pools.push_back((url.clone(), pool.clone()));
        Ok(pool)
    }

    fn pools(&self) -> MutexGuard<'_, VecDeque<(Url, Client)>> {
        self.pools.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for Pools {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pools").finish_non_exhaustive()
    }
}

fn same_server(one: &Url, other: &Url) -> bool {
    one.port() == other.port() && one.host_str() == other.host_str()
}
