//! Runs the load on several threads. Each has a single-threaded runtime and its share of the
//! clients.
//!
//! The threads share no data during the measurement. Each fills its own histogram, and the results
//! are merged at the end.

use std::cell::RefCell;
use std::path::Path;
use std::rc::Rc;
use std::sync::Barrier;
use std::time::{Duration, Instant};

use etcd_client::{Certificate, Client, ConnectOptions, Identity, TlsOptions};
use hdrhistogram::Histogram;
use rustix::time::{ClockId, clock_gettime};
use tokio::runtime::{Builder, Runtime};
use tokio::task::LocalSet;

use crate::actor::{Actor, name, value};
use crate::{Op, Target};

/// Time limit for each step before and after the measurement: connecting, writing the initial keys,
/// and waiting for the last replies.
const PATIENCE: Duration = Duration::from_secs(10);
/// Longest latency that the histogram records, in microseconds. Longer ones count as this.
const LONGEST_US: u64 = 60_000_000;
/// Pause of a client after a failed request, so that it does not flood a dead server.
const PAUSE_AFTER_ERROR: Duration = Duration::from_millis(10);

/// The parameters of a run.
pub(crate) struct Load {
    pub(crate) endpoints: Vec<String>,
    pub(crate) options: Option<ConnectOptions>,
    pub(crate) clients: u32,
    pub(crate) conns: u32,
    pub(crate) threads: u32,
    pub(crate) warmup: Duration,
    pub(crate) measured: Duration,
    pub(crate) op: Op,
    pub(crate) keys: u32,
}

/// The result of a run.
pub(crate) struct Outcome {
    pub(crate) latencies: Histogram<u64>,
    pub(crate) errors: u64,
    pub(crate) first_error: Option<String>,
    /// User and system time of this process in the measured time.
    pub(crate) cpu: Duration,
}

/// Selects the endpoints to connect to.
pub(crate) fn choose(
    all: &[String],
    target: Target,
    options: Option<&ConnectOptions>,
) -> Result<Vec<String>, String> {
    if target == Target::All {
        return Ok(all.to_vec());
    }
    runtime()?.block_on(within_patience("finding the leader", async {
        for endpoint in all {
            let mut client = connect(endpoint, options).await?;
            let status = client.status().await.map_err(|error| format!("status of {endpoint}: {error}"))?;
            if status.header().map(|header| header.member_id()) == Some(status.leader()) {
                return Ok(vec![endpoint.clone()]);
            }
        }
        Err(format!("none of {} is the leader: add the URLs of all members to --endpoints", all.join(", ")))
    }))
}

impl Load {
    /// Runs the load and returns the merged result.
    pub(crate) fn run(&self) -> Result<Outcome, String> {
        let barrier = &Barrier::new(self.threads as usize);
        let mut total = Outcome::new()?;
        std::thread::scope(|scope| {
            let threads: Vec<_> = (0..self.threads)
                .map(|thread| scope.spawn(move || self.run_thread(thread, barrier)))
                .collect();
            for thread in threads {
                let part = thread.join().map_err(|_| "a load thread panicked".to_string())??;
                total.merge(part)?;
            }
            Ok(total)
        })
    }

    fn run_thread(&self, thread: u32, barrier: &Barrier) -> Result<Outcome, String> {
        let runtime = runtime()?;
        let local = LocalSet::new();
        // A thread that fails must also reach the barrier. Otherwise the others would wait for
        // ever.
        let prepared = local.block_on(&runtime, within_patience("connecting", self.prepare(thread)));
        barrier.wait();
        let actors = prepared?;
        let start = Instant::now() + self.warmup;
        let end = start + self.measured;
        let shared = Rc::new(RefCell::new(Outcome::new()?));
        local.block_on(&runtime, async {
            let tasks: Vec<_> = actors
                .into_iter()
                .map(|actor| tokio::task::spawn_local(one_client(actor, start, end, shared.clone())))
                .collect();
            tokio::time::sleep_until(start.into()).await;
            let cpu = cpu_time();
            tokio::time::sleep_until(end.into()).await;
            shared.borrow_mut().cpu = cpu_time().saturating_sub(cpu);
            within_patience("waiting for the last replies", async {
                for task in tasks {
                    task.await.map_err(|error| error.to_string())?;
                }
                Ok(())
            })
            .await
        })?;
        Ok(shared.replace(Outcome::new()?))
    }

