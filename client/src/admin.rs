//! Requests of administrators that end what others hold: sessions, tokens and memberships.

use quorate_api::membership::{MemberOp, Members, MembersChange};
use quorate_api::paths;
use quorate_api::session::{CloseSessions, SessionPage, SessionsClosed};
use quorate_api::tokens::{JoinTokens, Rotation, TokenChanged, TokenUpdate};
use quorate_api::whoami::Whoami;

use super::request::{Repeat, Request, body};
use super::{Client, Reply, Result, decode};

impl Client {
    /// The name and the permissions of this client's token.
    pub async fn whoami(&self) -> Result<Reply<Whoami>> {
        self.get(paths::cluster::WHOAMI, Vec::new()).await
    }

    /// Removes the server `name`, which may later return with its data. A manager takes it back whenever it
    /// runs. With `if_membership`, this is only done if the membership still has this log id.
    pub async fn retire_server(&self, name: &str, if_membership: Option<&str>) -> Result<Reply<Members>> {
        let change = MembersChange {
            name: Some(name.to_owned()),
            if_membership: if_membership.map(str::to_owned),
            ..MembersChange::new(MemberOp::Retire)
        };
        let request = Request::post(paths::cluster::MEMBERS, body(&change), Repeat::Harmful);
        decode(self.call(&request, self.deadline()).await?, true)
    }

    /// The tokens with which servers can join, without their secrets. To revoke one, pass its name to
    /// [`Client::change_token`].
    pub async fn join_tokens(&self) -> Result<Reply<JoinTokens>> {
        self.get(paths::cluster::JOIN_TOKENS, Vec::new()).await
    }

    /// Replaces the secret of a token, and lets the old one work for a while. This needs cluster
    /// version 4.
    pub async fn rotate_token(&self, rotation: &Rotation) -> Result<Reply<TokenChanged>> {
        // The same secret again changes nothing.
        let request = Request::post(paths::cluster::ROTATIONS, body(rotation), Repeat::Harmless);
        decode(self.call(&request, self.deadline()).await?, true)
    }

    /// Replaces the permissions of a token. It keeps its secret, sessions, schedules and idempotency keys.
    pub async fn update_token(&self, update: &TokenUpdate) -> Result<Reply<TokenChanged>> {
        // The same permissions again change nothing.
        let request = Request::post(paths::cluster::PERMISSIONS, body(update), Repeat::Harmless);
        decode(self.call(&request, self.deadline()).await?, true)
    }

    /// A page of the open sessions with ids above `after`: all of them, or those of the token `owner`.
    /// A page has at most 1,000 sessions.
    pub async fn sessions(&self, owner: Option<&str>, after: u64, limit: u32) -> Result<Reply<SessionPage>> {
        let mut query = vec![("after", after.to_string()), ("limit", limit.to_string())];
        query.extend(owner.map(|owner| ("owner", owner.to_owned())));
        self.get(paths::cluster::SESSIONS, query).await
    }

    /// Closes sessions of any token. Their clients cannot learn the outcome of commands in flight.
    pub async fn close_sessions(&self, close: &CloseSessions) -> Result<Reply<SessionsClosed>> {
        // A session that was closed is unknown the second time.
        let request = Request::post(paths::cluster::SESSIONS, body(close), Repeat::Harmful);
        decode(self.call(&request, self.deadline()).await?, true)
    }
}
