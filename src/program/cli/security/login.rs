//! `quorate login`: saves how to reach a secured cluster, and the user's token.

use std::io::{self, IsTerminal as _, Write as _};
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use quorate_api::paths;
use quorate_api::problem::code;
use quorate_api::status::Role;
use quorate_api::tokens::{Hash, Token, TokenChange};
use quorate_client::{Client, Error};
use quorate_machine::access::Grant;
use quorate_ports::client::chain;
use quorate_resolver::Resolver;
use quorate_tls::{ClusterSecret, Introduction, Secret};
use reqwest::Url;
use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};

use crate::cli::connection::admin::{as_holder, over_tls, read_secret};
use crate::cli::connection::connect::{Access, AccessFlags, runtime};
use crate::cli::connection::profile::Profile;
use crate::cli::text::confirm::confirm;
use crate::cli::text::lines;
use crate::cli::text::output::{CliError, Exit, Output};
use crate::config::{self, Config};
use crate::node::addresses::machine_name;

const EXAMPLE: &str = "\
Examples:
  quorate login https://10.0.0.1:8001
  quorate login https://10.0.0.1:8001 --ca ca.pem --token-file ada.token
  quorate login --secret-file cluster.secret --servers https://db1:8001

Without --ca, the command shows the hash of the CA's key. Compare it with the output of
`quorate cluster ca show` on a server. Without --token-file, it prompts for the token.
With --secret-file, it creates an admin token, and saves that instead of the secret.

The other commands use the saved login, unless --ca is set or --servers lacks https://.
For a proxy with its own certificate, --ca names the proxy's CA.";
/// Maximum time for the first contact.
const CONTACT: Duration = Duration::from_secs(5);
/// Maximum time to create a token with the secret. The cluster may have just been started.
const FOUNDING: Duration = Duration::from_secs(30);
/// The names of the tokens that this command creates begin with it.
const TOKEN_PREFIX: &str = "login-";

#[derive(Debug, Args)]
#[command(after_help = EXAMPLE)]
pub(crate) struct LoginArgs {
    /// URL of a server of the cluster
    #[arg(required_unless_present_any = ["servers", "secret_file"], conflicts_with = "servers")]
    url: Option<String>,
    /// URLs of servers, instead of URL; one that answers is enough
    #[arg(long, value_name = "URL,…", value_delimiter = ',')]
    servers: Vec<String>,
    /// File with the cluster secret, to use instead of --ca and a token
    #[arg(long, value_name = "FILE", conflicts_with_all = ["ca", "token_file"])]
    secret_file: Option<PathBuf>,
    #[command(flatten)]
    access: AccessFlags,
    /// Trust the CA that the server presents. An attacker on the network could substitute their own
    #[arg(long)]
    yes: bool,
}

pub(crate) fn run(arguments: LoginArgs, config: &Config) -> Result<Exit, CliError> {
    let servers =
        config.pick_list("servers", arguments.url.into_iter().chain(arguments.servers).collect())?;
    let urls = servers.iter().map(|server| over_tls(server)).collect::<Result<Vec<_>, _>>()?;
    let url =
        urls.first().ok_or_else(|| CliError::usage("--servers is missing: give the URL of a server"))?;
    Resolver::system().wait_for_any(&Vec::from_iter(urls.iter().filter_map(Url::domain)));
    let text = |url: &Url| url.as_str().trim_end_matches('/').to_owned();
    let (url, urls) = (text(url), Vec::from_iter(urls.iter().map(text)));
    let Access { ca, token, .. } = arguments.access.resolve(config)?;
    // A node's environment may name the secret, although the user logs in with a token.
    let secret_file = match token {
        Some(_) => arguments.secret_file,
        None => config.pick("secret-file", arguments.secret_file, config::path)?,
    };
    let runtime = runtime()?;
    let (ca, token) = match secret_file.as_deref().map(read_secret).transpose()? {
        Some(secret) => (secret.authority_pem(), runtime.block_on(create_token(&secret, &urls))?),
        None => {
            let ca = ca.map_or_else(|| runtime.block_on(introduce(&url, arguments.yes)), Ok)?;
            let token = token.map_or_else(ask_token, Ok);
            (ca, token.map_err(|error| CliError::failed(format!("cannot read the token: {error}")))?)
        }
    };
    let client = Client::builder().servers(&urls).ca_pem(&ca).token(&token).build()?;
    let servers = runtime.block_on(check(&client, &urls))?;
    let path = Profile { servers, token, ca }.save();
    let path = path.map_err(|error| CliError::failed(format!("cannot save the login: {error}")))?;
    Output::note(&format!(
        "logged in to the cluster at {url}. To log out, delete {}",
        quorate_text::shell::path(path)
    ));
    Ok(Exit::Done)
}

/// Creates an administrator's token, which can be revoked without replacing the secret.
async fn create_token(secret: &ClusterSecret, urls: &[String]) -> Result<String, CliError> {
    let name = format!("{TOKEN_PREFIX}{:.40}-{:06x}", machine_name(), rand::random::<u32>() >> 8);
    let client = Client::builder().servers(urls).tls_config(as_holder(secret)?).timeout(FOUNDING).build()?;
    let token = Secret::new().map_err(CliError::failed)?;
    let (hash, allow) = (Hash(token.hash()), vec![Grant::everything().to_string()]);
    let create = TokenChange::Create { name: name.clone(), hash, allow, ttl_ms: None };
    match client.change_token(&create).await {
        Ok(_) => {}
        // Each login leaves a token, so logins themselves can fill the table.
        Err(error) if error.is_refusal("too_many_tokens") => {
            return Err(CliError::failed(format!(
                "cannot log in: {error}. `quorate token list` and `quorate token revoke NAME` need no login if \
                 you give them --secret-file and --servers"
            )));
        }
        Err(error) => return Err(error.into()),
    }
    Output::note(&format!("created the administrator's token {name}; `quorate token revoke` ends it"));
    Ok(token.to_token().to_string())
}

/// Whether the token has the name and the permissions that [`create_token`] gives.
pub(crate) fn is_from_secret(token: &Token) -> bool {
    let number = token.name.strip_prefix(TOKEN_PREFIX).and_then(|rest| Some(rest.rsplit_once('-')?.1));
    number.is_some_and(|number| number.len() == 6 && number.bytes().all(|digit| digit.is_ascii_hexdigit()))
        && token.allow == [Grant::everything().to_string()]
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
async fn check(client: &Client, urls: &[String]) -> Result<Vec<String>, Error> {
    let mut servers = urls.to_vec();
    match client.cluster().await {
        Ok(status) => {
            let members = status.servers.iter().map(|member| &member.server);
            let serving = members.filter(|server| server.role != Some(Role::Witness));
            servers.extend(
                serving.filter_map(|server| server.url.clone()).filter(|server| !urls.contains(server)),
            );
        }
        // The token is valid, but not for this request.
        Err(error) if error.code() == Some(code::FORBIDDEN) => {}
        Err(error) => return Err(error),
    }
    Ok(servers)
}
