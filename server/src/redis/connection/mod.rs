//! One connection: reads requests, has them carried out in order, and writes the replies.
//!
//! The requests that have arrived together are a *round*, and their replies are sent together. Reads,
//! writes and scripts wait in a batch for more of their kind. Every other command first finishes the
//! batch, unless its reply is known at once.
//!
//! | module | job |
//! |---|---|
//! | `wire` | reads input, and sends replies |
//! | `batch`, `keys` | collect the commands for keys; carry them out |
//! | `multi` | `MULTI`, `EXEC` and their relatives |
//! | `login` | `AUTH`, `HELLO` and `RESET` |
//! | `others` | the commands for the server |

mod batch;
mod keys;
mod login;
mod multi;
mod others;
mod wire;

use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;

use quorate_cluster::stages;
use quorate_ports::Caller;
use quorate_ports::pipelined::{OVERFLOW, Pipelined};
use quorate_ports::slots::{ConnectionSlot, InFlight, Kind};
use quorate_ports::stream::Stream;
use quorate_redis::{Database, Protocol, Reply};
use tokio::time::Instant;

use self::batch::{Batch, Job};
use self::keys::ordinary;
use self::wire::{SMALL, Wire};
use super::clients::Client;
use super::command::{Command, Meaning};
use super::errors::{HUNG_UP, needs_other_server};
use super::listeners::Endpoint;
use super::request::{ProtocolError, Request, RequestReader};
use super::sentinel::Subscriptions;
use super::shared::Shared;
use super::transaction::Transaction;
use crate::pipeline::RequestError;
use crate::scripts::{Item, Stamp};

/// A connection to the Redis port or the Sentinel port.
pub(super) struct Connection<'a> {
    port: &'a Shared,
    endpoint: Endpoint,
    client: Client<'a>,
    address: Option<SocketAddr>,
    slot: Arc<ConnectionSlot>,
    wire: Wire<'a>,
    /// Set by `AUTH`.
    caller: Caller,
    /// Set by `SELECT`.
    database: Database,
    /// Set by `QUORATE SESSION`, for the next command.
    stamp: Option<Stamp>,
    batch: Batch,
    transaction: Transaction,
    subscriptions: Subscriptions,
    /// Why a request of this round found no primary, or needs another server. The later ones do not try again.
    outage: Option<RequestError>,
    /// Whether the connection ends after the replies so far.
    ends: bool,
}

impl<'a> Connection<'a> {
    pub(super) fn new(
        port: &'a Shared,
        endpoint: Endpoint,
        address: Option<SocketAddr>,
        stream: Stream,
        slot: Arc<ConnectionSlot>,
    ) -> Self {
        let (stall, claimant) =
            (Arc::clone(&slot.activity.stall), port.pipeline.claimant(&Caller::Anonymous));
        Self {
            port,
            endpoint,
            client: port.clients.add(address, endpoint.address),
            address,
            slot,
            wire: Wire::new(Pipelined::new(stream, stall, Arc::clone(&port.memory), claimant), port),
            caller: Caller::Anonymous,
            database: 0,
            stamp: None,
            batch: Batch::default(),
            transaction: Transaction::default(),
            subscriptions: Subscriptions::default(),
            outage: None,
            ends: false,
        }
    }

