//! The texts of the refusals.

use crate::{locks, register};

pub(super) fn text(key: &str) -> Option<&'static str> {
    Some(match key {
        "bad_bounds" => "min is {min} and max is {max}, so no result would be allowed; swap them",
        "bad_expiry.both" => "a key has either a TTL or a lease; give only one of ttl_ms and lease",
        "bad_expiry.missing" => "expire needs ttl_ms or lease; to remove an expiry, use persist",
        "bad_expiry.range" => "the TTL is {ttl_ms} ms; use 1 to {max} ms (3,650 days)",
        "bad_value.number" => "the value for the counter {name:?} is no number; write it without quotes",
        "bad_value.text" => "the value for the register {name:?} is no text; write it in quotes",
        "not_found" => "the {kind} {name:?} does not exist, so nothing was changed",
        "out_of_bounds.max" => {
            "the counter {name:?} is {value}, and {sum} would be above the maximum of {bound}, so nothing was \
             changed"
        }
        "out_of_bounds.min" => {
            "the counter {name:?} is {value}, and {sum} would be below the minimum of {bound}, so nothing was \
             changed"
        }
        "overflow" => {
            "the counter {name:?} is {value}, and {sum} would leave its range, -9223372036854775808 to \
             9223372036854775807, so nothing was changed"
        }
        "too_large.operations" => {
            "the transaction has {conditions} conditions and {operations} operations, and may have {max} of \
             each; split it"
        }
        "too_large.read" => {
            "the transaction reads more than {max} bytes of stored values, so nothing was changed. Each \
             condition and operation reads its register; use fewer of them"
        }
        "too_large.reply" => {
            "the reply would have more than {max} bytes of text, so nothing was changed. Read large \
             registers with a query"
        }
        "wrong_kind" => "{name:?} is given as a {kind}, but this operation or condition needs a {needed}",
        "wrong_kind.number" => "the value of the key {name:?} is no whole number, so nothing was changed",
        _ => return locks::refusal_text(key).or_else(|| register::refusal_text(key)),
    })
}
