//! The replication manager. It observes the cluster and the view, and makes the changes that
//! `quorate_policy::membership` decides, one at a time.
//!
//! A manager stores nothing: after a restart, it gets all information from the servers and the
//! global fault detector. Several managers may run. Each request for a change names the membership
//! and the settings on which the decision was based. So if two managers decide the same change, the
//! cluster makes it once.
//!
//! For example, S3 dies, and two managers both plan to give its vote to S4. The first request changes the
//! membership. The second one names the old membership, so the primary refuses it. That manager then observes
//! again, and finds nothing to do.

mod act;
mod http;
mod metrics;
mod observe;
mod roster;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quorate_api::view::View;
use quorate_machine::Settings;
use quorate_policy::membership::{Change, Down, Observation, Observer, Plan, plan};
use quorate_ports::Port;
use quorate_ports::client::Client;
use quorate_ports::identity::Kind;
use quorate_ports::line::Greeter;
use quorate_ports::origin::Allowed;
use quorate_ports::socket::Listener;
use quorate_ports::transcript::Transcript;
use quorate_tls::Keyring;
use reqwest::Url;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use self::act::{Act, Failed};
use self::http::Published;
use self::metrics::Metrics;
use self::observe::{Cluster, Server};
use self::roster::Roster;
use crate::detectors::guard::{Guard, Servers};
use crate::detectors::{DetectorError, aligned_interval, keys, listen, terminated, web};
use crate::host::{Host, Os};
use crate::sometimes;

const NAME: &str = "RM";
/// Maximum time between two observations of the cluster. A change of the view causes one at once.
const POLL: Duration = Duration::from_millis(500);
/// Time before the manager requests a change again that the cluster refused.
const REFUSED_FOR: Duration = Duration::from_secs(5);
/// The manager repeats a launch request if the server is not in the view after this time.
const LAUNCH_AGAIN: Duration = Duration::from_secs(2);

/// The parsed arguments of `quorate rm`.
#[derive(Debug, Clone)]
pub struct RmArgs {
    /// The address to listen on.
    pub listen: SocketAddr,
    /// The URL of the global fault detector.
    pub gfd: Url,
    /// The mode to set once, `active` or `passive`. `None`: no change.
    pub mode: Option<String>,
    /// Whether to change nothing, and only show the plan.
    pub dry_run: bool,
    /// Prints the live and ready servers on stdout, and if it is on, the changes that the manager makes.
    pub transcript: Transcript,
    /// The origins and host names that requests may have.
    pub allowed: Allowed,
    /// The data directory of this host's server or witness. The manager uses its keys.
    pub identity: Option<PathBuf>,
}

/// What the manager of a node knows in addition.
pub(crate) struct InNode {
    /// The name of the node's own server. The manager acts only while that is the primary.
    pub(crate) name: String,
    /// The cluster of that server.
    pub(crate) cluster_id: Option<String>,
    /// Gives the cluster's setting `restart` to the node's local detector.
    pub(crate) relaunch: watch::Sender<bool>,
}

struct Manager {
    args: RmArgs,
    in_node: Option<InNode>,
    client: Client,
    observer: Observer,
    /// The last known settings of the cluster. They stay valid while no server answers.
    settings: Option<Settings>,
    /// URLs of servers, that of the last known primary first.
    urls: Vec<String>,
    /// The cluster's id, once it is known.
    cluster_id: Option<String>,
    /// The id of another cluster that the manager has already reported.
    foreign: Option<String>,
    /// The change in progress.
    doing: Option<Activity>,
    /// Changes that the cluster refused, with the time and the reason.
    refused: Vec<(Instant, Change, String)>,
    /// By server name: the dead incarnation for which a launch was requested, and when.
    asked: BTreeMap<String, (u64, Instant)>,
    published: watch::Sender<Published>,
    roster: Arc<Mutex<Roster>>,
    metrics: Metrics,
}

/// A change in progress.
struct Activity {
    change: Change,
    what: String,
    /// The URL of the primary that makes the change.
    leader: String,
    task: JoinHandle<Result<(), Failed>>,
}

/// The texts of the log lines about a change.
struct LogTexts {
    begun: &'static str,
    done: &'static str,
    failed: &'static str,
}

impl LogTexts {
    fn of(change: &Change) -> Self {
        match change {
            Change::Transfer { .. } => Self {
                begun: "transferring leadership",
                done: "leadership transferred",
                failed: "leadership transfer failed",
            },
            _ => Self {
                begun: "changing membership",
                done: "membership changed",
                failed: "membership change failed",
            },
        }
    }
}

/// Runs a replication manager until SIGTERM, SIGINT or SIGQUIT.
///
/// # Errors
/// [`DetectorError`].
pub async fn run(args: RmArgs) -> Result<(), DetectorError> {
    run_on(&Os, args).await
}

