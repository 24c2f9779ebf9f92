//! The clients of the Redis port. They all write the same two keys with commands, transactions and
//! scripts, and record their [`Appends`].
//!
//! `connection` speaks the protocol, and `requests` has the commands.

mod connection;
mod requests;

use std::cell::{Cell, RefCell};
use std::io;
use std::rc::Rc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::join_all;
use tokio::time::sleep;

use self::connection::{Command, Connection, Value, command};
use super::mix::pick;
use super::{POLL, eventually};
use crate::appends::{Appends, Attempt, Form, Id, Outcome, Read};
use crate::checkers;
use crate::cluster::Cluster;
use crate::world::{Broken, Host, trace};

const CLIENTS: usize = 4;
/// All clients begin their requests at multiples of this time, so that they compete.
const BEAT: Duration = Duration::from_millis(400);
/// The forms that need no reply in between. `None` is a read.
const PIPELINED: [Option<Form>; 7] = [
    None,
    None,
    Some(Form::Command),
    Some(Form::Multi),
    Some(Form::Script),
    Some(Form::Script),
    Some(Form::ScriptInMulti),
];
/// What each client must get done after the faults have ended.
const LAST_WRITES: [Form; 6] =
    [Form::Script, Form::Command, Form::ScriptInMulti, Form::Multi, Form::ScriptInSession, Form::Watch];

/// What these clients share.
pub(super) struct RedisClients {
    cluster: &'static Cluster,
    host: Host,
    appends: RefCell<Appends>,
    /// The length of the longest log that a reply has shown.
    known: Cell<usize>,
    is_ending: Cell<bool>,
    ended: Cell<usize>,
}

impl RedisClients {
    pub(super) fn new(cluster: &'static Cluster) -> Rc<Self> {
        Rc::new(Self {
            cluster,
            host: Host::new("C3"),
            appends: RefCell::default(),
            known: Cell::default(),
            is_ending: Cell::default(),
            ended: Cell::default(),
        })
    }

    pub(super) fn start(self: &Rc<Self>) {
        let shared = Rc::clone(self);
        self.host.spawn("redis", async move { join_all((0..CLIENTS).map(|_| shared.run())).map(drop).await });
    }

    /// Stops the clients, and checks what they saw. All faults must have ended.
    pub(super) async fn finish(&self) -> Result<(), Broken> {
        self.is_ending.set(true);
        let tries = || {
            let appends = self.appends.borrow();
            format!("a client tries {}", appends.describe(appends.forms.len() - 1))
        };
        eventually("every script is served", || self.ended.get() == CLIENTS, tries).await?;
        loop {
            if let Ok(Some(last)) = self.get(&mut Connection::open(self.cluster).await).await {
                return checkers::check_redis(&self.appends.borrow(), &last.log);
            }
            sleep(POLL).await;
        }
    }

    async fn run(&self) {
        let mut connection = Connection::open(self.cluster).await;
        let mut beat = tokio::time::interval(BEAT);
        beat.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
        while !self.is_ending.get() {
            beat.tick().await;
            sleep(rand::random_range(Duration::ZERO..POLL)).await;
            let served = match rand::random_range(0..8) {
                0 => self.write(&mut connection, Form::Watch).await,
                1 => self.write(&mut connection, Form::ScriptInSession).await,
                _ => {
                    let forms: Vec<_> = (0..rand::random_range(1..=3)).map(|_| *pick(&PIPELINED)).collect();
                    self.pipeline(&mut connection, &forms).await
                }
            };
            if !served.unwrap_or(false) {
                connection = Connection::open(self.cluster).await;
            }
        }
        for form in LAST_WRITES {
            while !self.write(&mut connection, form).await.unwrap_or(false) {
                sleep(rand::random_range(Duration::ZERO..BEAT)).await;
                connection = Connection::open(self.cluster).await;
            }
        }
        self.ended.set(self.ended.get() + 1);
    }

    /// Returns whether the write was acknowledged.
    async fn write(&self, connection: &mut Connection, form: Form) -> io::Result<bool> {
        match form {
            Form::Watch => self.watch(connection).await,
            Form::ScriptInSession => self.repeat(connection).await,
            _ => self.pipeline(connection, &[Some(form)]).await,
        }
    }

