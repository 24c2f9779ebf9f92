//! The texts of the refusals of the service `chat`.

use crate::names;

pub(super) fn text(key: &str) -> Option<&'static str> {
    Some(match key {
        "account_forbidden" => {
            "this token has lost the permission chat:{account}*=write, so nothing was done. Log out, or ask an \
             administrator for it"
        }
        "active" => "{account} is logged in on {device}; log out there first",
        "active_elsewhere" => {
            "{account} is already logged in on device {device}. Log out there, wait until that session \
             expires, or use another device name"
        }
        "bad_retention" => "the number of messages to keep is 0; use 1 or more",
        "bad_text" => "the text takes {bytes} bytes; a message has 1 to {max}",
        "logged_in" => "this session is logged in as {account} on {device}; log out first",
        "no_session" => "a login needs a session, and this request has none; open one first",
        "not_logged_in" => {
            "this session is not logged in: the login may have expired, or the account was deleted. Log in \
             again"
        }
        "not_yours" => "{account} is not your account; only an administrator can delete it",
        "taken_over" => "another client took over the login of {account} on device {device}",
        "too_many_accounts" => "there are already {max} accounts, the maximum; delete one first",
        "too_many_devices" => {
            "{account} already has {max} devices, the maximum; `forget` one that is no longer used"
        }
        "unknown_account" => "there is no account {account}",
        "unknown_device" => "{account} has no device {device}",
        _ => return names::refusal_text(key),
    })
}
