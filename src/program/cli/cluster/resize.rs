//! `quorate cluster resize`: changes the number of voters, and chooses the servers that leave.
//!
//! The manager reacts to the new size too, and may demote a server that stays. So each step is planned from
//! the current status, and is made only if the membership is still the same.

use std::time::{Duration, Instant};

use clap::Args;
use quorate_api::cluster::{DetailedStatus, MemberStatus};
use quorate_api::status::Role;
use quorate_client::{Client, Error, MembershipChange};
use quorate_machine::secrets::redact;
use tokio::time::sleep;

use super::safe_to_stop::is_fit;
use super::waiting::{PAUSE, WaitNotes};
use crate::cli::connection::admin;
use crate::cli::connection::connect::{Connection, runtime};
use crate::cli::text::output::{CliError, Output, Printed};
use crate::cli::text::terminal::whole;
use crate::config;

pub(super) const HELP: &str = "\
Example:
  quorate cluster resize 3 --drain db4,db5
  quorate cluster resize 3 --retire db4,db5

Stop db4 and db5 between the two commands, each after `safe-to-stop --reserve`: a drained server gets a
vote again if another one fails. No vote moves until SIZE other servers are ready. You can repeat both
commands. An unknown name is an error only if too many voters would stay.";

const TARGET_SIZE: &str = "target-size";
const DEFAULT_WAIT: Duration = Duration::from_secs(60);

#[derive(Debug, Args)]
pub(super) struct Flags {
    /// Number of voting data servers, 1 to 9. It becomes the setting target-size
    #[arg(value_parser = config::whole(1_usize..=9))]
    size: usize,
    /// Take the votes from these servers
    #[arg(long, value_name = "NAME,…", value_delimiter = ',')]
    drain: Vec<String>,
    /// Like --drain, and then remove these servers when they have stopped. They can return with their data
    #[arg(long, value_name = "NAME,…", value_delimiter = ',')]
    retire: Vec<String>,
    /// Give up after this time [default: 60s]
    #[arg(long, value_name = "TIME", value_parser = config::duration)]
    wait: Option<Duration>,
    /// If the cluster cannot be resized, only print a warning
    #[arg(long)]
    best_effort: bool,
}

#[derive(Debug, PartialEq, Eq)]
enum Step {
    Wait(String),
    Refuse(String),
    SetTargetSize(usize),
    Transfer(String),
    Promote(String),
    Demote(String),
    Replace { old: String, by: u64 },
    Retire(String),
    Done,
}

impl Flags {
    /// The names to drain or retire that no server has.
    fn unknown(&self, status: &DetailedStatus) -> Option<String> {
        let names = self.drain.iter().chain(&self.retire).filter(|name| !is_known(status, name));
        let names = Vec::from_iter(names.map(|name| redact(name)));
        (!names.is_empty()).then(|| format!("no member is called {}", names.join(" or ")))
    }

    fn next_step(&self, status: &DetailedStatus) -> Step {
        if status.primary.is_none() {
            return Step::Wait("the cluster has no primary".to_owned());
        }
        let leaves =
            |member: &MemberStatus| self.drain.iter().chain(&self.retire).any(|it| *it == member.name);
        let votes = |member: &MemberStatus| member.voter == Some(true);
        let data_servers = || status.servers.iter().filter(|member| member.role != Some(Role::Witness));
        let staying = Vec::from_iter(data_servers().filter(|member| !leaves(member) && is_fit(member)));
        let leaving_voter = status.servers.iter().find(|member| leaves(member) && votes(member));
        // The manager would choose the servers that lose their votes, and the caller would stop others.
        if let Some(unknown) = self.unknown(status)
            && data_servers().filter(|member| !leaves(member) && votes(member)).count() > self.size
        {
            return Step::Refuse(format!("{unknown}; `quorate cluster members` lists them"));
        }
        if leaving_voter.is_some() && staying.len() < self.size {
            return Step::Wait(format!(
                "only {} of the {} servers that stay are ready",
                staying.len(),
                self.size
            ));
        }
        let target = status.settings.get(TARGET_SIZE).and_then(|size| size.parse().ok());
        let data_voters = data_servers().filter(|member| votes(member)).count();
        // First, because the manager never demotes the primary, and only a voter can succeed it.
        if status.servers.iter().any(|member| leaves(member) && status.primary.as_ref() == Some(&member.name))
            && let Some(next) = staying.iter().max_by_key(|member| votes(member))
        {
            return if votes(next) {
                Step::Transfer(next.name.clone())
            } else if target > Some(data_voters) {
                Step::Promote(next.name.clone())
            } else {
                Step::SetTargetSize(data_voters + 1)
            };
        }
        if target != Some(self.size) {
            return Step::SetTargetSize(self.size);
        }
        if let Some(old) = leaving_voter.map(|member| member.name.clone()) {
            // After a demotion to fewer voters than the target, the manager would promote the same server.
            return match staying.iter().find(|member| !votes(member)).and_then(|member| member.node_id) {
                Some(by) if data_voters <= self.size => Step::Replace { old, by },
                _ => Step::Demote(old),
            };
        }
        self.retire.iter().find_map(|name| retirement(status, name)).unwrap_or(Step::Done)
    }
}

