//! The process of one server: binds the ports, starts the node, and shuts down gracefully.

pub mod args;

use std::io;
use std::num::NonZero;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use quorate_cluster::node::{Backups, StartError};
use quorate_cluster::open_files::Budget;
use quorate_machine::Registry;
use quorate_ports::outlet;
use quorate_server::{Builder, Failure, FailureKind, Server, Timing};
pub use quorate_server::{Call, Hooks};
use quorate_storage::fence::{self, Fence};
use quorate_storage::identity;
use quorate_storage::node_disk::DiskError;
use quorate_text::shell;
use quorate_tls::{ClusterSecret, HttpCertificate, JoinToken, KeyError, TokenError};
use rustix::fs::Mode;
use rustix::process::umask;

use self::args::{InitArgs, Role, ServerArgs};
use crate::exit::Exit;
use crate::{config, dev, stopping};
use quorate_agent::process::runtime::Runtime;
use quorate_agent::process::signals::Signals;

/// The reason why a server stopped or did not start.
#[derive(Debug, thiserror::Error)]
pub enum ServerError {
    /// The system lets the process open too few files.
    #[error("cannot start: {0}")]
    TooFewFiles(String),
    /// The token to join with cannot be read.
    #[error("cannot read a token from {}: {cause}", file.display())]
    Token {
        /// The file of `--token-file`.
        file: PathBuf,
        /// The reason.
        cause: String,
    },
    /// The operator's certificate cannot be used.
    #[error("{0}. Check --http-cert and --http-key")]
    Certificate(KeyError),
    /// The server could not start, or could not shut down.
    #[error(transparent)]
    Server(#[from] quorate_server::ServerError),
    /// The running server failed.
    #[error(
        "the server stopped: {0}. {first}. See the Troubleshooting chapter of the Quorate book",
        first = first_step(.0.kind)
    )]
    Failed(Failure),
    /// The server is fenced: its replica lost log entries that it may have acknowledged.
    #[error(
        "this server is fenced: {cause}. This replica does not start again, because it could help to elect a \
         primary that lacks acknowledged entries. To join the cluster as a new replica, run: {command}. When \
         the cluster admits the new replica, the old one is moved to {aside}. A local fault detector does \
         all this automatically"
    )]
    MustRejoin {
        /// How the loss was detected.
        cause: String,
        /// The command line that joins as a new replica.
        command: String,
        /// The directory to which the old replica is moved.
        aside: String,
    },
    /// The other servers lost committed entries that this server still has.
    #[error(
        "this server is fenced, and does not rejoin by itself: {cause}. Its directory may have the only copy \
         of acknowledged entries, so copy it first: `cp -a {dir} {dir}.kept`. Then see which revisions the \
         other servers have: `quorate cluster log`. To keep the entries of this server, put back the other \
         servers' directories that have them, delete {data}/{mark} and start it. To accept the state of the others, run `mv {dir} \
         {dir}.old` and start this server with --join; for a node, `quorate node token` on another node prints \
         that command. See \"Servers that cannot go on\" in \
         the Troubleshooting chapter of the Quorate book",
        mark = fence::FILE,
        dir = shell::path(.data)
    )]
    OnlyCopy {
        /// How the loss was detected.
        cause: String,
        /// The server's data directory.
        data: String,
    },
    /// A recovery has replaced the server's cluster.
    #[error(
        "this server must not run with this directory again: {cause}. The directory may contain writes that \
         the recovery lost, so keep it: `mv {dir} {dir}.old`. Then start this server with --join and an \
         address of the new cluster. For a node, `quorate node token` on the new cluster prints that command",
        dir = shell::path(.data)
    )]
    Superseded {
        /// Names the new cluster.
        cause: String,
        /// The server's data directory.
        data: String,
    },
    /// A person has removed the server from its cluster for good.
    #[error(
        "{cause}, so it does not run with this directory again. To add the server again, run `mv {dir} \
         {dir}.old`, and let it join with an empty directory. If it needs a join token, `quorate node token` or \
         `quorate token create --server` creates one",
        dir = shell::path(.data)
    )]
    Removed {
        /// Names the replica.
        cause: String,
        /// The server's data directory.
        data: String,
    },
    /// A system call failed.
    #[error("{what}: {error}")]
    System {
        /// The operation that failed, such as `cannot start the runtime`.
        what: &'static str,
        /// The system's error.
        error: io::Error,
    },
}

