//! The texts of the refusals.

/// The text for a key of a refusal. The services of keys pass on those about leases.
pub(crate) fn refusal_text(key: &str) -> Option<&'static str> {
    Some(match key {
        "bad_name.reserved" => "the name of a lock must not begin with '$'; choose another name",
        "bad_permits" => "the number of permits is {permits}; use 1 to {max}",
        "bad_request_number" => "the request is {request}; use 0 to {max}",
        "bad_ttl.lease" => "the TTL of the lease is {ttl} ms; use 1 s to 24 h",
        "bad_ttl.with_lease" => "an existing lease keeps its TTL; pass either lease or ttl_ms",
        "bad_wait" => "the wait is {wait} ms; use at most {max} ms (365 days)",
        "cancelled" => {
            "lease {lease} has cancelled its requests below {first}, so no claim was made. Acquire again \
             with a request of at least {first}"
        }
        "claim_exists" => {
            "lease {lease} already has a claim on {name:?} with this request, but with other permits or \
             another value. Use another request for a second claim"
        }
        "lease_ended" => {
            "lease {lease} has expired, was revoked, or never existed. Its locks and keys are gone; create a \
             new lease"
        }
        "lease_forbidden" => {
            "lease {lease} was not renewed, because its token has lost the permission {service}:{name}*=write. \
             It expires with all its locks and keys; create a new lease"
        }
        "locked" => "the lock {name:?} is not free (held: {held}, waiting: {waiting}); retry, or wait for it",
        "not_owner" => {
            "lease {lease} belongs to another access token: nothing was done. Use your own lease; an \
             administrator can end any with force_revoke"
        }
        "too_large.lock_value" => "the value takes {bytes} bytes; use at most {max}",
        "too_many_claims" => {
            "this caller already holds or awaits {max} locks, which is the limit; release some first"
        }
        "too_many_leases" => "this caller already has {max} leases, which is the limit; revoke some first",
        _ => return None,
    })
}
