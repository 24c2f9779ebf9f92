//! Reads settings from flags, from the environment (`QUORATE_*`) and from the `--config` file, in
//! this order of precedence. Only this module and `quorate dev` read the environment.
//!
//! A setting has the same name everywhere: `--peer-listen`, `QUORATE_PEER_LISTEN`, and in the file
//!
//! ```toml
//! servers = ["http://10.0.0.1:8001", "http://10.0.0.2:8001"]   # for every command
//! timeout = "3s"
//!
//! [server]                                                     # for `quorate server` and `quorate cluster init`
//! name = "S1"
//! data = "/var/lib/quorate"
//! peer-listen = "10.0.0.1:9001"
//! ```

mod implicit;
mod keys;
mod unknown;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fmt::Display;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_backup::Credentials;
pub use quorate_machine::number::bytes;
use quorate_machine::number::{self, Whole};
use quorate_machine::span;
pub use quorate_machine::span::parse as duration;
use quorate_ports::outlet::{self, LogFormat};
use quorate_ports::transcript::Transcript;

pub(crate) use self::implicit::SUPERVISOR_VARIABLE;
use self::keys::{KEYS, SECTIONS, of_section, other_section};
pub(crate) use self::unknown::warn_of_variables;
use crate::nearest::nearest;

/// The prefix of all environment variables of Quorate.
const PREFIX: &str = "QUORATE_";

/// An invalid or missing setting.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file cannot be read.
    #[error("cannot read the configuration file {}: {cause}", path.display())]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// The error of the system.
        cause: std::io::Error,
    },
    /// The file is not valid TOML.
    #[error("the configuration file {} is not valid TOML: {cause}", path.display())]
    NoToml {
        /// The file.
        path: PathBuf,
        /// The error of the parser, with the position in the file.
        cause: Box<toml::de::Error>,
    },
    /// The file contains a setting that no command reads.
    #[error("the configuration file {} has an unknown {what} `{key}`; {remedy}", path.display())]
    UnknownKey {
        /// The file.
        path: PathBuf,
        /// `setting` or `table`.
        what: &'static str,
        /// The unknown setting, with its table: `server.nam`.
        key: String,
        /// The setting that was probably meant, or a list of the valid ones.
        remedy: String,
    },
    /// A value is invalid.
    #[error("{origin}: {cause}")]
    Value {
        /// The flag, the environment variable, or the setting and its file.
        origin: String,
        /// The reason, and what is valid.
        cause: String,
    },
    /// A required setting is missing.
    #[error(
        "--{key} is missing: give the flag, set {PREFIX}{}, or put `{key}` into the --config file",
        variable(key)
    )]
    Missing {
        /// The setting.
        key: &'static str,
    },
}

/// The settings in the environment and in the file, for one command.
#[derive(Debug, Default)]
pub struct Config {
    environment: BTreeMap<String, OsString>,
    file: toml::Table,
    path: PathBuf,
    section: &'static str,
}

impl Config {
    /// Reads the environment, and the file, if `file` or `QUORATE_CONFIG` names one. `section` is
    /// the file's table for the command.
    pub fn load(file: Option<&Path>, section: &'static str) -> Result<Self, ConfigError> {
        Self::from_parts(variables(), file, section)
    }

    /// Like [`Self::load`], for a server, detector, manager or node. It first selects the format of the
    /// log, so that the warnings and errors about the other settings have that format.
    pub(crate) fn load_for_role(
        file: Option<&Path>,
        section: &'static str,
        format: Option<LogFormat>,
    ) -> Result<Self, ConfigError> {
        let mut config = Self { environment: variables(), section, ..Self::default() };
        let read = config.read(file);
        config.pick("log-format", format, str::parse)?.unwrap_or_default().select();
        warn_of_variables();
        read.and_then(|()| config.check_keys()).map(|()| config)
    }