impl ServerError {
    /// Returns the exit code of the process.
    pub(crate) fn exit(&self) -> Exit {
        let kind = match self {
            Self::MustRejoin { .. } => FailureKind::MustRejoin,
            Self::OnlyCopy { .. } | Self::Superseded { .. } | Self::Removed { .. } => FailureKind::OnlyCopy,
            Self::Failed(failure) => failure.kind,
            Self::Server(error) => error.failure_kind(),
            Self::TooFewFiles(_) | Self::Token { .. } | Self::Certificate(_) | Self::System { .. } => {
                FailureKind::Other
            }
        };
        match kind {
            FailureKind::Other => Exit::Failed,
            FailureKind::DiskFull => Exit::DiskFull,
            FailureKind::Damaged => Exit::Damaged,
            FailureKind::DirectoryLost => Exit::DirectoryLost,
            FailureKind::MustRejoin => Exit::MustRejoin,
            FailureKind::OnlyCopy => Exit::OnlyCopy,
        }
    }
}

/// The paths and the command line that the errors of a fenced server name.
#[derive(Clone)]
struct Remedy {
    data: String,
    /// The command line of this process, with `--rejoin`.
    command: String,
    aside: String,
}

impl Remedy {
    fn new(args: &ServerArgs) -> Self {
        let data = std::path::absolute(&args.data).unwrap_or_else(|_| args.data.clone());
        let mut words: Vec<String> = std::env::args_os().map(shell::quote).collect();
        if !args.rejoin {
            words.push("--rejoin".to_owned());
        }
        let command = words.join(" ");
        let aside = data.join(fence::SET_ASIDE).display().to_string();
        Self { command, aside, data: data.display().to_string() }
    }

    fn must_rejoin(self, cause: String) -> ServerError {
        ServerError::MustRejoin { cause, command: self.command, aside: self.aside }
    }

    fn only_copy(self, cause: String) -> ServerError {
        match Fence::read(Path::new(&self.data)) {
            Ok(Some(Fence { superseded: true, .. })) => ServerError::Superseded { cause, data: self.data },
            Ok(Some(Fence { removed: true, .. })) => ServerError::Removed { cause, data: self.data },
            _ => ServerError::OnlyCopy { cause, data: self.data },
        }
    }

    fn not_started(self, error: quorate_server::ServerError) -> ServerError {
        match error {
            quorate_server::ServerError::Start(StartError::Disk(DiskError::Fenced { cause, .. })) => {
                self.must_rejoin(cause)
            }
            quorate_server::ServerError::Start(StartError::Disk(
                DiskError::TailLost { fence, .. } | DiskError::Incomplete { fence, .. },
            )) => self.must_rejoin(fence.cause),
            quorate_server::ServerError::Start(StartError::Disk(DiskError::OnlyCopy { cause, .. })) => {
                self.only_copy(cause)
            }
            error => error.into(),
        }
    }

    fn failed(self, failure: Failure) -> ServerError {
        match failure.kind {
            FailureKind::MustRejoin => self.must_rejoin(failure.cause),
            FailureKind::OnlyCopy => self.only_copy(failure.cause),
            _ => ServerError::Failed(failure),
        }
    }
}

/// Returns the first step that an operator should take.
fn first_step(kind: FailureKind) -> &'static str {
    match kind {
        FailureKind::DiskFull => {
            "No acknowledged command is lost. Free some space, and start the server again"
        }
        FailureKind::DirectoryLost => "Keep what is left of its directory",
        _ => "Keep its directory",
    }
}

/// Creates a new cluster with one server. Its data directory must be empty or absent.
///
/// # Errors
/// [`ServerError`]. A directory that is not empty stays unchanged.
pub fn init(args: InitArgs, registry: &Registry) -> Result<(), ServerError> {
    Ok(runtime()?.block_on(first_server(args, registry)?.init_cluster())?)
}

/// Configures the first server of a new cluster, and prepares this process to write its files.
pub(crate) fn first_server(args: InitArgs, registry: &Registry) -> Result<Builder, ServerError> {
    check_files()?;
    keep_private();
    let server = Server::builder(args.name, args.data)
        .services(registry.clone())
        .listen(args.listen)
        .peer_listen(args.peer_listen)
        .secured(args.secured);
    Ok(advertised(server, args.advertise, args.peer_advertise))
}

