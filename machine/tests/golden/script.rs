//! Runs golden scripts with these commands:
//!
//! ```text
//! version 3                               begins again, as a cluster of this version
//! at 5000                                 sets the time of the following entries
//! open [name=N] [ttl=MS]                  session commands
//! keepalive ID | close ID
//! tally add 5 [session=1 seq=2 acked=1]   a command of a service, with its fields in order
//! collect … apply                         puts the commands in between into one entry
//! fill session=1 from=1 to=1024           one entry with a `tally add 1` for each sequence
//! open_many N [ttl=MS]                    one entry with N `open` commands
//! authority                               makes the cluster a secured one
//! token NAME SECRET PERMISSION… [ttl=MS]  creates a token; a SECRET is a number
//! rotate NAME SECRET [grace=MS] | revoke NAME | note ACT SUBJECT
//! server_token SECRET USES TTL | join SECRET | admit SECRET REQUEST NODE_ID | joined NODE_ID
//! … as=NAME [checked=REVISION]            a command of the principal, checked at that revision of the
//!                                         permissions, or at the current one
//! principals | who SECRET | acts | names ID…
//! tick | allocate NAME | set NAME VALUE   system commands
//! query SERVICE QUERY [PARAMS]
//! events [after=1.0] [limit=N] [topic=T]  the stored events
//! state                                   revision, logged time and next deadline
//! settings                                all settings, and the revision of their last change
//! restart                                 reopens both replicas from their rows
//! ```

use std::error::Error;
use std::fmt::Write as _;

use goldenscript::ArgumentConsumer;
use quorate_machine::access::{AccessCommand, AccessReply, Authority, Principal};
use quorate_machine::delta::{
    ACCESS_SERVICE, Author, Command, DeltaResult, Outcome, SESSION_SERVICE, SYSTEM_SERVICE,
};
use quorate_machine::versions::Versions;
use quorate_machine::{Position, SessionCommand, SessionReply, SystemCommand, SystemReply};
use quorate_service::{Millis, codec};
use quorate_testing::Replicas;
use serde_json::{Value, json};

use super::services::registry;

/// If an entry has more outcomes than this, or more events are found, the output is a summary.
const MANY: usize = 8;

type Result<T> = std::result::Result<T, Box<dyn Error>>;

pub(super) struct Runner {
    replicas: Replicas,
    time: Millis,
    collected: Option<Vec<Command>>,
}

pub(super) fn open(name: Option<&str>, ttl_ms: Option<Millis>) -> Command {
    session_command(&SessionCommand::Open { name: name.map(str::to_owned), ttl_ms })
}

pub(super) fn open_shared(name: &str) -> Command {
    session_command(&SessionCommand::OpenShared { name: name.to_owned() })
}

fn session_command(command: &SessionCommand) -> Command {
    Command::sessionless(SESSION_SERVICE, codec::encode(command))
}

fn system_command(command: &SystemCommand) -> Command {
    Command::sessionless(SYSTEM_SERVICE, codec::encode(command))
}

fn access_command(command: &AccessCommand) -> Command {
    Command::sessionless(ACCESS_SERVICE, codec::encode(command))
}

/// The hash of a secret. The scripts number them.
fn hash(args: &mut ArgumentConsumer<'_>) -> Result<[u8; 32]> {
    Ok([next(args)?.parse()?; 32])
}

fn describe_principal(principal: &Principal) -> String {
    let Principal { id, name, allow, created, expires } = principal;
    let allow: Vec<String> = allow.iter().map(ToString::to_string).collect();
    let expires = expires.map_or_else(String::new, |at| format!(", expires at {at}"));
    format!("{id} {name}: {}, created at {created}{expires}\n", allow.join(" "))
}

impl Runner {
    pub(super) fn new() -> Self {
        Self { replicas: Replicas::new(registry()), time: 0, collected: None }
    }