    fn from_parts(
        environment: BTreeMap<String, OsString>,
        file: Option<&Path>,
        section: &'static str,
    ) -> Result<Self, ConfigError> {
        let mut config = Self { environment, section, ..Self::default() };
        config.forget_implicit_servers();
        config.read(file)?;
        config.check_keys()?;
        Ok(config)
    }

    /// Reads the file, if `file` or `QUORATE_CONFIG` names one.
    fn read(&mut self, file: Option<&Path>) -> Result<(), ConfigError> {
        debug_assert!(SECTIONS.contains(&self.section));
        let path = match (file, self.environment.get("QUORATE_CONFIG")) {
            (Some(file), _) => file.to_owned(),
            (None, Some(file)) => expand_home(file.into()).map_err(|cause| ConfigError::Value {
                origin: "environment variable QUORATE_CONFIG".to_owned(),
                cause,
            })?,
            (None, None) => return self.require_no_misspelling("config"),
        };
        let text = quorate_text::read(&path, quorate_text::FILE_LIMIT)
            .map_err(|cause| ConfigError::Unreadable { path: path.clone(), cause })?;
        self.file = text
            .parse()
            .map_err(|cause| ConfigError::NoToml { path: path.clone(), cause: Box::new(cause) })?;
        self.path = path;
        Ok(())
    }