/// The services of a server.
#[derive(Default)]
pub struct Services {
    /// The services to run.
    pub registry: Registry,
    /// Called before and after each command.
    pub hooks: Option<Arc<dyn Hooks>>,
}

/// Runs a server until SIGTERM, SIGINT or SIGQUIT.
///
/// # Errors
/// [`ServerError`].
pub fn run(args: ServerArgs, services: Services) -> Result<(), ServerError> {
    run_with(args, services, |builder| builder)
}

/// Like [`run`]. `adjust` applies the settings that [`ServerArgs`] has no field for, because a new field
/// would break programs.
pub(crate) fn run_with(
    args: ServerArgs,
    services: Services,
    adjust: impl FnOnce(Builder) -> Builder,
) -> Result<(), ServerError> {
    check_files()?;
    keep_private();
    let runtime = runtime()?;
    // First, so that a signal cannot start the time limit without also starting the shutdown.
    let signals = runtime.block_on(async { Signals::listen() }).map_err(cannot_listen)?;
    stopping::end_in_time().map_err(cannot_listen)?;
    runtime.block_on(serve(args, services, adjust, signals))
}

/// Joins a cluster with an empty data directory, and stops the server again.
pub(crate) async fn join(
    args: ServerArgs,
    token: Option<JoinToken>,
    secret: Option<ClusterSecret>,
    registry: &Registry,
) -> Result<(), ServerError> {
    check_files()?;
    let mut builder = builder(args, Services { registry: registry.clone(), hooks: None }).secret(secret);
    if let Some(token) = token {
        builder = builder.join_token(token);
    }
    Ok(builder.bind().await?.start().await?.shutdown(END_LIMIT).await?)
}

/// Gives an empty data directory a replica of the cluster of the peers in `args.join`. Returns false if
/// `interrupt` has ended the wait.
pub(crate) async fn bootstrap(
    args: ServerArgs,
    secret: ClusterSecret,
    backups: Option<Arc<dyn Backups>>,
    registry: &Registry,
    interrupt: futures_util::future::BoxFuture<'_, ()>,
) -> Result<bool, ServerError> {
    check_files()?;
    let builder = builder(args, Services { registry: registry.clone(), hooks: None }).secret(Some(secret));
    Ok(builder.bind().await?.bootstrap(backups, interrupt).await?)
}

/// Answers `/healthz` in the place of the server until `work` is done. `doing` describes that work.
pub(crate) async fn answer_while<T>(
    args: ServerArgs,
    doing: &str,
    registry: &Registry,
    work: impl Future<Output = T>,
) -> Result<T, ServerError> {
    let builder = builder(args, Services { registry: registry.clone(), hooks: None });
    Ok(builder.bind().await?.answer_while(doing, work).await?)
}

fn check_files() -> Result<(), ServerError> {
    Budget::of_process().too_few().map_or(Ok(()), |why| Err(ServerError::TooFewFiles(why)))
}

/// Makes new files readable only by the user of this process, because they contain clients' data.
pub(crate) fn keep_private() {
    umask(Mode::RWXG | Mode::RWXO);
}

/// The runtime of Raft and apply, which are serial. It also serves the connections while they have
/// little to do. Blocking disk operations run on other threads.
fn runtime() -> Result<Runtime, ServerError> {
    Runtime::on_this_thread().map_err(|error| ServerError::System { what: "cannot start the runtime", error })
}

/// The number of cores that this process may use, by its CPU affinity and its cgroup's quota.
pub(crate) fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, NonZero::get)
}

