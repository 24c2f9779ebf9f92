//! The commands for logins, tokens and certificates.

pub(super) mod authority;
pub(super) mod dashboard;
pub(super) mod join_token;
pub(super) mod login;
pub(super) mod token;