    /// Rejects unknown and misplaced settings. Otherwise, a mistake would silently select the default.
    fn check_keys(&self) -> Result<(), ConfigError> {
        let unknown = |what: &'static str, table: Option<&str>, key: &str, known: &[&str]| {
            let remedy = match nearest(key, known.iter().copied()) {
                Some(meant) => format!("did you mean `{meant}`?"),
                None => format!("valid {what}s: {}", known.join(", ")),
            };
            let key = table.map_or_else(|| key.to_owned(), |table| format!("{table}.{key}"));
            Err(ConfigError::UnknownKey { path: self.path.clone(), what, key, remedy })
        };
        for (key, value) in &self.file {
            match value {
                toml::Value::Table(table) if SECTIONS.contains(&key.as_str()) => {
                    for (inner, value) in table {
                        if !KEYS.contains(&inner.as_str()) {
                            return unknown("setting", Some(key.as_str()), inner, &KEYS);
                        }
                        if let Some(known) = other_section(key, inner) {
                            return Err(ConfigError::UnknownKey {
                                path: self.path.clone(),
                                what: "setting",
                                key: format!("{key}.{inner}"),
                                remedy: format!(
                                    "move it to another table. [{key}] has: {}",
                                    known.join(", ")
                                ),
                            });
                        }
                        self.check_value(&format!("{key}.{inner}"), value)?;
                    }
                }
                _ if KEYS.contains(&key.as_str()) => self.check_value(key, value)?,
                toml::Value::Table(_) => return unknown("table", None, key, &SECTIONS),
                _ => return unknown("setting", None, key, &KEYS),
            }
        }
        Ok(())
    }

    fn check_value(&self, name: &str, value: &toml::Value) -> Result<(), ConfigError> {
        match as_text(value) {
            Some(_) => Ok(()),
            None => Err(ConfigError::Value {
                origin: format!("`{name}` in {}", self.path.display()),
                cause: format!(
                    "its type is {}; expected a string, an integer, true, false, or a list of strings",
                    value.type_str()
                ),
            }),
        }
    }

    /// Returns the value of a setting, or `None` if it is not set. The flag has precedence over the
    /// environment, and the environment over the file. `read` parses the text.
    pub fn pick<T>(
        &self,
        key: &'static str,
        flag: Option<T>,
        read: impl Fn(&str) -> Result<T, String>,
    ) -> Result<Option<T>, ConfigError> {
        debug_assert!(KEYS.contains(&key), "keys.rs must list {key}");
        if flag.is_some() {
            return Ok(flag);
        }
        match self.find(key)? {
            None => Ok(None),
            Some((origin, text)) => {
                read(&text).map(Some).map_err(|cause| ConfigError::Value { origin, cause })
            }
        }
    }

    /// Like [`Self::pick`], but reads only the flag and the command's own table in the file. In the
    /// environment and at the top of the file, the setting has another meaning, for other commands.
    pub fn pick_own<T>(
        &self,
        key: &'static str,
        flag: Option<T>,
        read: impl Fn(&str) -> Result<T, String>,
    ) -> Result<Option<T>, ConfigError> {
        debug_assert!(KEYS.contains(&key), "keys.rs must list {key}");
        match (flag, self.own_table().and_then(|table| table.get(key))) {
            (None, Some(value)) => {
                let (origin, text) = self.text_of(key, value)?;
                read(&text).map(Some).map_err(|cause| ConfigError::Value { origin, cause })
            }
            (flag, _) => Ok(flag),
        }
    }

    /// Returns the value of a required setting, as [`Self::pick`] does.
    pub fn require<T>(
        &self,
        key: &'static str,
        flag: Option<T>,
        read: impl Fn(&str) -> Result<T, String>,
    ) -> Result<T, ConfigError> {
        self.pick(key, flag, read)?.ok_or(ConfigError::Missing { key })
    }

    /// Returns whether to print a transcript on stdout.
    ///
    /// # Errors
    /// As [`Self::pick`].
    pub fn transcript(&self, flag: bool) -> Result<Transcript, ConfigError> {
        let on = self.pick("transcript", flag.then_some(true), truth)?;
        Ok(Transcript { on: on.unwrap_or_default() })
    }

    /// Returns a list. The environment separates its elements by commas; the file has an array.
    pub fn pick_list(&self, key: &'static str, flag: Vec<String>) -> Result<Vec<String>, ConfigError> {
        let flag = if flag.is_empty() { None } else { Some(flag) };
        Ok(self.pick(key, flag, |text| Ok(split_list(text)))?.unwrap_or_default())
    }

    /// Returns a variable of Quorate, unless it is absent or empty.
    pub(crate) fn environment(&self, name: &str) -> Option<&OsString> {
        self.environment.get(name)
    }

    fn find(&self, key: &str) -> Result<Option<(String, String)>, ConfigError> {
        let name = format!("{PREFIX}{}", variable(key));
        if let Some(value) = self.environment.get(&name) {
            let text = value.to_str().ok_or_else(|| ConfigError::Value {
                origin: format!("environment variable {name}"),
                cause: "not valid UTF-8".to_owned(),
            })?;
            return Ok(Some((format!("environment variable {name}"), text.to_owned())));
        }
        // A table and a setting can have the same name: `[gfd]` and `gfd = "…"`.
        let everywhere = self.file.get(key).filter(|value| !value.is_table());
        let value = self.own_table().and_then(|table| table.get(key)).or(everywhere);
        match value {
            Some(value) => self.text_of(key, value).map(Some),
            None => self.require_no_misspelling(key).map(|()| None),
        }
    }

    /// Returns the same settings as the command with the table `section` sees them.
    pub(crate) fn of_section(&self, section: &'static str) -> Self {
        let Self { environment, file, path, .. } = self;
        Self { environment: environment.clone(), file: file.clone(), path: path.clone(), section }
    }

    /// The command's table in the file.
    fn own_table(&self) -> Option<&toml::Table> {
        self.file.get(self.section).and_then(toml::Value::as_table)
    }

    /// Returns the value of a setting in the file as text, and where it is.
    fn text_of(&self, key: &str, value: &toml::Value) -> Result<(String, String), ConfigError> {
        let origin = format!("`{key}` in {}", self.path.display());
        let text = as_text(value).ok_or_else(|| ConfigError::Value {
            origin: origin.clone(),
            cause: "expected a string, an integer, true, false, or a list of strings".to_owned(),
        })?;
        Ok((origin, text))
    }
}