async fn serve(
    args: ServerArgs,
    services: Services,
    adjust: impl FnOnce(Builder) -> Builder,
    mut signals: Signals,
) -> Result<(), ServerError> {
    let remedy = Remedy::new(&args);
    let (token, text_token) =
        (join_token(&args)?, args.text_token_file.as_deref().map(read_token).transpose()?);
    let certificate = args.http_certificate.as_ref().map(|(chain, key)| HttpCertificate::open(chain, key));
    let dev = dev::Remote::of_server(&args.data);
    let mut builder = adjust(builder(args, services).threads(cores()));
    if let Some(control) = dev {
        builder = builder.dev(Arc::new(control));
    }
    if let Some(certificate) = certificate {
        builder = builder.http_certificate(certificate.map_err(ServerError::Certificate)?);
    }
    if let Some(token) = text_token {
        builder = builder.text_token(&token);
    }
    if let Some(token) = token {
        builder = builder.join_token(token);
    }
    let bound = builder.bind().await?;
    let server = tokio::select! {
        started = bound.start() => started.map_err(|error| remedy.clone().not_started(error))?,
        // The server is still joining, so it has no leadership to transfer.
        () = signals.stop() => return Ok(()),
    };
    let result = tokio::select! {
        failure = server.failed() => Err(remedy.failed(failure)),
        () = signals.stop() => Ok(()),
    };
    if let Err(error) = &result {
        // The disk that failed may also hang, and the process must exit all the same.
        let (text, exit) = (error.to_string(), error.exit());
        let ending = move || {
            std::thread::sleep(END_LIMIT);
            tracing::error!("{text}");
            outlet::finish();
            std::process::exit(exit.code().into());
        };
        if let Err(error) = std::thread::Builder::new().name("end".to_owned()).spawn(ending) {
            tracing::warn!(%error, "cannot start the thread that limits the shutdown time");
        }
    }
    // After a signal, `stopping` limits the shutdown time.
    server.shutdown(Duration::MAX).await?;
    result
}

fn read_token<T: FromStr<Err = TokenError>>(file: &Path) -> Result<T, ServerError> {
    let unusable = |cause: String| ServerError::Token { file: file.to_owned(), cause };
    let text = quorate_text::read_tidy(file).map_err(|error| unusable(error.to_string()))?;
    text.parse().map_err(|error: TokenError| unusable(error.to_string()))
}

/// Reads the token with which a new server joins. A server that has joined no longer needs
/// the file, unless it was removed and must rejoin.
fn join_token(args: &ServerArgs) -> Result<Option<JoinToken>, ServerError> {
    let has_joined = args.data.join(identity::FILE).exists();
    let Some(file) = args.token_file.as_ref() else { return Ok(None) };
    if has_joined {
        return Ok(read_token(file).ok().filter(|_| args.is_secured()));
    }
    read_token(file).map(Some)
}

fn builder(args: ServerArgs, services: Services) -> Builder {
    let mut builder = Server::builder(args.name, args.data)
        .services(services.registry)
        .listen(args.listen)
        .peer_listen(args.peer_listen)
        .join(args.join)
        .rejoin(args.rejoin)
        .insecure(args.insecure)
        .metrics_open(args.metrics_open)
        .witness(args.role == Role::Witness)
        .timing(timing(args.heartbeat, args.election_timeout))
        .disk_reserve(args.disk_reserve)
        .log_keep(args.log_keep)
        .backup_credentials(config::backup_credentials())
        .incarnation(args.incarnation)
        .transcript(args.transcript)
        .allowed(args.allowed);
    if let Some(hooks) = services.hooks {
        builder = builder.hooks(hooks);
    }
    if let Some(address) = args.text_listen {
        builder = builder.text_listen(address);
    }
    if let Some(address) = args.redis_listen {
        builder = builder.redis_listen(address);
    }
    if let Some(url) = args.gfd {
        builder = builder.detector(url);
    }
    advertised(builder, args.advertise, args.peer_advertise)
}

/// Sets the addresses at which others reach the server, if they were configured.
fn advertised(mut builder: Builder, url: Option<String>, peer: Option<String>) -> Builder {
    if let Some(url) = url {
        builder = builder.advertise(url);
    }
    if let Some(peer) = peer {
        builder = builder.peer_advertise(peer);
    }
    builder
}

/// Maximum shutdown time of a server that has failed.
const END_LIMIT: Duration = Duration::from_secs(10);

/// Completes the timing with defaults. The longest election timeout is twice the shortest.
fn timing(heartbeat: Option<Duration>, election: Option<Duration>) -> Timing {
    let default = Timing::default();
    let shortest = election.unwrap_or(default.election.0);
    Timing { heartbeat: heartbeat.unwrap_or(default.heartbeat), election: (shortest, shortest * 2) }
}

fn cannot_listen(error: io::Error) -> ServerError {
    ServerError::System { what: "cannot listen for signals", error }
}
