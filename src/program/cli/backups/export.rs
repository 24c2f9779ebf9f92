//! `quorate export`: prints the keys of a running cluster or of a backup as JSON Lines.

use std::fs::File;
use std::io::{self, BufWriter, ErrorKind, Write};
use std::time::Duration;

use clap::Args;
use indicatif::{ProgressBar, ProgressStyle};
use quorate_client::Client;
use quorate_machine::Registry;
use quorate_server::restore::{Moment, moment};
use quorate_services::records::{Summary, Trailer};

use super::source;
use crate::cli::connection::admin::AdminFlags;
use crate::cli::connection::connect::runtime;
use crate::cli::text::output::{CliError, Exit, Output};
use crate::config::Config;

const EXAMPLE: &str = "\
Examples:
  quorate export --prefix config/ > keys.jsonl
  quorate export --from s3://backups/quorate --at 10m --prefix config/ | quorate import - --overwrite";
/// How long a server may send nothing. It first writes all its tables to a file.
const SILENCE: Duration = Duration::from_mins(10);

#[derive(Debug, Args)]
#[command(after_help = format!("{EXAMPLE}\n\n{}", moment::HELP))]
pub(crate) struct ExportArgs {
    #[command(flatten)]
    connect: AdminFlags,
    /// Export only keys with this prefix
    #[arg(long)]
    prefix: Option<String>,
    /// Read from a backup location, a backup or a snapshot file instead of the running cluster
    #[arg(long, value_name = "SRC")]
    from: Option<String>,
    /// Export the keys as of this point in time [default: the end of a backup location's archive]
    #[arg(long, value_name = "T", requires = "from")]
    at: Option<Moment>,
}

pub(crate) fn run(arguments: ExportArgs, config: &Config, registry: &Registry) -> Result<Exit, CliError> {
    let ExportArgs { connect, prefix, from, at } = arguments;
    let (prefix, runtime) = (prefix.unwrap_or_default(), runtime()?);
    crate::cli::log_to_stderr("warn")?;
    Output::make_private()?;
    let bar = ProgressBar::no_length();
    let mut out = BufWriter::with_capacity(64 << 10, bar.wrap_write(io::stdout()));
    if let Ok(style) = ProgressStyle::with_template("{spinner} exporting: {bytes}") {
        bar.set_style(style);
    }
    if io::IsTerminal::is_terminal(&io::stdout()) {
        bar.set_draw_target(indicatif::ProgressDrawTarget::hidden());
    }
    let written = match from {
        Some(from) => {
            let source = runtime.block_on(source::state_at(&from, at, registry))?;
            quorate_server::export::write(
                &mut File::open(&source.snapshot).map_err(source::no_room)?,
                &prefix,
                &mut out,
            )
        }
        None => {
            runtime.block_on(download(&connect.resolve(config)?.builder().build()?, &prefix, &mut out))?
        }
    };
    // Without the revision, equal keys give equal files.
    let ended = written.and_then(|summary| {
        writeln!(out, r#"{{"end":{{"keys":{}}}}}"#, summary.keys).and_then(|()| out.flush()).map(|()| summary)
    });
    bar.finish_and_clear();
    match ended {
        Ok(summary) => report(&summary, registry),
        // As with `| head`.
        Err(error) if error.kind() == ErrorKind::BrokenPipe => {}
        Err(error) => return Err(CliError::failed(format!("cannot write the export: {error}"))),
    }
    Ok(Exit::Done)
}

/// Copies all lines of a server's export but the last. The inner error is that of `out`.
async fn download(
    client: &Client,
    prefix: &str,
    out: &mut impl Write,
) -> Result<io::Result<Summary>, CliError> {
    let cut_off =
        |cause: &str| CliError::failed(format!("the export is incomplete: {cause}. Run the command again"));
    let (mut response, mut held) = (client.export(prefix).await?, Vec::new());
    loop {
        let chunk =
            tokio::time::timeout(SILENCE, response.chunk()).await.map_err(|_| cut_off("the server hangs"))?;
        let Some(chunk) = chunk.map_err(|_| cut_off("the connection to the server has failed"))? else {
            break;
        };
        held.extend_from_slice(&chunk);
        let last_line = held.trim_ascii_end().iter().rposition(|byte| *byte == b'\n').map_or(0, |at| at + 1);
        if let Err(error) = out.write_all(held.drain(..last_line).as_slice()) {
            return Ok(Err(error));
        }
    }
    match serde_json::from_slice(&held) {
        Ok(Trailer::End(summary)) => Ok(Ok(summary)),
        Ok(Trailer::Error(cause)) => Err(cut_off(&cause)),
        Err(_) => Err(cut_off("the server has stopped sending")),
    }
}

fn report(summary: &Summary, registry: &Registry) {
    Output::note(&format!("exported revision {}; keys: {}", summary.revision, summary.keys));
    if summary.leased > 0 {
        Output::note(&format!("left out, because they belong to a lease: {} keys", summary.leased));
    }
    if !summary.other_services.is_empty() {
        let names = Vec::from_iter(summary.other_services.iter().map(|name| registry.short_name(name)));
        Output::note(&format!("left out: the data of {}. Only a backup has it", names.join(", ")));
    }
}