/// Returns the variables of Quorate that have a value, also those that are wrongly in lower case.
fn variables() -> BTreeMap<String, OsString> {
    std::env::vars_os()
        .filter_map(|(key, value)| Some((key.into_string().ok()?, value)))
        .filter(|(key, _)| key.to_ascii_uppercase().starts_with(PREFIX))
        // A file of variables that was saved on Windows leaves a CR on each value.
        .map(|(key, value)| (key, value.to_str().map(quorate_text::trim).map_or(value.clone(), Into::into)))
        .filter(|(_, value)| !value.is_empty())
        .collect()
}

/// Returns the variable by which a node passes this flag to its server. A node sets its own addresses.
pub(crate) fn variable_for_node(flag: &str) -> Option<String> {
    const SET_BY_NODE: [&str; 5] = ["advertise", "gfd", "listen", "peer-advertise", "peer-listen"];
    let key = flag.strip_prefix("--").filter(|key| !SET_BY_NODE.contains(key))?;
    let is_known = of_section("server").is_some_and(|keys| keys.contains(&key));
    is_known.then(|| format!("QUORATE_{}", variable(key)))
}

/// Returns the path of the console's history file, in the XDG state directory or in the home
/// directory.
pub fn history_file() -> Option<PathBuf> {
    directory("XDG_STATE_HOME")
        .filter(|path| path.is_dir())
        .map(|path| path.join("quorate_history"))
        .or_else(|| directory("HOME").map(|path| path.join(".quorate_history")))
}

/// Returns the directory for the state that clients keep between two runs.
pub fn state_dir() -> Option<PathBuf> {
    directory("XDG_STATE_HOME")
        .or_else(|| directory("HOME").map(|home| home.join(".local/state")))
        .map(|path| path.join("quorate"))
}

/// Returns the file in which `quorate login` saves the user's profile.
pub(crate) fn profile_file() -> Option<PathBuf> {
    directory("XDG_CONFIG_HOME")
        .or_else(|| directory("HOME").map(|home| home.join(".config")))
        .map(|path| path.join("quorate/profile.toml"))
}

/// Returns the variables `AWS_*`, with which this process reaches backups in S3.
pub(crate) fn backup_credentials() -> Credentials {
    let variables =
        std::env::vars_os().filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
    Credentials(variables.filter(|(name, _)| name.starts_with("AWS_")).collect())
}

/// Returns the directories in `PATH`.
pub(crate) fn program_dirs() -> Vec<PathBuf> {
    std::env::split_paths(&quorate_agent::process::search_path::of_user().unwrap_or_default()).collect()
}

/// Returns whether the terminal cannot move its cursor.
pub(crate) fn is_dumb_terminal() -> bool {
    std::env::var_os("TERM").is_some_and(|name| name == "dumb")
}

fn directory(variable: &str) -> Option<PathBuf> {
    std::env::var_os(variable).filter(|value| !value.is_empty()).map(PathBuf::from)
}

fn variable(key: &str) -> String {
    key.to_uppercase().replace('-', "_")
}

fn as_text(value: &toml::Value) -> Option<String> {
    match value {
        toml::Value::String(text) => Some(text.clone()),
        toml::Value::Integer(number) => Some(number.to_string()),
        toml::Value::Boolean(truth) => Some(truth.to_string()),
        toml::Value::Array(items) => items
            .iter()
            .map(|item| item.as_str().map(str::to_owned))
            .collect::<Option<Vec<_>>>()
            .map(|all| all.join(",")),
        _ => None,
    }
}

fn split_list(text: &str) -> Vec<String> {
    text.split(',').map(quorate_text::trim).filter(|item| !item.is_empty()).map(str::to_owned).collect()
}

/// Parses a value. The error includes the parser's own text.
pub fn parsed<T>(text: &str) -> Result<T, String>
where
    T: std::str::FromStr,
    T::Err: Display,
{
    text.parse().map_err(|error| format!("`{text}` is not valid: {error}"))
}

