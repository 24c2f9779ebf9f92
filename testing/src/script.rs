//! Golden scripts: text files with requests and their expected results.

use std::error::Error;
use std::path::Path;

use quorate_machine::delta::{Author, Command, DeltaResult, Outcome, SESSION_SERVICE, SYSTEM_SERVICE};
use quorate_machine::{BadRequest, Position, QueryError, Registry, SessionCommand, SystemCommand, envelope};
use quorate_service::{Millis, Refusal, codec};
use serde_json::Value;

use crate::Replicas;
use crate::replicas::at_version;

/// From this length on, runs of one character are written as `<x*5000>`.
const LONG: usize = 40;

const EXPECTED: &str = "expected POST, ATOMIC, GET, REPEAT, FILL, OPEN, CLOSE, TICK, SNAPSHOT, RESTART, RESTORE, VERSION, FINALIZE, SESSION, SEQUENCE, PRINCIPAL, FENCE, TIME or OUTAGE";

/// Runs golden scripts, in the format of the crate `goldenscript`.
///
/// ```text
/// POST counter/add {"amount":5}           a command; the output includes its events
/// ATOMIC counter/add {…} ; keys/set {…}   an atomic batch, with ` ; ` between its commands
/// GET counter/list?limit=2                a query
/// REPEAT 20 counter/add {"name":"a#"}     20 commands, with # from 1 to 20; shows the last result
/// FILL register a 10 <x*200000>           sets the registers a0 to a9 to this text
/// OPEN 60000 | CLOSE 1                    opens a session with this time to live, or closes one
/// SESSION 1 | TIME 5000                   sets the session or the time of the following commands
/// SEQUENCE 3                              numbers the next command; the same number again is a retry
/// PRINCIPAL 7 | FENCE 5,9 | FENCE none    sets their principal (0 for nobody) or fencing tokens
/// OUTAGE 60000                            adds this to the time, but not to the uptime
/// TICK                                    runs the services' scheduled work
/// SNAPSHOT | RESTART                      loads the replicas again from their rows
/// VERSION tickets 1 | FINALIZE            begins at an older version of a service, or ends the upgrade
/// RESTORE                                 restores the state as a new cluster, at the current time
/// ```
///
/// `$job/token` is replaced by this field of the last reply that has it, and `<x*3>` by `xxx`.
pub struct Script {
    replicas: Replicas,
    seen: Position,
    time: Millis,
    session: u64,
    /// The sequence of the next command; 0 if it has none.
    sequence: u64,
    author: Author,
    fences: Vec<u64>,
    /// All replies, oldest first.
    replies: Vec<Value>,
}

impl Script {
    /// Runs the script in the file `path` on new replicas, and compares the results with the file.
    /// Set `UPDATE_GOLDENFILES=1` in the environment to write the results to the file.
    ///
    /// # Panics
    /// If a result differs from the file, or a service panics at its current version.
    pub fn run(registry: Registry, path: impl AsRef<Path>) {
        let path = path.as_ref();
        goldenscript::run(&mut Self::new(registry), path).unwrap_or_else(|error| {
            panic!("{}: {error}\nRequests begin with `> `, and a line `---` must follow them", path.display())
        });
    }

    fn new(registry: Registry) -> Self {
        Self {
            replicas: Replicas::new(registry),
            seen: (0, 0),
            time: 0,
            session: 0,
            sequence: 0,
            author: Author::default(),
            fences: Vec::new(),
            replies: Vec::new(),
        }
    }

    /// Encodes a request, such as `counter/add {"amount":5}`.
    fn command(&self, request: &str) -> Result<Command, BadRequest> {
        let (path, json) = request.split_once(' ').unwrap_or((request, ""));
        let (service, command) = path.split_once('/').unwrap_or((path, ""));
        let body = self.replicas.encode(service, command, json)?;
        let service = self.replicas.registry().resolve(service).map_or(service, |found| found.name());
        let Self { session, sequence, author, .. } = *self;
        Ok(Command { session, sequence, author, ..Command::sessionless(service.to_owned(), body) })
    }

    fn post(&mut self, request: &str) -> Result<String, Box<dyn Error>> {
        let command = match self.command(request) {
            Ok(command) => command,
            Err(problem) => return Ok(format!("400 bad_request: {problem}")),
        };
        let Outcome { revision, result } = self.apply(envelope::fenced(command.clone(), &self.fences))?;
        let line = match &result {
            DeltaResult::Reply(reply) => self.reply(&command, reply, revision)?,
            DeltaResult::Refused(refusal) => format!("{} (revision {revision})", refused(refusal)),
            other => return Err(format!("{other:?}").into()),
        };
        Ok(line + &self.events()?)
    }