    /// Parses a line with a command for the log. `None` if it is another line.
    fn delta(&self, name: &str, args: &mut ArgumentConsumer<'_>) -> Result<Option<Command>> {
        let mut command = match name {
            "open" => open(args.take_key("name"), parsed(args.take_key("ttl"))?),
            "keepalive" => session_command(&SessionCommand::KeepAlive { session: next(args)?.parse()? }),
            "close" => session_command(&SessionCommand::Close { session: next(args)?.parse()? }),
            "tick" => system_command(&SystemCommand::Tick),
            "checkpoint" => system_command(&SystemCommand::Checkpoint),
            "allocate" => system_command(&SystemCommand::AllocateNodeId { name: next(args)?.to_owned() }),
            "set" => {
                let (name, value) = (next(args)?.to_owned(), next(args)?.to_owned());
                system_command(&SystemCommand::Set { name, value })
            }
            "authority" => {
                let authority = Authority { certificates: vec![vec![1, 2]], sealed_key: vec![3] };
                access_command(&AccessCommand::SetAuthority(authority))
            }
            "token" => {
                let ttl_ms = parsed(args.take_key("ttl"))?;
                let (name, hash) = (next(args)?.to_owned(), hash(args)?);
                let mut allow = Vec::new();
                while let Some(grant) = args.next_pos() {
                    allow.push(grant.parse()?);
                }
                access_command(&AccessCommand::CreateToken { name, hash, allow, ttl_ms })
            }
            "rotate" => {
                let (name, hash) = (next(args)?.to_owned(), hash(args)?);
                access_command(&match parsed(args.take_key("grace"))? {
                    Some(grace_ms) => AccessCommand::RotateWithGrace { name, hash, grace_ms },
                    None => AccessCommand::RotateToken { name, hash },
                })
            }
            "revoke" => access_command(&AccessCommand::RevokeToken { name: next(args)?.to_owned() }),
            "server_token" => {
                let (hash, uses, ttl_ms) = (hash(args)?, next(args)?.parse()?, next(args)?.parse()?);
                access_command(&AccessCommand::CreateServerToken { hash, uses, ttl_ms })
            }
            "join" => access_command(&AccessCommand::UseServerToken { hash: hash(args)? }),
            "admit" => {
                let (hash, request, node_id) = (hash(args)?, hash(args)?, next(args)?.parse()?);
                access_command(&AccessCommand::AdmitServer { hash, request, node_id })
            }
            "joined" => {
                access_command(&AccessCommand::Joined { node_id: next(args)?.parse()?, name: String::new() })
            }
            "note" => {
                let (act, subject) = (next(args)?.to_owned(), next(args)?.to_owned());
                access_command(&AccessCommand::Note { act, subject })
            }
            service if self.replicas.registry().get(service).is_some() => {
                self.service_command(service, args)?
            }
            _ => return Ok(None),
        };
        command.session = parsed(args.take_key("session"))?.unwrap_or(0);
        command.sequence = parsed(args.take_key("seq"))?.unwrap_or(0);
        command.acked = parsed(args.take_key("acked"))?.unwrap_or(0);
        if let Some(name) = args.take_key("as") {
            let principals = self.replicas.ask(|machine| machine.principals())?;
            let found = principals.iter().find(|principal| principal.name == name);
            let checked = parsed(args.take_key("checked"))?;
            command.author = Author {
                principal: found.ok_or("no such principal")?.id,
                checked: checked.unwrap_or_else(|| self.replicas.reader().permissions()),
            };
        }
        Ok(Some(command))
    }

    fn service_command(&self, service: &str, args: &mut ArgumentConsumer<'_>) -> Result<Command> {
        let name = next(args)?;
        let fields = match (service, name) {
            ("tally", "add") => json!({"amount": next(args)?.parse::<u64>()?}),
            ("tally", "refuse") => json!({"why": next(args)?}),
            ("tally", "emit") => {
                json!({"count": next(args)?.parse::<u64>()?, "bytes": next(args)?.parse::<u64>()?})
            }
            ("tally", "speak") => json!({"bytes": next(args)?.parse::<u64>()?}),
            ("tally", "context") => json!({}),
            (_, "set") => json!({"at": next(args)?.parse::<u64>()?}),
            _ => return Err(format!("{service} has no {name}").into()),
        };
        let erased = self.replicas.registry().get(service).ok_or("no service")?;
        let body = erased.command_from_json(name, fields.to_string().as_bytes())?;
        Ok(Command::sessionless(service.to_owned(), body))
    }

    fn fill(&mut self, args: &mut ArgumentConsumer<'_>) -> Result<String> {
        let mut number =
            |key| -> Result<u64> { Ok(args.take_key(key).ok_or(format!("{key} is missing"))?.parse()?) };
        let (session, from, to) = (number("session")?, number("from")?, number("to")?);
        let erased = self.replicas.registry().get("tally").ok_or("no service")?;
        let body = erased.command_from_json("add", b"{\"amount\":1}")?;
        let entry: Vec<Command> = (from..=to)
            .map(|sequence| Command { session, sequence, ..Command::sessionless("tally", body.clone()) })
            .collect();
        self.apply(&entry)
    }

