//! The commands that need no token: `AUTH`, `HELLO`, `RESET` and `QUIT`.

use quorate_ports::Caller;
use quorate_ports::slots::Kind;
use quorate_redis::{Protocol, Reply};

use super::Connection;
use crate::access::User;
use crate::pipeline::{Afterwards, ErrorKind, RequestError};
use crate::redis::about;
use crate::redis::clients::{DEFAULT_USER, client_name};
use crate::redis::command::{Command, subcommand};
use crate::redis::errors::FULL;

impl Connection<'_> {
    /// Carries out one of these commands.
    pub(super) async fn change_login(&mut self, command: &Command<'_>) -> Reply {
        let result = match (command.spec.name, command.arguments()) {
            ("AUTH", [password]) => self.log_in(DEFAULT_USER.as_bytes(), password).await.map(|()| Reply::OK),
            ("AUTH", [user, password]) => self.log_in(user, password).await.map(|()| Reply::OK),
            ("AUTH", _) => Err(Reply::syntax_error()),
            ("HELLO", arguments) => self.hello(arguments).await,
            ("RESET", _) => Ok(self.reset()),
            _ => {
                self.ends = true;
                Ok(Reply::OK)
            }
        };
        result.unwrap_or_else(|error| error)
    }

    /// `HELLO [2|3] [AUTH USER PASSWORD] [SETNAME NAME]`. The reply is already in the new protocol.
    async fn hello(&mut self, arguments: &[&[u8]]) -> Result<Reply, Reply> {
        let (protocol, mut options) = match arguments {
            [] => (self.wire.protocol, arguments),
            [b"2", options @ ..] => (Protocol::Resp2, options),
            [b"3", options @ ..] => (Protocol::Resp3, options),
            _ => return Err(Reply::Error("NOPROTO unsupported protocol version".to_owned())),
        };
        let (mut login, mut name) = (None, None);
        while !options.is_empty() {
            let (option, rest) = subcommand(options);
            options = match (&*option, rest) {
                (b"SETNAME", [word, rest @ ..]) => {
                    name = Some(client_name(word)?);
                    rest
                }
                (b"AUTH", [user, password, rest @ ..]) => {
                    login = Some((user, password));
                    rest
                }
                _ => return Err(Reply::error("syntax error in HELLO")),
            };
        }
        match login {
            Some((user, password)) => self.log_in(user, password).await?,
            None => drop(self.port.pipeline.identify(&self.caller).await?),
        }
        self.wire.protocol = protocol;
        self.client.profile().protocol = protocol;
        if let Some(name) = name {
            self.client.profile().name = name;
        }
        Ok(about::hello(self.port, self.endpoint.mode, protocol, self.client.id))
    }

    /// Returns to the state of a new connection.
    fn reset(&mut self) -> Reply {
        self.caller = Caller::Anonymous;
        (self.wire.protocol, self.database, self.transaction, self.subscriptions) = Default::default();
        self.client.profile().reset();
        self.slot.release();
        self.wire.stream.count_against(self.port.pipeline.claimant(&self.caller));
        Reply::simple("RESET")
    }

    /// From now on, the client acts for the holder of a token. The password is the token.
    async fn log_in(&mut self, user: &[u8], password: &[u8]) -> Result<(), Reply> {
        let pipeline = &self.port.pipeline;
        let caller = std::str::from_utf8(password).map_or(Caller::Anonymous, Caller::of_token);
        match pipeline.identify(&caller).await {
            Ok(User::Holder { principal, .. })
                if user == DEFAULT_USER.as_bytes() || user == principal.name.as_bytes() =>
            {
                self.admit(&caller).inspect_err(|_| self.ends = true)?;
                self.client.profile().user = caller.token().map(|token| (principal.name.clone(), token));
                self.caller = caller;
                Ok(())
            }
            Ok(User::Unlimited) => Err(Reply::error("this server has no users: connect without a password")),
            Err(error) if *error.kind() != ErrorKind::Unauthenticated => Err(error.into()),
            _ => {
                self.ends = pipeline.auth_failures().refuse(self.address).await == Afterwards::Close;
                Err(Reply::Error("WRONGPASS the password must be a valid token of that user".to_owned()))
            }
        }
    }

    /// Counts the connection against the caller, if there is room for it.
    fn admit(&mut self, caller: &Caller) -> Result<(), Reply> {
        let claimant = self.port.pipeline.claimant(caller).ok_or_else(RequestError::unauthenticated)?;
        if self.slot.kind == Kind::Reserved && !claimant.is_administrator {
            return Err(Reply::error(FULL));
        }
        self.slot.hold(claimant).map_err(|exhausted| Reply::error(exhausted.describe("busy connections")))?;
        self.wire.stream.count_against(Some(claimant));
        Ok(())
    }
}
