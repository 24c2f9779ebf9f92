//! `quorate login`: saves how to reach a secured cluster, and the user's token.

use std::io::{self, IsTerminal as _, Write as _};
use std::time::Duration;

use clap::Args;
use quorate_api::paths;
use quorate_api::problem::code;
use quorate_api::status::Role;
use quorate_client::internals::parse_server;
use quorate_client::{Client, Error};
use quorate_ports::client::chain;
use quorate_resolver::Resolver;
use quorate_tls::Introduction;
use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};

use super::confirm::confirm;
use super::connect::{Access, AccessFlags, runtime};
use super::lines;
use super::output::{CliError, Exit, Output};
use super::profile::Profile;
use crate::config::Config;

const EXAMPLE: &str = "\
Examples:
  quorate login https://10.0.0.1:8001
  quorate login https://10.0.0.1:8001 --ca ca.pem --token-file ada.token

Without --ca, the command shows the hash of the authority's key. Compare it with the output of
`quorate cluster ca show` on a server. Without --token-file, it asks for the token.

The other commands use the saved login, unless --ca is set or --servers lacks https://.
For a proxy with its own certificate, --ca names the proxy's CA.";
/// Maximum time for the first contact.
const CONTACT: Duration = Duration::from_secs(5);

#[derive(Debug, Args)]
#[command(after_help = EXAMPLE)]
pub(crate) struct LoginArgs {
    /// URL of a server of the cluster
    url: String,
    #[command(flatten)]
    access: AccessFlags,
    /// Trust the authority that the server presents. Somebody on the network could present another
    /// one
    #[arg(long)]
    yes: bool,
}

pub(crate) fn run(arguments: LoginArgs, config: &Config) -> Result<Exit, CliError> {
    let mut url = parse_server(&arguments.url).map_err(CliError::usage)?;
    // This cannot fail for a URL that `parse_server` accepts.
    let _ = url.set_scheme("https");
    Resolver::system().wait_for_any(url.domain().as_slice());
    let url = url.as_str().trim_end_matches('/').to_owned();
    let Access { ca, token, .. } = arguments.access.resolve(config)?;
    let runtime = runtime()?;
    let ca = match ca {
        Some(ca) => ca,
        None => runtime.block_on(introduce(&url, arguments.yes))?,
    };
    let token = match token {
        Some(token) => token,
        None => ask_token().map_err(|error| CliError::failed(format!("cannot read the token: {error}")))?,
    };
    let client = Client::builder().servers([&url]).ca_pem(&ca).token(&token).build()?;
    let servers = runtime.block_on(check(&client, &url))?;
    let path = Profile { servers, token, ca }.save();
    let path = path.map_err(|error| CliError::failed(format!("cannot save the login: {error}")))?;
    Output::note(&format!(
        "logged in to the cluster at {url}. To log out, delete {}",
        quorate_text::shell::path(path)
    ));
    Ok(Exit::Done)
}

/// Asks a server for the certificate of its cluster's authority, and the user whether it is the
/// right one.
async fn introduce(url: &str, yes: bool) -> Result<String, CliError> {
    let introduction = Introduction::new();
    let config = introduction.config().map_err(CliError::failed)?;
    let client = quorate_resolver::http::builder()
        .timeout(CONTACT)
        .tls_backend_preconfigured(quorate_tls::rustls::ClientConfig::clone(&config))
        .build()
        .map_err(CliError::failed)?;
    let answer = client.get(paths::url(url, paths::HEALTH)).send().await;
    let cannot = |cause: &str| CliError::failed(format!("cannot log in to {url}: {cause}"));
    answer.map_err(|error| {
        cannot(&format!("{}. For a proxy with its own certificate, add --ca", chain(&error)))
    })?;
    let (Some(ca), Some(hash)) = (introduction.authority_pem(), introduction.fingerprint()) else {
        return Err(cannot("the server has presented no authority"));
    };
    confirm(&format!("The authority of the cluster at {url} has a key with the hash {hash}"), yes)?;
    Ok(ca)
}

/// Reads the token from stdin. A terminal does not show it.
fn ask_token() -> io::Result<String> {
    let stdin = io::stdin();
    if !stdin.is_terminal() {
        return lines::answer();
    }
    write!(io::stderr().lock(), "Token: ")?;
    let shown = tcgetattr(&stdin)?;
    let mut hidden = shown.clone();
    hidden.local_modes.remove(LocalModes::ECHO);
    tcsetattr(&stdin, OptionalActions::Flush, &hidden)?;
    let read = lines::answer();
    tcsetattr(&stdin, OptionalActions::Now, &shown)?;
    writeln!(io::stderr().lock())?;
    read
}

/// Checks that the cluster accepts the token. Returns the URLs of the servers, as far as the user
/// may see them.
async fn check(client: &Client, url: &str) -> Result<Vec<String>, Error> {
    let mut servers = vec![url.to_owned()];
    match client.cluster().await {
        Ok(status) => {
            let members = status.servers.iter().map(|member| &member.server);
            let serving = members.filter(|server| server.role != Some(Role::Witness));
            servers.extend(serving.filter_map(|server| server.url.clone()).filter(|server| server != url));
        }
        // The token is valid, but not for this request.
        Err(error) if error.code() == Some(code::FORBIDDEN) => {}
        Err(error) => return Err(error),
    }
    Ok(servers)
}