    fn apply(&mut self, entry: &[Command]) -> Result<String> {
        let outcomes = self.replicas.apply(self.time, entry);
        assert_eq!(outcomes.len(), entry.len());
        let lines = entry
            .iter()
            .zip(&outcomes)
            .map(|(command, outcome)| Ok((outcome.revision, self.describe(command, outcome)?)));
        let lines = lines.collect::<Result<Vec<_>>>()?;
        if lines.len() > MANY {
            let sums = summed_up(&outcomes);
            return Ok(sums);
        }
        let mut output = String::new();
        for (revision, line) in lines {
            writeln!(output, "{revision}: {line}")?;
        }
        Ok(output)
    }

    fn describe(&self, command: &Command, outcome: &Outcome) -> Result<String> {
        Ok(match &outcome.result {
            DeltaResult::Reply(reply) => match &*command.service {
                SESSION_SERVICE => {
                    let SessionReply { session, next_sequence, ttl_ms, created } = codec::decode(reply)?;
                    let created = if created { ", created" } else { "" };
                    format!("session {session}, next sequence {next_sequence}, ttl {ttl_ms} ms{created}")
                }
                SYSTEM_SERVICE => match codec::decode(reply)? {
                    SystemReply::Done => "done".to_owned(),
                    SystemReply::Checkpoint(number) => format!("checkpoint {number}"),
                    SystemReply::NodeId(id) => format!("node id {id}"),
                },
                ACCESS_SERVICE => match codec::decode(reply)? {
                    AccessReply::Done => "done".to_owned(),
                    AccessReply::Admitted(id) => format!("admitted as node {id}"),
                },
                service => {
                    let erased = self.replicas.registry().get(service).ok_or("no service")?;
                    let mut json = Vec::new();
                    erased.reply_to_json(reply, &mut json)?;
                    shortened(String::from_utf8(json)?)
                }
            },
            DeltaResult::Refused(refusal) => {
                let current =
                    refusal.current.as_ref().map(|json| format!(" current={json}")).unwrap_or_default();
                format!("refused {} {}: {}{current}", refusal.status, refusal.code, refusal.detail)
            }
            other => format!("{other:?}"),
        })
    }

    fn query(&self, args: &mut ArgumentConsumer<'_>) -> Result<String> {
        let (service, query, params) = (next(args)?, next(args)?, args.next_pos().unwrap_or_default());
        let answer = self.replicas.ask(|machine| machine.query(service, query, params));
        Ok(match answer {
            Ok(json) => String::from_utf8(json)?,
            Err(error) => format!("{error:?}"),
        })
    }

    fn events(&self, args: &mut ArgumentConsumer<'_>) -> Result<String> {
        let after = args.take_key("after").map(position).transpose()?.unwrap_or((0, 0));
        let limit = parsed(args.take_key("limit"))?.unwrap_or(usize::MAX);
        let topic = args.take_key("topic");
        let wanted = |event: &quorate_service::Event| topic.is_none_or(|topic| event.topic == topic);
        let (events, (revision, number)) = match self.replicas.ask(|m| m.events(after, limit, wanted))? {
            Ok(found) => found,
            Err(compacted) => return Ok(format!("{compacted:?}")),
        };
        let mut output = String::new();
        for ((revision, number), event) in events.iter().take(MANY) {
            let data = shortened(event.data.clone());
            writeln!(output, "{revision}.{number} {}/{} {data}", event.service, event.topic)?;
        }
        if events.len() > MANY {
            writeln!(output, "… {} events in all", events.len())?;
        }
        writeln!(output, "go on after {revision}.{number}")?;
        Ok(output)
    }

    fn state(&self) -> Result<String> {
        self.replicas
            .ask(|machine| {
                // Without outages, both clocks are equal.
                let deadline =
                    machine.next_deadline()?.into_iter().chain(machine.next_uptime_deadline()?).min();
                let deadline = deadline.map_or_else(|| "none".to_owned(), |at| at.to_string());
                Ok::<_, quorate_service::tables::Damage>(format!(
                    "revision {}, time {}, next deadline {deadline}",
                    machine.revision(),
                    machine.time()
                ))
            })
            .map_err(Into::into)
    }
}

impl goldenscript::Runner for Runner {
    type Command = goldenscript::Command;