    /// Serves the connection until the client closes it. If the client sends something that is no request,
    /// or should use another server, this returns the stream, and the last reply.
    pub(super) async fn serve(mut self) -> io::Result<Option<(Stream, Vec<u8>)>> {
        let mut requests = RequestReader::new();
        let last_reply = loop {
            match self.read_more(&mut requests).await {
                Ok(true) => {}
                Ok(false) => return Ok(None),
                Err(error) if error.kind() == io::ErrorKind::TimedOut => {
                    break Reply::error("the rest of a large request did not arrive in time");
                }
                Err(error) if error.kind() == OVERFLOW => {
                    // The socket may still be full of replies, so this one has to wait for room.
                    self.wire.reply(&Reply::error(error));
                    self.wire.send().await?;
                    return Ok(Some(self.wire.into_parts()));
                }
                Err(error) => return Err(error),
            }
            let error = match self.round(&mut requests).await {
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                    break Reply::Error(HUNG_UP.to_owned());
                }
                round => round?,
            };
            if self.ends {
                return Ok(None);
            }
            // Most clients look for another server only when their connection ends. They must not take the
            // rest of a transaction there.
            if let Some(outage) = self.outage.take()
                && self.transaction.queue.is_none()
                && (needs_other_server(&outage) || self.port.sentinel.is_cut_off())
            {
                return Ok(Some(self.wire.into_parts()));
            }
            if let Some(error) = error {
                break Reply::error(format!("Protocol error: {error}"));
            }
            // Unauthenticated clients must not occupy the few slots for large requests.
            if (requests.is_skipping() || requests.expected() > SMALL)
                && let Err(error) = self.port.pipeline.identify(&self.caller).await
            {
                break error.into();
            }
        };
        self.wire.reply(&last_reply);
        Ok(Some(self.wire.into_parts()))
    }

    /// Waits for more input, and sends the messages for subscriptions meanwhile. Returns false at the end.
    async fn read_more(&mut self, requests: &mut RequestReader) -> io::Result<bool> {
        if self.subscriptions.is_empty() {
            return self.wire.read_more(requests).await;
        }
        loop {
            let messages = tokio::select! {
                biased;
                messages = self.subscriptions.next() => messages,
                read = self.wire.read_more(requests) => return read,
            };
            messages.iter().for_each(|message| self.wire.reply(message));
            self.wire.send().await?;
        }
    }

    /// Answers the requests that have arrived. Returns the error of the input that follows them, if any.
    async fn round(&mut self, requests: &mut RequestReader) -> io::Result<Option<ProtocolError>> {
        // While this exists, the connection is not closed to make room for another one.
        let mut in_flight = None;
        let (error, stages) = stages::timed(pin!(self.answer_all(requests, &mut in_flight))).await;
        let error = error?;
        if in_flight.is_some() {
            self.wire.end_request();
            self.note_activity(stages.begun());
            let (port, names) = (self.port, &self.wire.tally.commands);
            let time = match names.first() {
                // `WAIT` takes as long as its client wants.
                Some(first) if !names.contains(&"WAIT") => {
                    port.pipeline.metrics().requests.finished(port.series, first, &stages)
                }
                _ => stages.begun().elapsed(),
            };
            port.stats.add(&mut self.wire.tally, time);
            // A client on a reserved slot must log in with its first requests.
            self.ends |= self.slot.kind == Kind::Reserved && self.caller.token().is_none();
        }
        Ok(error)
    }

    /// Does the work of [`Self::round`]. Sets `in_flight` at the first request.
    async fn answer_all(
        &mut self,
        requests: &mut RequestReader,
        in_flight: &mut Option<InFlight>,
    ) -> io::Result<Option<ProtocolError>> {
        let error = loop {
            let request = match requests.next() {
                Ok(Some(request)) if !self.ends => request,
                other => break other.err(),
            };
            if in_flight.is_none() {
                *in_flight = Some(InFlight::begin(&self.slot).ok_or(io::ErrorKind::ConnectionAborted)?);
            }
            self.accept(request).await?;
            if self.batch.is_full() {
                self.finish_batch().await?;
            }
            if self.wire.is_full() {
                self.wire.send().await?;
            }
        };
        if in_flight.is_some() {
            self.run_batch().await?;
            self.wire.send().await?;
        }
        Ok(error)
    }

    /// Answers a request, or adds it to the batch or the transaction.
    async fn accept(&mut self, request: Request<'_>) -> io::Result<()> {
        let earlier = self.stamp.take();
        let found =
            request.as_ref().map_err(Reply::error).and_then(|words| Command::find(words, self.endpoint.mode));
        let name = found.as_ref().map_or("", |command| command.spec.name);
        let user = match self.port.pipeline.identify(&self.caller).await {
            Ok(user) => Some(user),
            Err(_) if matches!(name, "AUTH" | "HELLO" | "QUIT" | "RESET") => None,
            Err(error) => {
                self.reject(&request, error.into());
                return Ok(());
            }
        };
        let command = match found {
            Ok(command) => Command { stamp: command.stamp.or(earlier), ..command },
            Err(error) => {
                self.reject(&request, error);
                return Ok(());
            }
        };
        self.wire.tally.commands.push(name);
        // The rare commands are boxed, so that they take no memory in every connection.
        match (name, &self.transaction.queue, user) {
            ("MULTI", ..) => self.multi(&command),
            ("EXEC", ..) => Box::pin(self.exec(&command)).await?,
            ("DISCARD", ..) => self.discard(),
            ("WATCH", ..) => Box::pin(self.watch(command.arguments())).await?,
            ("QUIT" | "RESET", ..) | ("AUTH" | "HELLO", None, _) | (.., None) => {
                self.finish_batch().await?;
                let reply = Box::pin(self.change_login(&command)).await;
                self.wire.reply(&reply);
            }
            (_, Some(_), Some(user)) => self.enqueue(&command, &user),
            (_, None, Some(_)) => match command.meaning(self.database) {
                Meaning::Keys(Item::Call(call)) if ordinary(&call, &command) => {
                    let job = if call.writes() { Job::Call(call) } else { Job::Read(call) };
                    self.add_job(job, command.size()).await?;
                }
                meaning => self.carry_out(&command, meaning).await?,
            },
        }
        Ok(())
    }

    /// Carries out a command outside a transaction, which is no [`ordinary`] call.
    async fn carry_out(&mut self, command: &Command<'_>, meaning: Meaning) -> io::Result<()> {
        match (command.spec.name, meaning) {
            (_, Meaning::Keys(item)) => self.submit(item, command).await?,
            (_, Meaning::Bulk(call)) => Box::pin(self.submit_bulk(call, command)).await?,
            ("PING", Meaning::Known(_))
                if self.wire.protocol == Protocol::Resp2 && !self.subscriptions.is_empty() =>
            {
                let text = command.arguments().first().copied().unwrap_or_default();
                self.answer(Reply::Array(vec![Reply::bulk("pong"), Reply::bulk(text.to_vec())]));
            }
            (_, Meaning::Known(reply)) => self.answer(reply),
            (_, Meaning::Select(database)) => {
                self.finish_batch().await?;
                self.select(database);
                self.answer(Reply::OK);
            }
            ("QUORATE", _) if command.words.len() > 2 => {
                self.stamp = command.stamp;
                self.answer(Reply::OK);
            }
            ("UNWATCH", _) => {
                self.transaction = Transaction::default();
                self.answer(Reply::OK);
            }
            (name, _) if name.ends_with("SUBSCRIBE") => {
                self.finish_batch().await?;
                let replies = self.subscriptions.change(
                    &self.port.sentinel,
                    self.endpoint.mode,
                    name,
                    command.arguments(),
                );
                replies.iter().for_each(|reply| self.wire.reply(reply));
            }
            _ => {
                self.finish_batch().await?;
                let reply = Box::pin(self.ask_server(command)).await;
                self.wire.reply(&reply);
            }
        }
        Ok(())
    }

    /// Gives a reply that is known, after those of the batch.
    fn answer(&mut self, reply: Reply) {
        if self.batch.len() == 0 { self.wire.reply(&reply) } else { self.batch.push_known(reply) }
    }

    /// Updates what `CLIENT LIST` shows, after the requests that arrived at `time`.
    fn note_activity(&self, time: Instant) {
        let mut own = self.client.profile();
        own.active = time;
        own.command = self.wire.tally.commands.last().copied();
        own.queued = self.transaction.queue.as_ref().map(|queue| queue.outline.commands());
        (own.channels, own.patterns) = self.subscriptions.counts();
    }

    fn select(&mut self, database: Database) {
        self.database = database;
        self.client.profile().database = database;
    }
}