/// Parses a name that will enter the log, where a misplaced token must not end up.
pub(crate) fn name(text: &str) -> Result<String, String> {
    quorate_machine::secrets::refuse("the name", text).map(|()| text.to_owned())
}

/// Parses a path. A leading `~` stands for the home directory, as in a shell.
pub(crate) fn path(text: &str) -> Result<PathBuf, String> {
    expand_home(text.into())
}

/// Replaces a leading `~`, which a shell leaves alone in a file, in quotes and in `--data=~/q`.
pub(crate) fn expand_home(path: PathBuf) -> Result<PathBuf, String> {
    if !path.as_os_str().as_encoded_bytes().starts_with(b"~") {
        return Ok(path);
    }
    let shown = path.display();
    // Earlier versions took the `~` literally, so a server's data may be there.
    if path != Path::new("~") && path.exists() {
        outlet::note(format!(
            "quorate: warning: using ./{shown} below the working directory, because it exists. Move it, or \
             write ./{shown}\n"
        ));
        return Ok(Path::new(".").join(path));
    }
    match (path.strip_prefix("~"), directory("HOME")) {
        (Ok(rest), Some(home)) => Ok(home.join(rest)),
        (Ok(_), None) => {
            Err(format!("cannot expand `~` in {shown}, because HOME is not set; write the whole path"))
        }
        (Err(_), _) => Err(format!("only `~/` is expanded; write the whole path of {shown}, or ./{shown}")),
    }
}

/// Returns a parser for integers in `range`.
pub fn whole<T: Whole + Send + Sync + 'static>(
    range: RangeInclusive<T>,
) -> impl Fn(&str) -> Result<T, String> + Clone + Send + Sync {
    move |text| {
        let unsigned = text.strip_prefix('+').filter(|rest| rest.starts_with(|c: char| c.is_ascii_digit()));
        number::parse(unsigned.unwrap_or(text), &range)
    }
}

/// Parses `true` or `1`, and `false` or `0`.
///
/// # Errors
/// If the text is something else.
pub fn truth(text: &str) -> Result<bool, String> {
    match text {
        "true" | "1" => Ok(true),
        "false" | "0" => Ok(false),
        _ => Err(format!("`{text}` is neither true nor false")),
    }
}