/// Like [`run`], on `host`.
///
/// # Errors
/// [`DetectorError`].
pub async fn run_on(host: &impl Host, args: RmArgs) -> Result<(), DetectorError> {
    let listener = listen(host, args.listen).await?;
    let keyring = match &args.identity {
        Some(dir) => keys::find(&host.medium(), dir, true).await?,
        None => None,
    };
    let stopped = terminated(host)?;
    tokio::select! {
        failed = serve(host, args, listener, keyring.clone(), None) => Err(failed),
        never = keys::follow(keyring) => match never {},
        () = stopped => Ok(()),
    }
}

/// Runs the manager. Returns only if it cannot start.
pub(crate) async fn serve(
    host: &impl Host,
    args: RmArgs,
    (listener, address): (Listener, SocketAddr),
    keyring: Option<Keyring>,
    in_node: Option<InNode>,
) -> DetectorError {
    let client = match keys::client(host, &keys::known(keyring.as_ref())) {
        Ok(client) => client,
        Err(error) => return error,
    };
    let published = watch::Sender::new(Published::new(args.dry_run));
    let (view, views) = watch::channel(None);
    let roster = Arc::new(Mutex::new(Roster::new(args.transcript)));
    let printed = Arc::clone(&roster);
    let following = observe::follow(client.clone(), args.gfd.clone(), move |now| {
        printed.lock().viewed(now.clone());
        view.send_if_modified(|view| std::mem::replace(view, now).is_some() || view.is_some());
    });
    let router = http::router(Arc::new(http::Shared { published: published.subscribe() }));
    let known = published.subscribe();
    let port = Port::new(args.allowed.clone(), |_, _| true, move || known.borrow().cluster());
    let known = published.subscribe();
    let port = port.greeting(Greeter::new(NAME, move || known.borrow().offer.clone()));
    let known = published.subscribe();
    let servers: Servers = Box::new(move || Box::pin(std::future::ready(known.borrow().urls())));
    let secured = keyring.map(|keyring| (keyring.clone(), Guard::new(keyring, servers)));
    let metrics = Metrics::default();
    let (counted, known) = (metrics.clone(), published.subscribe());
    let scrape = move || counted.scrape(&known.borrow().status);
    let serving = web::serve(listener, Kind::Rm, router, scrape, port, secured);
    tracing::info!(listen = %address, gfd = %args.gfd, dry_run = args.dry_run, "replication manager started");
    let manager = Manager {
        args,
        client,
        observer: Observer::default(),
        settings: None,
        urls: Vec::new(),
        cluster_id: in_node.as_ref().and_then(|node| node.cluster_id.clone()),
        in_node,
        foreign: None,
        doing: None,
        refused: Vec::new(),
        asked: BTreeMap::new(),
        published,
        roster,
        metrics,
    };
    tokio::select! {
        never = serving => match never {},
        error = following => error,
        never = manager.run(views) => match never {},
    }
}

impl Manager {
    async fn run(mut self, mut views: watch::Receiver<Option<View>>) -> std::convert::Infallible {
        let mut polls = aligned_interval(POLL);
        loop {
            tokio::select! {
                _ = polls.tick() => {}
                Ok(()) = views.changed() => {}
                result = done(&mut self.doing) => {
                    // Waits for the next observation, which shows the effect of the change.
                    // Otherwise, the manager could request the same change again.
                    self.finished(result);
                    continue;
                }
            }
            let view = views.borrow_and_update().clone();
            self.turn(view.as_ref()).await;
        }
    }