    fn run(&mut self, command: &goldenscript::Command, _: &goldenscript::Context) -> Result<String> {
        let mut args = command.consume_args();
        if let Some(delta) = self.delta(&command.name, &mut args)? {
            args.reject_next()?;
            return match &mut self.collected {
                Some(collected) => {
                    collected.push(delta);
                    Ok(String::new())
                }
                None => self.apply(&[delta]),
            };
        }
        let output = match &*command.name {
            "version" => {
                let versions =
                    Versions { cluster: next(&mut args)?.parse()?, ..registry().versions().clone() };
                self.replicas = Replicas::with_versions(registry(), &versions);
                String::new()
            }
            "at" => {
                self.time = next(&mut args)?.parse()?;
                String::new()
            }
            "collect" => {
                self.collected = Some(Vec::new());
                String::new()
            }
            "apply" => {
                let entry = self.collected.take().ok_or("apply without collect")?;
                self.apply(&entry)?
            }
            "fill" => self.fill(&mut args)?,
            "open_many" => {
                let count: usize = next(&mut args)?.parse()?;
                let ttl = parsed(args.take_key("ttl"))?;
                self.apply(&vec![open(None, ttl); count])?
            }
            "query" => self.query(&mut args)?,
            "events" => self.events(&mut args)?,
            "state" => self.state()?,
            "settings" => {
                let settings = self.replicas.ask(|machine| machine.settings())?;
                let values = settings.values.iter().map(|(name, value)| format!("{name} = {value}"));
                format!("of revision {}: {}", settings.revision, values.collect::<Vec<_>>().join(", "))
            }
            "checkpoints" => {
                let kept = self.replicas.ask(|machine| machine.checkpoints())?;
                let kept = kept.iter().map(|at| format!("{} at {} ({} ms)", at.number, at.revision, at.time));
                kept.collect::<Vec<_>>().join(", ")
            }
            "principals" => {
                let principals = self.replicas.ask(|machine| machine.principals())?;
                let permissions = self.replicas.ask(|machine| machine.permissions());
                let lines: String = principals.iter().map(describe_principal).collect();
                format!("permissions of revision {permissions}\n{lines}")
            }
            "who" => {
                let hash = hash(&mut args)?;
                let found = self.replicas.ask(|machine| machine.principal(&hash))?;
                found.map_or_else(|| "nobody".to_owned(), |principal| describe_principal(&principal))
            }
            "acts" => {
                let acts = self.replicas.ask(|machine| machine.acts())?;
                let last = &acts[acts.len().saturating_sub(MANY)..];
                let lines = last.iter().map(|act| {
                    format!("{} at {} by {:?}: {} {}\n", act.revision, act.time, act.by, act.act, act.subject)
                });
                lines.collect()
            }
            "names" => {
                let mut names = Vec::new();
                while let Some(id) = args.next_pos() {
                    let id = id.parse::<u64>()?;
                    names.push(self.replicas.ask(|machine| machine.principal_name(id))?);
                }
                format!("{names:?}")
            }
            "restart" => {
                self.replicas.reopen();
                String::new()
            }
            name => return Err(format!("no such line: {name}").into()),
        };
        args.reject_next()?;
        Ok(output)
    }

    /// Restarts the replicas at the end of each script. This must not change their state.
    fn end_script(&mut self) -> Result<()> {
        assert!(self.collected.is_none(), "collect without apply");
        self.replicas.reopen();
        let add =
            Command::sessionless("tally", codec::encode(&super::services::TallyCommand::Add { amount: 1 }));
        self.apply(&[add]).map(|_| ())
    }
}

fn next<'a>(args: &mut ArgumentConsumer<'a>) -> Result<&'a str> {
    args.next_pos().ok_or_else(|| "an argument is missing".into())
}

fn parsed<T: std::str::FromStr<Err: Error + 'static>>(text: Option<&str>) -> Result<Option<T>> {
    Ok(text.map(str::parse).transpose()?)
}

fn position(text: &str) -> Result<Position> {
    let (revision, number) = text.split_once('.').ok_or("a position is REVISION.N")?;
    Ok((revision.parse()?, number.parse()?))
}

/// Replaces long texts by their length.
fn shortened(json: String) -> String {
    match serde_json::from_str::<Value>(&json) {
        Ok(Value::String(text)) if text.len() > 16 => format!("a text of {} bytes", text.len()),
        Ok(Value::Object(fields))
            if fields.get("Text").and_then(Value::as_str).is_some_and(|t| t.len() > 16) =>
        {
            format!("a reply of {} bytes", json.len())
        }
        _ => json,
    }
}

/// Prints one line for each sequence of outcomes of the same kind.
fn summed_up(outcomes: &[Outcome]) -> String {
    let kind = |outcome: &Outcome| format!("{:?}", std::mem::discriminant(&outcome.result));
    let mut output = String::new();
    for run in outcomes.chunk_by(|a, b| kind(a) == kind(b)) {
        let name = format!("{:?}", run[0].result);
        let name = name.split(['(', ' ']).next().unwrap_or_default();
        output += &format!(
            "{} x {name}, revisions {} to {}\n",
            run.len(),
            run[0].revision,
            run[run.len() - 1].revision
        );
    }
    output
}