/// Parses a time limit, which must be at least 1 us.
///
/// # Errors
/// As [`span::parse`], and if the time is shorter.
pub fn timeout(text: &str) -> Result<Duration, String> {
    span::parse_in(text, &(Duration::from_micros(1)..=span::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn environment(pairs: &[(&str, &str)]) -> BTreeMap<String, OsString> {
        pairs.iter().map(|(key, value)| (key.to_string(), OsString::from(value))).collect()
    }

    fn file(text: &str) -> tempfile::NamedTempFile {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), text).unwrap();
        file
    }

    #[test]
    fn a_flag_overrides_the_environment_which_overrides_the_file() {
        let file = file("timeout = '1s'\nname = 'top'\n[server]\nname = 'section'\n");
        let load = |pairs| Config::from_parts(environment(pairs), Some(file.path()), "server").unwrap();
        let text = |text: &str| Ok(text.to_owned());

        let config = load(&[("QUORATE_NAME", "environment")]);
        assert_eq!(config.pick("name", Some("flag".to_owned()), text).unwrap().as_deref(), Some("flag"));
        assert_eq!(config.pick("name", None, text).unwrap().as_deref(), Some("environment"));
        let config = load(&[]);
        assert_eq!(config.pick("name", None, text).unwrap().as_deref(), Some("section"));
        assert_eq!(config.pick("timeout", None, timeout).unwrap(), Some(Duration::from_secs(1)));
        assert_eq!(config.pick("data", None, text).unwrap(), None);
        let error = config.require("data", None, text).unwrap_err().to_string();
        assert!(error.contains("--data") && error.contains("QUORATE_DATA"), "{error}");
    }

    #[test]
    fn lists_come_from_flags_environment_and_file() {
        let file = file("servers = ['a:1', 'b:2']");
        let config = Config::from_parts(environment(&[]), Some(file.path()), "client").unwrap();
        assert_eq!(config.pick_list("servers", Vec::new()).unwrap(), ["a:1", "b:2"]);
        let config =
            Config::from_parts(environment(&[("QUORATE_SERVERS", "c:3, d:4,")]), None, "client").unwrap();
        assert_eq!(config.pick_list("servers", Vec::new()).unwrap(), ["c:3", "d:4"]);
        assert_eq!(config.pick_list("servers", vec!["e:5".to_owned()]).unwrap(), ["e:5"]);
    }

    #[test]
    fn a_table_is_not_a_setting_of_the_same_name() {
        let file = file("[gfd]\nlisten = '127.0.0.1:1'\n");
        let config = Config::from_parts(environment(&[]), Some(file.path()), "server").unwrap();
        assert_eq!(config.pick("gfd", None, |text: &str| Ok(text.to_owned())).unwrap(), None);
    }

    #[test]
    fn a_server_does_not_join_with_the_token_of_a_client() {
        let own = |text: &str| {
            let (file, client) = (file(text), environment(&[("QUORATE_TOKEN_FILE", "client")]));
            let config = Config::from_parts(client, Some(file.path()), "server").unwrap();
            config.pick_own("token-file", None, |text: &str| Ok(text.to_owned())).unwrap()
        };
        assert_eq!(own("token-file = 'client'"), None);
        assert_eq!(own("[server]\ntoken-file = 'server'").as_deref(), Some("server"));
    }

    #[test]
    fn an_error_names_the_invalid_setting() {
        let mistake = |text: &str| {
            let file = file(text);
            Config::from_parts(environment(&[]), Some(file.path()), "server").unwrap_err().to_string()
        };
        assert!(mistake("timout = '1s'").contains("`timout`; did you mean `timeout`?"));
        assert!(mistake("[sever]\nname = 'x'").contains("unknown table `sever`; did you mean `server`?"));
        assert!(mistake("[server]\nnam = 'x'").contains("`server.nam`"));
        assert!(mistake("timeout = ").contains("TOML"));
        assert!(mistake("timeout = '1s'\ntimeout = '2s'").contains("TOML"), "a key twice");
        assert!(mistake("[server]\nname = 'x'\n[server]\ndata = 'y'").contains("TOML"), "a table twice");
        for value in ["1.5", "{ a = 1 }", "[1, 2]", "[['a']]", "2026-01-01"] {
            assert!(mistake(&format!("timeout = {value}")).contains("`timeout`"), "{value}");
            assert!(mistake(&format!("[server]\nlisten = {value}")).contains("`server.listen`"), "{value}");
        }
        let config = Config::from_parts(environment(&[("QUORATE_TIMEOUT", "soon")]), None, "client").unwrap();
        let error = config.pick("timeout", None, timeout).unwrap_err().to_string();
        assert!(error.contains("QUORATE_TIMEOUT") && error.contains("`soon`"), "{error}");
    }

    #[test]
    fn parses_times_and_sizes() {
        assert_eq!(span::parse("250ms").unwrap(), Duration::from_millis(250));
        assert_eq!(span::parse("1.5 s").unwrap(), Duration::from_millis(1500));
        assert_eq!(span::parse("2m").unwrap(), Duration::from_secs(120));
        assert_eq!(span::parse("1d").unwrap(), Duration::from_hours(24));
        for bad in ["", "5", "s", "-1s", "1 fortnight", "1e400s"] {
            assert!(span::parse(bad).is_err(), "{bad}");
        }
        assert_eq!(bytes("256MiB").unwrap(), 256 << 20);
        assert_eq!(bytes("17").unwrap(), 17);
        for bad in ["", "1.5MiB", "-1", "99999999999GiB", "1 lot"] {
            assert!(bytes(bad).is_err(), "{bad}");
        }
    }
}