    /// Connects the clients of one thread. Before a run of reads, it also writes the keys.
    async fn prepare(&self, thread: u32) -> Result<Vec<Actor>, String> {
        let mut connections = Vec::new();
        for number in (thread..self.conns).step_by(self.threads as usize) {
            connections.push(
                connect(&self.endpoints[number as usize % self.endpoints.len()], self.options.as_ref())
                    .await?,
            );
        }
        if connections.is_empty() {
            return Err(format!(
                "{} threads need at least as many connections: increase --conns",
                self.threads
            ));
        }
        let indexes = (thread..self.clients).step_by(self.threads as usize);
        let clients: Vec<_> = connections.iter().cycle().take(indexes.len()).cloned().collect();
        if self.op == Op::Get {
            self.fill(thread, &clients).await?;
        }
        let (lifetime, mut actors) = (self.warmup + self.measured + 2 * PATIENCE, Vec::new());
        for (index, client) in indexes.zip(clients) {
            let actor = Actor::new(client, self.op, self.keys, index, lifetime).await;
            actors.push(actor.map_err(|error| format!("creating a lease: {error}"))?);
        }
        Ok(actors)
    }

    async fn fill(&self, thread: u32, clients: &[Client]) -> Result<(), String> {
        let keys: Vec<u32> = (thread..self.keys).step_by(self.threads as usize).collect();
        let tasks: Vec<_> = keys
            .chunks(keys.len().div_ceil(clients.len()).max(1))
            .zip(clients)
            .map(|(keys, client)| {
                let (keys, mut client) = (keys.to_vec(), client.clone());
                tokio::task::spawn_local(async move {
                    for key in keys {
                        client.put(name(key), value(0), None).await.map_err(|error| error.to_string())?;
                    }
                    Ok::<_, String>(())
                })
            })
            .collect();
        for task in tasks {
            task.await
                .map_err(|error| error.to_string())?
                .map_err(|error| format!("writing the initial keys: {error}"))?;
        }
        Ok(())
    }
}

impl Outcome {
    fn new() -> Result<Self, String> {
        let latencies = Histogram::new_with_bounds(1, LONGEST_US, 3).map_err(|error| error.to_string())?;
        Ok(Self { latencies, errors: 0, first_error: None, cpu: Duration::ZERO })
    }

    fn merge(&mut self, part: Outcome) -> Result<(), String> {
        self.latencies.add(&part.latencies).map_err(|error| error.to_string())?;
        self.errors += part.errors;
        self.first_error = self.first_error.take().or(part.first_error);
        // Each thread has measured the CPU time of the whole process.
        self.cpu = self.cpu.max(part.cpu);
        Ok(())
    }
}

/// Runs one client until `end`. Operations that end before `start` are warm-up and do not count.
async fn one_client(mut actor: Actor, start: Instant, end: Instant, shared: Rc<RefCell<Outcome>>) {
    loop {
        let begun = Instant::now();
        let result = actor.operate().await;
        let now = Instant::now();
        if now >= end {
            return;
        }
        if now >= start {
            let mut outcome = shared.borrow_mut();
            match &result {
                Ok(()) => outcome.latencies.saturating_record((now - begun).as_micros() as u64),
                Err(error) => {
                    outcome.errors += 1;
                    outcome.first_error.get_or_insert_with(|| error.to_string());
                }
            }
        }
        if result.is_err() {
            tokio::time::sleep(PAUSE_AFTER_ERROR).await;
        }
    }
}

/// Reads the certificate of the authority, and the client's certificate and key.
pub(crate) fn tls_options(dir: &Path) -> Result<ConnectOptions, String> {
    let read = |file: &str| std::fs::read(dir.join(file)).map_err(|error| format!("reading {file}: {error}"));
    let tls = TlsOptions::new()
        .ca_certificate(Certificate::from_pem(read("ca.pem")?))
        .identity(Identity::from_pem(read("cert.pem")?, read("key.pem")?));
    Ok(ConnectOptions::new().with_tls(tls))
}

async fn connect(endpoint: &str, options: Option<&ConnectOptions>) -> Result<Client, String> {
    Client::connect([endpoint], options.cloned())
        .await
        .map_err(|error| format!("connecting to {endpoint}: {error}"))
}

async fn within_patience<T>(what: &str, work: impl Future<Output = Result<T, String>>) -> Result<T, String> {
    tokio::time::timeout(PATIENCE, work)
        .await
        .unwrap_or_else(|_| Err(format!("{what} took more than {} s", PATIENCE.as_secs())))
}

fn runtime() -> Result<Runtime, String> {
    Builder::new_current_thread().enable_all().build().map_err(|error| format!("starting a runtime: {error}"))
}

fn cpu_time() -> Duration {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    Duration::new(time.tv_sec.unsigned_abs(), time.tv_nsec as u32)
}
