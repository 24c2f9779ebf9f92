//! The command line, for programs that add their own services to it.

use std::ffi::OsString;
use std::process::ExitCode;
use std::sync::Arc;

use quorate_machine::Registry;
use quorate_program::server::{Hooks, Services};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

const COMMIT: &str = env!("QUORATE_COMMIT");

/// Runs the command line, with the services that ship with Quorate. Returns the exit code of the
/// process.
pub fn run(arguments: impl IntoIterator<Item = OsString>) -> ExitCode {
    run_with(arguments, crate::services::registry())
}

/// Runs the command line. `quorate server` runs the services of `registry`.
pub fn run_with(arguments: impl IntoIterator<Item = OsString>, registry: Registry) -> ExitCode {
    start(Vec::from_iter(arguments), Services { registry, hooks: None })
}

/// Runs the command line. `quorate server` calls `hooks` before and after each command.
pub fn run_with_hooks(
    arguments: impl IntoIterator<Item = OsString>,
    registry: Registry,
    hooks: Arc<dyn Hooks>,
) -> ExitCode {
    start(Vec::from_iter(arguments), Services { registry, hooks: Some(hooks) })
}

fn start(arguments: Vec<OsString>, services: Services) -> ExitCode {
    raise_open_files_limit();
    quorate_program::cli::run(arguments, services, COMMIT)
}

/// Raises the limit of open files as far as the system allows.
fn raise_open_files_limit() {
    let most = getrlimit(Resource::Nofile).maximum;
    // If this fails, a server accepts fewer connections.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: most, maximum: most });
}
