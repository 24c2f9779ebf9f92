//! The names of our HTTP headers, in lower case, as HTTP libraries require.

/// `Quorate-Session`: the id of the session that a command belongs to.
pub const SESSION: &str = "quorate-session";
/// `Quorate-Sequence`: the command's number in its session, from 1. For a batch, it is the number
/// of the first command, or a list of all numbers ([`Sequences`](crate::batch::Sequences)).
pub const SEQUENCE: &str = "quorate-sequence";
/// `Quorate-Acked`: the client has the replies to all commands of the session up to this number.
pub const ACKED: &str = "quorate-acked";
/// `Quorate-Copies`: in a request, the [`Copies`](crate::copies::Copies) that its reply waits for.
/// In that reply, the number of servers that are known to have the command on disk.
pub const COPIES: &str = "quorate-copies";
/// `Quorate-Fence`: a fencing token, or several with commas between them. The command, or each command
/// of the batch, is applied only if all these grants are still held.
pub const FENCE: &str = "quorate-fence";
/// `Quorate-Atomic`: with `true`, a batch applies all its commands or none.
pub const ATOMIC: &str = "quorate-atomic";
/// `Quorate-Idempotency-Key`: a repeat of the command or the atomic batch gets the first replies, and changes nothing.
/// The key lasts for `idempotency-ttl`, by default 24 hours.
pub const IDEMPOTENCY_KEY: &str = "quorate-idempotency-key";
/// `Idempotency-Key`: the standard name of [`IDEMPOTENCY_KEY`]. A session's retry may have another one.
pub const STANDARD_IDEMPOTENCY_KEY: &str = "idempotency-key";
/// `Idempotent-Replayed`: `true` in a response that repeats the first replies of an idempotency key.
pub const REPLAYED: &str = "idempotent-replayed";
/// `Quorate-Cluster`: the cluster's id. Every response has it. A request with another id is
/// refused.
pub const CLUSTER: &str = "quorate-cluster";
/// `Quorate-Process`: the kind of the process that sends a request, or that answers `GET /healthz`.
pub const PROCESS: &str = "quorate-process";

/// `Quorate-Name`: the name of the process that answers `GET /healthz`, such as `S1`.
pub const NAME: &str = "quorate-name";
/// `Quorate-Pid`: the process id of a server.
pub const PID: &str = "quorate-pid";
/// `Quorate-Incarnation`: the number of a server's launch; 0 if no detector launched it.
pub const INCARNATION: &str = "quorate-incarnation";
/// `Quorate-Node`: the Raft node id of a server.
pub const NODE: &str = "quorate-node";
/// `Quorate-Standing`: whether a server is still a member, as a
/// [`Standing`](crate::view::Standing).
pub const STANDING: &str = "quorate-standing";
/// `Quorate-Leads`: the Raft term in which a server is the primary. Other servers omit it.
pub const LEADS: &str = "quorate-leads";
/// `Quorate-Text`: the `HOST:PORT` of a server's text port, if it has one.
pub const TEXT: &str = "quorate-text";
/// `Quorate-Redis`: in the answer to `GET /readyz`, the `IP:PORT` on which a server's Redis port
/// listens, if it has one.
pub const REDIS: &str = "quorate-redis";
/// `Quorate-Sentinel`: like [`REDIS`], for the Sentinel port.
pub const SENTINEL: &str = "quorate-sentinel";

/// `Prefer` (RFC 7240): a wish that a server may ignore.
pub const PREFER: &str = "prefer";
/// `Preference-Applied`: the wish that a server has followed.
pub const PREFERENCE_APPLIED: &str = "preference-applied";
/// The preference of a watch for a keep-alive every second.
pub const KEEP_ALIVE: &str = "keep-alive=1";

/// The content type of a [`Problem`](crate::problem::Problem).
pub const PROBLEM_JSON: &str = "application/problem+json";

/// The content type of a value that is not UTF-8, for a request that accepts it.
pub const BINARY: &str = "application/octet-stream";
/// The content type of an export.
pub const JSON_LINES: &str = "application/jsonl";