    fn atomic(&mut self, requests: &str) -> Result<String, Box<dyn Error>> {
        let commands = requests.split(" ; ").map(|request| self.command(request));
        let commands = commands.collect::<Result<Vec<_>, _>>()?;
        let Outcome { revision, result } = self.apply(envelope::atomic(&commands, &self.fences))?;
        let lines = match &result {
            DeltaResult::Reply(reply) => {
                let replies = commands.iter().zip(envelope::replies(reply)?);
                let lines = replies.map(|(command, reply)| self.reply(command, &reply, revision));
                lines.collect::<Result<Vec<_>, _>>()?.join("\n")
            }
            DeltaResult::Refused(refusal) => match envelope::split_refusal(refusal) {
                Some((index, own)) => format!("item {index}: {} (revision {revision})", refused(&own)),
                None => format!("{} (revision {revision})", refused(refusal)),
            },
            other => return Err(format!("{other:?}").into()),
        };
        Ok(lines + &self.events()?)
    }

    /// Records the reply to a command, and formats it.
    fn reply(&mut self, command: &Command, reply: &[u8], revision: u64) -> Result<String, Box<dyn Error>> {
        let mut json = Vec::new();
        self.replicas
            .registry()
            .get(&command.service)
            .ok_or("no service")?
            .reply_to_json(reply, &mut json)?;
        self.replies.push(serde_json::from_slice(&json)?);
        let json = String::from_utf8(json)?;
        // Add the revision, like the gateway does.
        let json = json.strip_suffix('}').ok_or("the reply is not an object")?;
        let comma = if json == "{" { "" } else { "," };
        Ok(format!("200 {json}{comma}\"revision\":{revision}}}"))
    }

    /// Runs a command of a built-in service.
    fn built_in(&mut self, service: &'static str, body: Vec<u8>) -> Result<String, Box<dyn Error>> {
        let Outcome { revision, result } = self.apply(Command::sessionless(service, body))?;
        match result {
            DeltaResult::Reply(_) => Ok(format!("done (revision {revision}){}", self.events()?)),
            other => Err(format!("{other:?}").into()),
        }
    }

    fn apply(&mut self, command: Command) -> Result<Outcome, Box<dyn Error>> {
        self.sequence = 0;
        let mut outcomes = self.replicas.apply(self.time, &[command]);
        outcomes.pop().filter(|_| outcomes.is_empty()).ok_or_else(|| "not one outcome".into())
    }

    /// Formats the events since the last call, one per line.
    fn events(&mut self) -> Result<String, Box<dyn Error>> {
        let mut lines = String::new();
        let events = self.replicas.reader().events(self.seen, usize::MAX, |_| true)?;
        let (events, next) = events.map_err(|e| format!("{e:?}"))?;
        self.seen = next;
        for ((revision, number), event) in events {
            let service = self.replicas.registry().short_name(&event.service);
            lines += &format!("\n  event {revision}.{number} {service}/{} {}", event.topic, event.data);
        }
        Ok(lines)
    }

    /// Runs a query, such as `counter/list?limit=2`.
    fn get(&self, request: &str) -> Result<String, Box<dyn Error>> {
        let (path, params) = request.split_once('?').unwrap_or((request, ""));
        let (service, query) = path.split_once('/').ok_or("no SERVICE/QUERY")?;
        let service = self.replicas.registry().resolve(service).map_or(service, |found| found.name());
        let (answer, waits) = self.replicas.ask(|reader| reader.ask(service, query, params, None));
        let line = match answer {
            Ok(json) => format!("200 {}", String::from_utf8(json)?),
            Err(QueryError::Refused(refusal)) => refused(&refusal),
            Err(failed @ QueryError::Failed(_)) => panic!("{failed}"),
            Err(problem) => format!("400 bad_request: {problem}"),
        };
        Ok(line + &waits.topic.map(|(topic, _)| format!("\n  waits for {topic}")).unwrap_or_default())
    }

    /// Changes how the following commands are sent.
    fn set(&mut self, setting: &str, value: &str) -> Result<(), Box<dyn Error>> {
        match setting {
            "SESSION" => self.session = value.parse()?,
            "SEQUENCE" => self.sequence = value.parse()?,
            "VERSION" => self.begin_at_version(value)?,
            "PRINCIPAL" => self.author.principal = value.parse()?,
            "FENCE" if value == "none" => self.fences.clear(),
            "FENCE" => self.fences = value.split(',').map(str::parse::<u64>).collect::<Result<_, _>>()?,
            "TIME" => self.time = value.parse()?,
            "OUTAGE" => {
                let length: Millis = value.parse()?;
                self.time += length;
                self.replicas.outage(length);
            }
            _ => return Err(EXPECTED.into()),
        }
        Ok(())
    }

    /// Lets a service behave as an older version, such as `tickets 1`.
    fn begin_at_version(&mut self, request: &str) -> Result<(), Box<dyn Error>> {
        if self.time != 0 || self.replicas.reader().revision() != 0 {
            return Err("VERSION must be the first line of a script".into());
        }
        let (service, version) = request.split_once(' ').ok_or("VERSION SERVICE NUMBER")?;
        let registry = self.replicas.registry().clone();
        let service = registry.resolve(service).ok_or_else(|| format!("no service is called {service:?}"))?;
        let versions = at_version(&registry, service.name(), version.parse()?);
        self.replicas = Replicas::with_versions(registry, &versions);
        Ok(())
    }

