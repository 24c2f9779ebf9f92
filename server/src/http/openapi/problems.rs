//! The codes of errors.

use quorate_api::batch::FailedCommand;
use quorate_api::problem::code;
use serde_json::{Map, Value, json};

/// Each code, with its HTTP statuses and its meaning. A user's service can refuse with any status.
const CODES: &[(&str, &[u16], &str)] = &[
    (code::BAD_REQUEST, &[400, 405, 408, 414, 415, 431], "The request is malformed."),
    (code::PEER_PORT, &[400], "This port is for other servers; send the request to the `--listen` address."),
    (code::TLS_REQUIRED, &[400], "This port requires TLS; use `https://`."),
    (
        code::UNAUTHENTICATED,
        &[401],
        "The cluster is secured, and the request has no valid token. It may be revoked or expired.",
    ),
    (code::FORBIDDEN, &[403], "The token lacks the permission that the error names."),
    (
        code::FOREIGN_ORIGIN,
        &[403],
        "A web page of another origin sent the request, and CORS is not enabled for it.",
    ),
    (code::UNKNOWN_SERVICE, &[404], "There is no such service."),
    (code::NOT_FOUND, &[404], "There is no such command, query, server, path or other object."),
    (
        code::NOT_A_SERVER,
        &[404],
        "This process is a detector, a manager or `exchange front`; send the request to a server.",
    ),
    (
        code::REFUSED,
        &[409, 422, 507],
        "The service, or the cluster, refuses the command; see `refusal`. 422 has the refusal \
         `idempotency_key_reused`. 507 has `state_full`: the data would exceed `max-state-size`, or the \
         servers' memory or disks, or idempotency keys their share. Reads and deletes still work.",
    ),
    (code::SEQUENCE_REUSED, &[409], "The session used this number for another command."),
    (
        code::SEQUENCE_ACKED,
        &[409],
        "The client said with `Quorate-Acked` that it has the reply to this number, so the reply is no \
         longer stored.",
    ),
    (code::WRONG_CLUSTER, &[409], "The request names another cluster."),
    (code::SESSION_EXPIRED, &[410], "The session does not exist, or has expired."),
    (code::COMPACTED, &[410], "The events after this position are no longer stored."),
    (
        code::CHANGED,
        &[412],
        "The membership has changed since `if_membership`, or the settings since `if_settings`.",
    ),
    (code::TOO_LARGE, &[413], "The body exceeds 8 MiB, the batch 4,096 commands, or a value its limit."),
    (
        code::NOT_PRIMARY,
        &[421],
        "This server does not serve clients: it is a witness, or a follower in passive mode.",
    ),
    (code::WRONG_HOST, &[421], "The `Host` header names neither this server nor an allowed host."),
    (
        code::OVERLOADED,
        &[429, 503],
        "Too many requests are waiting, or the token has used up its share; retry after \
         `retry_after_ms`.",
    ),
    (code::FAILED, &[500], "The server could not complete the request."),
    (code::PANICKED, &[500], "A service or a hook has a bug. Nothing was done; do not retry."),
    (code::NO_PRIMARY, &[503], "No primary is known; an election takes less than a second."),
    (code::NOT_READY, &[503], "The server has not caught up yet."),
    (code::SHUTTING_DOWN, &[503], "The server is stopping."),
    (code::TIMEOUT, &[504], "No quorum answered within 5 s."),
    (
        code::TOO_FEW_COPIES,
        &[504],
        "The command was applied, but has fewer copies than the request asks for.",
    ),
    (code::DISK_FULL, &[507], "The primary, or too many voters, are below their disk reserve."),
];

/// Adds the codes, and the fields that name a command of an atomic batch, to the schema of `Problem`.
pub(super) fn list_codes(definitions: &mut Map<String, Value>) {
    let describe = |(code, statuses, meaning): &(&str, &[u16], &str)| json!({"const": code, "description": meaning, "x-statuses": statuses});
    if let Some(problem) = definitions.get_mut("Problem") {
        problem["properties"]["code"]["oneOf"] = CODES.iter().map(describe).collect();
        let cause = schemars::schema_for!(FailedCommand).to_value();
        for (name, schema) in cause["properties"].as_object().into_iter().flatten() {
            problem["properties"][name] = schema.clone();
        }
    }
}
