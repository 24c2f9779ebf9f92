//! HTTP connections that follow their names.
//!
//! A connection that is in regular use never ends, even if its address now belongs to another host.
//! reqwest cannot close a single connection. So each server has its own pool, which is dropped whole.

use std::collections::VecDeque;
use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use parking_lot::Mutex;
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use reqwest::{Client, ClientBuilder, IntoUrl, Method, Request, RequestBuilder, Response, Url};
use tokio::time::Instant;

use crate::Resolver;

/// With more servers, the oldest pool is dropped.
const MAX_POOLS: usize = 256;
/// The largest factor by which the time limit for a connection grows.
const MAX_GROWTH: u32 = 8;
/// How long a grown limit stays at least. Only the handshakes of a server may be slow.
const GROWTH_KEPT: Duration = Duration::from_secs(30);
/// A response is quick if this many fit into the first limit. A connection takes several round trips.
const QUICK: u32 = 4;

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
    first_limit: Option<Duration>,
    pools: Mutex<VecDeque<(Url, Pool)>>,
}

#[derive(Clone)]
struct Pool {
    client: Client,
    /// The factor by which its time limit for a connection has grown.
    growth: u32,
    built: Instant,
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
            first_limit: None,
            pools: Mutex::default(),
        })
    }

    /// Limits the time for a connection. A server's limit doubles after each timeout. It returns to
    /// `first` if the server later responds quickly, because it was only down.
    #[must_use]
    pub fn with_growing_limit(self, first: Duration) -> Self {
        Self { first_limit: Some(first), ..self }
    }

    /// By how much the limit of a server has grown. `None` if the server has no pool.
    pub fn extra_time(&self, url: &Url) -> Option<Duration> {
        let growth = find(&mut self.pools.lock(), url)?.growth;
        Some(self.first_limit.unwrap_or_default().saturating_mul(growth - 1))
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
        let pool = self.pool(request.url())?;
        let began = (pool.growth > 1 && pool.built.elapsed() >= GROWTH_KEPT).then(Instant::now);
        let response = match pool.client.execute(request).await {
            Ok(response) => response,
            Err(error) => {
                if let Some(url) = error.url().filter(|_| error.is_connect() && error.is_timeout()) {
                    let growth = MAX_GROWTH.min(pool.growth * 2);
                    self.rebuild(url, |now| {
                        (self.first_limit.is_some() && now.growth < growth).then_some(growth)
                    });
                }
                return Err(error);
            }
        };
        if began.zip(self.first_limit).is_some_and(|(began, first)| began.elapsed() < first / QUICK) {
            self.disconnect(response.url());
        }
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
        self.pools.lock().retain(|(server, _)| !same_server(server, url));
    }

    /// Drops all connections. Requests in flight continue.
    pub fn disconnect_all(&self) {
        self.pools.lock().clear();
    }

    /// Drops the connections to a server, unless all are younger than `age`. Its limit stays.
    pub fn renew(&self, url: &Url, age: Duration) {
        self.rebuild(url, |pool| (pool.built.elapsed() >= age).then_some(pool.growth));
    }

    /// Replaces a server's pool, if `growth` returns a factor for the new one.
    fn rebuild(&self, url: &Url, growth: impl FnOnce(&Pool) -> Option<u32>) {
        if let Some(pool) = find(&mut self.pools.lock(), url)
            && let Some(Ok(new)) = growth(pool).map(|growth| self.build(growth))
        {
            *pool = new;
        }
    }

    fn build(&self, growth: u32) -> reqwest::Result<Pool> {
        let mut builder = (self.configure)().dns_resolver(self.resolver.clone());
        if let Some(first) = self.first_limit {
            builder = builder.connect_timeout(first.saturating_mul(growth));
        }
        Ok(Pool { client: builder.build()?, growth, built: Instant::now() })
    }

    fn pool(&self, url: &Url) -> reqwest::Result<Pool> {
        let mut pools = self.pools.lock();
        if let Some(pool) = find(&mut pools, url) {
            return Ok(pool.clone());
        }
        let pool = self.build(1)?;
        if pools.len() == MAX_POOLS {
            pools.pop_front();
        }
        pools.push_back((url.clone(), pool.clone()));
        Ok(pool)
    }
}

impl fmt::Debug for Pools {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pools").finish_non_exhaustive()
    }
}

fn find<'a>(pools: &'a mut VecDeque<(Url, Pool)>, url: &Url) -> Option<&'a mut Pool> {
    pools.iter_mut().find(|(server, _)| same_server(server, url)).map(|(_, pool)| pool)
}

fn same_server(one: &Url, other: &Url) -> bool {
    one.port() == other.port() && one.host_str() == other.host_str()
}