/// Returns `None` if the cluster has forgotten the server.
fn retirement(status: &DetailedStatus, name: &String) -> Option<Step> {
    let member = status.servers.iter().find(|member| member.name == *name);
    // The manager takes back a removed server that runs.
    if member.is_some_and(|member| member.heard != Some(false) || member.revision.is_some())
        || status.strays.as_ref().is_none_or(|strays| strays.contains(name))
    {
        return Some(Step::Wait(format!("{name} has not stopped")));
    }
    is_known(status, name).then(|| Step::Retire(name.clone()))
}

fn is_known(status: &DetailedStatus, name: &str) -> bool {
    status.servers.iter().any(|member| member.name == name)
        || status.absent.iter().any(|server| server.name == name)
}

/// With `--best-effort`, a secret that cannot be read is only a warning too.
pub(super) fn run(flags: &Flags, connection: Result<Connection, CliError>) -> Result<(), CliError> {
    match connection.and_then(|connection| resize_and_print(flags, &connection)) {
        Err(error) if flags.best_effort => {
            Output::note(&format!("warning: {}", error.message));
            Ok(())
        }
        result => result,
    }
}

fn resize_and_print(flags: &Flags, connection: &Connection) -> Result<(), CliError> {
    let client = connection.builder().build()?;
    let status = runtime()?.block_on(resize(&client, flags, connection))?;
    for name in flags.drain.iter().filter(|name| !is_known(&status, name)) {
        Output::note(&format!("warning: no member is called {}", whole(redact(name).to_string())));
    }
    let voters = whole(status.membership.voters.join(", "));
    let text = format!("{TARGET_SIZE} = {}; the voters are {voters}", flags.size);
    let printed = Printed::local(text, &status.membership);
    connection.output().reply(&printed).map(drop).map_err(|error| CliError::unseen(&error))
}

async fn resize(client: &Client, flags: &Flags, connection: &Connection) -> Result<DetailedStatus, CliError> {
    let begun = Instant::now();
    let mut notes = WaitNotes::default();
    let mut has_changed = false;
    loop {
        let reason = match client.detailed_cluster().await {
            Ok(status) => match flags.next_step(&status) {
                Step::Done => return Ok(status.data),
                Step::Wait(reason) => Some(reason),
                Step::Refuse(reason) => return Err(failure(&reason, has_changed)),
                step => {
                    has_changed = true;
                    take(client, step, &status).await.err().map(|error| error.to_string())
                }
            },
            Err(error) if error.is_lasting() => return Err(admin::explain(connection, error)),
            Err(error) => Some(error.to_string()),
        };
        // Also after a step that has worked, because the manager may undo it each time.
        if begun.elapsed() >= flags.wait.unwrap_or(DEFAULT_WAIT) {
            let reason = reason.as_deref().unwrap_or("the time of --wait is over");
            return Err(failure(reason, has_changed));
        }
        if let Some(reason) = reason {
            notes.note(reason);
        }
        sleep(PAUSE).await;
    }
}

fn failure(reason: &str, has_changed: bool) -> CliError {
    let done = if has_changed { "Repeat the command to finish" } else { "Nothing was changed" };
    CliError::failed(format!("cannot resize the cluster: {reason}. {done}"))
}

async fn take(client: &Client, step: Step, status: &DetailedStatus) -> Result<(), Error> {
    let seen = status.membership.log_id.as_deref();
    let change = async |change, name: String| client.change_membership(change, &name, seen).await.map(drop);
    match step {
        Step::SetTargetSize(size) => client.set_setting(TARGET_SIZE, &size.into()).await.map(drop),
        Step::Transfer(name) => client.transfer(Some(&name), seen).await.map(drop),
        Step::Promote(name) => change(MembershipChange::Promote, name).await,
        Step::Demote(name) => change(MembershipChange::Demote, name).await,
        Step::Replace { old, by } => client.replace_voter(&old, by, seen).await.map(drop),
        Step::Retire(name) => client.retire_server(&name, seen).await.map(drop),
        Step::Wait(_) | Step::Refuse(_) | Step::Done => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Each letter is a server from S1 on: a voter, a learner, a stopped voter (`V`) or learner (`L`).
    fn step(servers: &str, target: usize) -> Step {
        let member = |(id, kind): (u64, char)| {
            json!({"name": format!("S{id}"), "node_id": id, "voter": "vV".contains(kind),
                   "heard": kind.is_lowercase(), "ready": true, "lag": 0})
        };
        let servers = Vec::from_iter((1..).zip(servers.chars()).map(member));
        let status =
            json!({"primary": "S1", "servers": servers, "strays": [], "settings": {TARGET_SIZE: target}});
        let retire = vec!["S4".to_owned(), "S5".to_owned()];
        Flags { size: 3, drain: Vec::new(), retire, wait: None, best_effort: false }
            .next_step(&serde_json::from_value(status).unwrap())
    }

    #[test]
    fn the_votes_go_to_the_servers_that_stay_whatever_the_manager_has_done() {
        assert_eq!(step("vvvvv", 5), Step::SetTargetSize(3));
        assert_eq!(step("vvvvv", 3), Step::Demote("S4".to_owned()));
        assert_eq!(step("vlvlv", 3), Step::Replace { old: "S5".to_owned(), by: 2 });
        assert_eq!(step("vvvLl", 3), Step::Retire("S4".to_owned()));
        assert_eq!(step("vvv", 3), Step::Done);
    }

    #[test]
    fn nothing_changes_while_a_server_that_stays_is_down_or_one_that_leaves_runs() {
        assert!(matches!(step("vVvvv", 5), Step::Wait(_)));
        assert!(matches!(step("vvvll", 3), Step::Wait(_)));
    }
}