    fn restore(&mut self) -> String {
        self.replicas.restore(self.time);
        let revision = self.replicas.reader().revision();
        (self.seen, self.session) = ((revision, 0), 0);
        format!("done (revision {revision})")
    }
}

fn refused(refusal: &Refusal) -> String {
    let Refusal { code, detail, status, current, .. } = refusal;
    let current = current.as_ref().map(|json| format!(" current={json}")).unwrap_or_default();
    format!("{status} {code}: {detail}{current}")
}

impl goldenscript::Runner for Script {
    type Command = goldenscript::Command;

    fn run(
        &mut self,
        command: &goldenscript::Command,
        _: &goldenscript::Context,
    ) -> Result<String, Box<dyn Error>> {
        let line = self.recall(&expand(&command.name)?)?;
        let output = match line.split_once(' ') {
            Some(("POST", request)) => self.post(request),
            Some(("ATOMIC", requests)) => self.atomic(requests),
            Some(("REPEAT", request)) => self.repeat(request),
            Some(("GET", request)) => self.get(request),
            Some(("FILL", request)) => self.fill(request),
            Some(("OPEN", ttl)) => {
                let open = SessionCommand::Open { name: None, ttl_ms: Some(ttl.parse()?) };
                self.built_in(SESSION_SERVICE, codec::encode(&open))
            }
            Some(("CLOSE", session)) => {
                let close = SessionCommand::Close { session: session.parse()? };
                self.built_in(SESSION_SERVICE, codec::encode(&close))
            }
            None if line == "TICK" => self.built_in(SYSTEM_SERVICE, codec::encode(&SystemCommand::Tick)),
            None if line == "FINALIZE" => {
                let finalize = SystemCommand::Finalize(self.replicas.registry().versions().clone());
                self.built_in(SYSTEM_SERVICE, codec::encode(&finalize))
            }
            None if line == "SNAPSHOT" || line == "RESTART" => {
                self.replicas.reopen();
                Ok(String::new())
            }
            None if line == "RESTORE" => Ok(self.restore()),
            Some((setting, value)) => self.set(setting, value).map(|()| String::new()),
            None => Err(EXPECTED.into()),
        }?;
        Ok(shorten(&output))
    }
}

impl Script {
    /// Replaces `$job/token` by this field of the last reply that has it.
    fn recall(&self, line: &str) -> Result<String, Box<dyn Error>> {
        let Some((before, rest)) = line.split_once('$') else { return Ok(line.to_owned()) };
        let end = rest.find(|c: char| !(c.is_alphanumeric() || c == '/')).unwrap_or(rest.len());
        let (field, after) = rest.split_at(end);
        let found = self.replies.iter().rev().find_map(|reply| reply.pointer(&format!("/{field}")));
        let found = found.ok_or_else(|| format!("no reply has {field}"))?;
        Ok(format!("{before}{found}{}", self.recall(after)?))
    }

    fn repeat(&mut self, request: &str) -> Result<String, Box<dyn Error>> {
        let (times, request) = request.split_once(' ').ok_or("REPEAT TIMES REQUEST")?;
        let mut last = String::new();
        for n in 1..=times.parse::<u64>()? {
            last = self.post(&request.replace('#', &n.to_string()))?;
        }
        Ok(last)
    }

    fn fill(&mut self, request: &str) -> Result<String, Box<dyn Error>> {
        let [prefix, count, text] = request.split(' ').collect::<Vec<_>>()[..] else {
            return Err("FILL PREFIX COUNT TEXT".into());
        };
        for n in 0..count.parse::<usize>()? {
            let line =
                self.post(&format!("register/set {{\"name\":\"{prefix}{n}\",\"text\":\"{text}\"}}"))?;
            assert!(line.starts_with("200 "), "{line}");
        }
        Ok(format!("{count} registers of {} bytes", text.len()))
    }
}

/// Replaces `<x*3>` by `xxx`.
fn expand(line: &str) -> Result<String, Box<dyn Error>> {
    let mut expanded = String::new();
    let mut rest = line;
    while let Some((before, from)) = rest.split_once('<') {
        let (run, after) = from.split_once('>').ok_or("'<' without '>'")?;
        let (text, count) = run.split_once('*').ok_or("'<' without '*'")?;
        expanded += before;
        expanded += &text.repeat(count.parse()?);
        rest = after;
    }
    Ok(expanded + rest)
}

/// The reverse of [`expand`] for runs of one character.
fn shorten(text: &str) -> String {
    let mut short = String::new();
    let mut rest = text;
    while let Some(first) = rest.chars().next() {
        let run = rest.chars().take_while(|c| *c == first).count();
        let (taken, after) = rest.split_at(run * first.len_utf8());
        match run >= LONG {
            true => short += &format!("<{first}*{run}>"),
            false => short += taken,
        }
        rest = after;
    }
    short
}
