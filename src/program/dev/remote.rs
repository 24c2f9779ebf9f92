//! Lets a server of the cluster run `quorate dev` for the dashboard.
//!
//! Each action is a child process, as if the user had typed it. So it waits for the user's commands,
//! and the processes that it launches are not children of the server.

use std::path::Path;

use futures_util::future::BoxFuture;
use quorate_api::dev::{DevAction, DevCommand, DevProcess, ProcessState};
use quorate_server::dev::DevControl;

use super::cluster::output_of;
use super::directory::Directory;
use super::invocation::{DIR, Invocation};
use super::name::Name;
use super::options::Options;
use super::process::Process;

/// The cluster, as one of its servers sees it.
#[derive(Debug)]
pub(crate) struct Remote {
    invocation: Invocation,
    dir: Directory,
    options: Options,
    /// As of the server's start.
    server_urls: Vec<String>,
}

impl Remote {
    /// Returns `None` unless `quorate dev` has started this process, with the data directory `data`.
    pub(crate) fn of_server(data: &Path) -> Option<Self> {
        let invocation = Invocation::inherited()?;
        let dir = Directory { path: invocation.dir.clone() };
        let servers: Vec<Name> = dir.names().into_iter().filter(|name| name.is_server()).collect();
        servers.iter().find(|server| dir.data(**server) == data)?;
        let options = dir.options().ok()?;
        let server_urls = servers.into_iter().map(|server| dir.url(options, server)).collect();
        Some(Self { invocation, dir, options, server_urls })
    }

    fn describe(&self, name: Name, process: Option<&Process>, is_managed: bool) -> DevProcess {
        let (state, mut actions) = match process {
            None => (ProcessState::Down, vec![DevAction::Start]),
            Some(process) if process.is_paused() => {
                (ProcessState::Paused, vec![DevAction::Resume, DevAction::Kill])
            }
            Some(_) => (ProcessState::Running, vec![DevAction::Pause, DevAction::Kill]),
        };
        // Nothing restarts the others.
        if process.is_some() && name.is_server() && is_managed {
            actions.push(DevAction::KillStay);
        }
        let mut described = DevProcess::new(name.to_string(), self.dir.url(self.options, name), state);
        described.is_server = name.is_server();
        for action in actions {
            let command =
                format!("{} {}", self.invocation.dev(), arguments(&action, &described.name).join(" "));
            described.actions.push(DevCommand::new(action, command));
        }
        described
    }
}

impl DevControl for Remote {
    fn server_urls(&self) -> Vec<String> {
        self.server_urls.clone()
    }

    fn processes(&self) -> Vec<DevProcess> {
        let (running, is_managed) = (Process::all_in(&self.dir.path), self.dir.is_managed());
        let names = if is_managed { self.dir.names() } else { self.dir.servers() };
        let describe =
            |name| self.describe(name, running.iter().find(|process| process.name == name), is_managed);
        names.into_iter().map(describe).collect()
    }

    fn perform(&self, action: &DevAction, name: &str) -> BoxFuture<'static, Result<String, String>> {
        let mut command = self.invocation.command();
        command.arg("dev").args(arguments(action, name)).env(DIR, &self.dir.path);
        Box::pin(async move {
            let report = output_of(&mut command).await.map_err(|error| error.to_string())?;
            Ok(report.trim_end().to_owned())
        })
    }
}

/// Returns the arguments of `quorate dev`.
fn arguments<'a>(action: &'a DevAction, name: &'a str) -> Vec<&'a str> {
    match action {
        DevAction::KillStay => vec!["kill", name, "--stay"],
        _ => vec![action.as_str(), name],
    }
}