    /// Sends writes and reads at once. Each must follow those before it that succeed.
    async fn pipeline(&self, connection: &mut Connection, forms: &[Option<Form>]) -> io::Result<bool> {
        let mut known = self.known.get();
        let requests: Vec<_> = forms.iter().map(|form| self.prepare(*form)).collect();
        let commands: Vec<Command> = requests.iter().flat_map(|(_, commands)| commands.clone()).collect();
        connection.send(&commands).await?;
        let mut served = true;
        for (attempt, commands) in requests {
            let reply = connection.last_of(commands.len()).await?;
            let length = match attempt {
                Some(attempt) => self.end(attempt, &reply, known),
                None => self.record_read(&reply, known).map(|read| read.log.len()),
            };
            served &= length.is_some();
            known = known.max(length.unwrap_or(0));
        }
        Ok(served)
    }

    /// Returns the number of the attempt, unless this is a read, and the commands.
    fn prepare(&self, form: Option<Form>) -> (Option<usize>, Vec<Command>) {
        let Some(form) = form else { return (None, requests::draw_read()) };
        let id = self.new_write(form);
        let commands = match form {
            Form::Command => vec![requests::append(id)],
            Form::Multi => requests::multi([command(&["INCR", "count"]), requests::append(id)]),
            Form::Script => vec![requests::script(id)],
            Form::ScriptInMulti => requests::multi([command(&["STRLEN", "log"]), requests::script(id)]),
            Form::Watch | Form::ScriptInSession => unreachable!("{form:?} waits for a reply"),
        };
        (Some(self.begin(id, self.known.get())), commands)
    }

    async fn watch(&self, connection: &mut Connection) -> io::Result<bool> {
        let Value::Text(_) = connection.ask(&["WATCH", "log"]).await? else { return Ok(false) };
        let Some(read) = self.get(connection).await? else { return Ok(false) };
        let id = self.new_write(Form::Watch);
        self.attempt(connection, id, self.known.get(), &requests::overwrite(&read, id)).await
    }

    /// Sends a script twice in a session, whatever the first reply is.
    async fn repeat(&self, connection: &mut Connection) -> io::Result<bool> {
        let Value::Text(session) = connection.ask(&["QUORATE", "OPEN"]).await? else { return Ok(false) };
        let (id, known) = (self.new_write(Form::ScriptInSession), self.known.get());
        let commands = [[command(&["QUORATE", "SESSION", &session, "1"]), requests::script(id)].concat()];
        let first = self.attempt(connection, id, known, &commands).await.unwrap_or(false);
        let mut other = Connection::open(self.cluster).await;
        // Its failure says nothing about the first connection.
        _ = self.attempt(&mut other, id, known, &commands).await;
        Ok(first)
    }

    async fn attempt(
        &self,
        connection: &mut Connection,
        id: Id,
        known: usize,
        commands: &[Command],
    ) -> io::Result<bool> {
        let attempt = self.begin(id, known);
        connection.send(commands).await?;
        Ok(self.end(attempt, &connection.last_of(commands.len()).await?, known).is_some())
    }

    async fn get(&self, connection: &mut Connection) -> io::Result<Option<Read>> {
        let known = self.known.get();
        Ok(self.record_read(&connection.ask(&["MGET", "log", "count"]).await?, known))
    }

    fn new_write(&self, form: Form) -> Id {
        let forms = &mut self.appends.borrow_mut().forms;
        forms.push(form);
        forms.len() - 1
    }

    /// Records an attempt, and returns its number.
    fn begin(&self, id: Id, known: usize) -> usize {
        let attempts = &mut self.appends.borrow_mut().attempts;
        attempts.push(Attempt { id, known, outcome: Outcome::Unknown });
        attempts.len() - 1
    }

    /// Records the reply to an attempt. Returns the length of the log, if the write was applied.
    fn end(&self, attempt: usize, reply: &Value, known: usize) -> Option<usize> {
        let mut appends = self.appends.borrow_mut();
        let (id, outcome) = (appends.attempts[attempt].id, requests::outcome(reply));
        trace!("{}: {reply:?}", appends.describe(id));
        appends.attempts[attempt] = Attempt { id, known, outcome };
        let Outcome::Applied(length) = outcome else { return None };
        self.known.set(self.known.get().max(length));
        Some(length)
    }

    fn record_read(&self, reply: &Value, known: usize) -> Option<Read> {
        let Some(read) = requests::read(reply, known) else {
            trace!("a read fails: {reply:?}");
            return None;
        };
        self.known.set(self.known.get().max(read.log.len()));
        self.appends.borrow_mut().reads.push(read.clone());
        Some(read)
    }
}