    async fn turn(&mut self, view: Option<&View>) {
        if let (Some(_), Some(view)) = (&self.in_node, view) {
            // A node runs for years, and each address of a former member can delay an observation.
            self.urls.retain(|url| view.members.iter().any(|member| member.url == *url));
        }
        for member in view.into_iter().flat_map(|view| &view.members) {
            if !self.urls.contains(&member.url) {
                self.urls.push(member.url.clone());
            }
        }
        let (cluster, foreign) =
            observe::cluster(&self.client, &mut self.urls, self.cluster_id.as_deref()).await;
        if let Some(cluster) = &cluster {
            self.settings = Some(cluster.settings.clone());
            self.cluster_id.get_or_insert_with(|| cluster.cluster_id.clone());
        }
        self.refused.retain(|(at, ..)| at.elapsed() < REFUSED_FOR);
        let refused = self.refused.iter().map(|(_, change, why)| (change.clone(), why.clone())).collect();
        let settings = self.settings.as_ref();
        let seen =
            observe::seen(cluster.as_ref(), view, settings, &mut self.observer, refused, Instant::now());
        let mut plan = plan(&seen);
        if let (Some(foreign), Some(ours)) = (foreign, &self.cluster_id) {
            let text = format!(
                "ignoring a server of cluster {foreign}, because this manager manages cluster {ours}. If the \
                 cluster was replaced by a new one, restart the manager"
            );
            let news = self.foreign.as_ref() != Some(&foreign);
            self.foreign = Some(foreign);
            plan.waits.push(text.clone());
            if news {
                tracing::warn!(why = text, "ignoring a server of another cluster");
            }
        }
        let leader = cluster.as_ref().and_then(Cluster::leader);
        let stands_by = self.in_node.as_ref().is_some_and(|node| {
            node.relaunch.send_replace(seen.settings.relaunch);
            leader.is_none_or(|leader| leader.name != node.name)
        });
        if stands_by {
            plan.notes.push("this manager stands by: only the one in the primary's node acts".to_owned());
        }
        self.metrics.acting.set(i64::from(!stands_by && !self.args.dry_run));
        self.roster.lock().observed(&seen, cluster.as_ref());
        self.publish(cluster.as_ref(), view, &seen, &plan);
        if self.args.dry_run {
            return;
        }
        // A former primary may be unreachable, and the change could wait for its answer for a long
        // time.
        if let (Some(doing), Some(leader)) = (&self.doing, leader)
            && doing.leader != leader.url
        {
            doing.task.abort();
            self.finished(Err(Failed::outdated(format!("{} is the primary now", leader.name))));
        }
        if stands_by {
            return;
        }
        if let (Some(cluster), Some(leader)) = (&cluster, leader) {
            self.set_mode(cluster, leader).await;
        }
        self.launch(&plan.launch, view);
        if self.doing.is_none()
            && let (Some((change, why)), Some(cluster), Some(leader)) = (&plan.change, &cluster, leader)
        {
            let what = seen.describe(change);
            self.published.send_modify(|published| published.status.doing = Some(what.clone()));
            let act = Act::new(change, &seen, cluster, leader);
            let task = tokio::spawn(act.carry_out(self.client.clone()));
            let doing =
                Activity { change: change.clone(), what: what.clone(), leader: leader.url.clone(), task };
            self.doing = Some(doing);
            tracing::info!(what, why, membership = %cluster.membership, settings = cluster.settings.revision,
                           view = view.map(|view| view.revision), "{}", LogTexts::of(change).begun);
        }
    }

    fn finished(&mut self, result: Result<(), Failed>) {
        let Some(Activity { change, what, .. }) = self.doing.take() else { return };
        let last = match &result {
            Ok(()) => format!("done: {what}"),
            Err(why) => format!("{what}: {why}"),
        };
        self.published
            .send_modify(|published| (published.status.doing, published.status.last) = (None, Some(last)));
        self.metrics.finished(&change, result.is_ok());
        let texts = LogTexts::of(&change);
        match result {
            Ok(()) => {
                sometimes::REPLACEMENT.reach_if(matches!(change, Change::Replace { .. }));
                sometimes::REMOVAL.reach_if(matches!(change, Change::Remove { .. }));
                sometimes::FINISH.reach_if(change == Change::Finish);
                self.args.transcript.event(NAME, format_args!("{}: {what}", texts.done));
                tracing::info!(what, "{}", texts.done);
            }
            Err(why) => {
                if !why.outdated {
                    self.refused.push((Instant::now(), change, why.to_string()));
                }
                tracing::warn!(what, %why, "{}", texts.failed);
            }
        }
    }

    /// Sets the mode that the command line names. Tries again until it succeeds once.
    async fn set_mode(&mut self, cluster: &Cluster, leader: &Server) {
        let Some(mode) = self.args.mode.take() else { return };
        if let Err(error) = act::set(&self.client, (cluster, leader), "mode", &mode).await {
            self.args.mode = Some(mode.clone());
            tracing::warn!(%error, mode, "cannot set mode, retrying");
        }
    }

    /// Asks the local detectors of dead servers to launch them. Does not wait for answers, because
    /// the view shows the effect.
    fn launch(&mut self, down: &[Down], view: Option<&View>) {
        let now = Instant::now();
        self.asked.retain(|name, (after, _)| {
            down.iter().any(|down| down.name == *name && down.incarnation == *after)
        });
        for down in down {
            let asked = self.asked.get(&down.name);
            if asked.is_some_and(|(_, at)| now.duration_since(*at) < LAUNCH_AGAIN) {
                continue;
            }
            let first = asked.is_none();
            let Some(member) = view.and_then(|view| view.member(&down.name)) else { continue };
            self.asked.insert(down.name.clone(), (down.incarnation, now));
            tokio::spawn(act::launch(self.client.clone(), member.lfd_url.clone(), down.clone(), first));
            // The request is repeated until the server is alive, but logged only once.
            if first {
                self.metrics.launches.inc();
                tracing::info!(
                    server = down.name,
                    incarnation = down.incarnation,
                    lfd = member.lfd,
                    "requesting server launch"
                );
            }
        }
    }

    fn publish(&self, cluster: Option<&Cluster>, view: Option<&View>, seen: &Observation, plan: &Plan) {
        self.published.send_modify(|published| published.update(cluster, view, seen, plan));
    }
}

async fn done(doing: &mut Option<Activity>) -> Result<(), Failed> {
    match doing {
        Some(doing) => {
            let broke = |error| Err(Failed::new(format!("the task was cancelled or panicked: {error}")));
            (&mut doing.task).await.unwrap_or_else(broke)
        }
        None => std::future::pending().await,
    }
}
