//! The replicated settings of the cluster, which can be changed at run time.
//!
//! The rows contain the values as text. Their names and values are checked when a change is
//! applied, so all replicas of the same build agree.

use std::collections::BTreeMap;
use std::ops::{Bound, ControlFlow, RangeInclusive};
use std::time::Duration;

use quorate_service::tables::{Table, Tables, View};
use quorate_service::{Readable, Refusal};
use serde::{Deserialize, Serialize};

use super::checkpoints::Interval;
use crate::backups::{NEVER, Retention, Schedule};
use crate::versions::{FIRST_RELEASE, VERSION_3, VERSION_4, VERSION_5, VERSION_7, Versions};
use crate::{number, secrets, span};

const VALUES: Table<String, String> = Table::new("settings");
/// The revision of the last change.
const CHANGED: Table<(), u64> = Table::new("settings_changed");

/// The accepted target sizes: the number of data servers that vote.
const TARGET_SIZES: RangeInclusive<usize> = 1..=9;
const STABILIZATIONS: RangeInclusive<Duration> = Duration::from_millis(100)..=Duration::from_secs(3_600);
const EVENT_RETENTIONS: RangeInclusive<Duration> = Duration::ZERO..=Duration::from_hours(24);
const IDEMPOTENCY_TTLS: RangeInclusive<Duration> = Duration::from_secs(60)..=Duration::from_hours(30 * 24);
const EVENT_SIZES: RangeInclusive<u64> = 16 << 20..=1 << 30;
/// Maximum number of names in `redis-master-names`, and maximum length of each in bytes.
const MASTER_NAMES: (usize, usize) = (32, 128);

/// A setting that this build knows.
struct Known {
    name: &'static str,
    /// The cluster version that introduced it.
    since: u32,
    /// If this is empty, the setting is absent until it is set.
    default: &'static str,
    /// Checks a value. The error describes valid values.
    check: fn(&str) -> Result<(), String>,
}

const KNOWN: [Known; 21] = [
    Known {
        name: BACKUP_CONFLICT,
        since: VERSION_5,
        default: "",
        check: |value| backup_conflicts(value).map(drop),
    },
    Known {
        name: BACKUP_CONTINUOUS,
        since: VERSION_4,
        default: "",
        check: |value| one_of(value, &[ON, OFF]),
    },
    Known {
        name: BACKUP_KEEP,
        since: VERSION_5,
        default: "",
        check: |value| value.parse::<Retention>().map(drop),
    },
    Known {
        name: BACKUP_SCHEDULE,
        since: FIRST_RELEASE,
        default: "",
        check: |value| schedule(value).map(drop),
    },
    Known {
        name: CALL_FORMER_PEERS,
        since: VERSION_5,
        default: "",
        check: |value| one_of(value, &[ON, OFF]),
    },
    Known {
        name: CHECKPOINT_INTERVAL,
        since: 1,
        default: "60s",
        check: |value| Interval::parse(value).map(drop),
    },
    Known { name: CLUSTER_NAME, since: VERSION_5, default: "", check: cluster_name },
    Known {
        name: EVENT_RETENTION,
        since: VERSION_4,
        default: "20s",
        check: |value| span::parse_in(value, &EVENT_RETENTIONS).map(drop),
    },
    Known {
        name: FENCE_ORIGINAL,
        since: VERSION_7,
        default: "",
        check: |value| one_of(value, &[ON, OFF, "done"]),
    },
    Known {
        name: IDEMPOTENCY_TTL,
        since: VERSION_5,
        default: "",
        check: |value| span::parse_in(value, &IDEMPOTENCY_TTLS).map(drop),
    },
    Known { name: LIMIT_BY_MEMORY, since: VERSION_5, default: "", check: |value| one_of(value, &[ON, OFF]) },
    Known {
        name: MAX_EVENTS_SIZE,
        since: VERSION_4,
        default: "32MiB",
        check: |value| events_size(value).map(drop),
    },
    Known { name: MAX_STATE_SIZE, since: VERSION_3, default: "", check: |value| state_size(value).map(drop) },
    Known { name: MODE, since: 1, default: "active", check: |value| one_of(value, &["active", PASSIVE]) },
    Known { name: PRINCIPAL_SHARE, since: VERSION_3, default: "", check: |value| share(value).map(drop) },
    Known {
        name: REDIS_MASTER_NAMES,
        since: VERSION_3,
        default: "",
        check: |value| master_names(value).map(drop),
    },
    Known {
        name: REMOVE_AFTER,
        since: VERSION_4,
        default: "24h",
        check: |value| remove_after(value).map(drop),
    },
    Known { name: REPLACES, since: VERSION_5, default: "", check: cluster_id },
    Known { name: RESTART, since: 1, default: ALWAYS, check: |value| one_of(value, &[ALWAYS, "never"]) },
    Known { name: STABILIZATION, since: 1, default: "5s", check: |value| stabilization(value).map(drop) },
    Known { name: TARGET_SIZE, since: 1, default: "3", check: |value| target_size(value).map(drop) },
];

/// The name of the setting for [`Settings::backup_conflicts`].
pub const BACKUP_CONFLICT: &str = "backup-conflict";
/// The name of the setting that is `on` if the primary archives the log beside the scheduled backups.
pub const BACKUP_CONTINUOUS: &str = "backup-continuous";
/// The name of the setting with the [`Retention`] of the last schedule that was turned off.
pub const BACKUP_KEEP: &str = "backup-keep";
/// The name of the setting whose value is a [`Schedule`], or `never`.
pub const BACKUP_SCHEDULE: &str = "backup-schedule";
/// The name of the setting by which people tell this cluster from others.
pub const CLUSTER_NAME: &str = "cluster-name";
/// The name of the setting that says whether a successor must yet stop its original: `on`, `off` or `done`.
pub const FENCE_ORIGINAL: &str = "fence-original";
/// The name of the setting with which a person confirmed a loss, up to release 0.6.0.
pub const REPLACES: &str = "replaces";
/// It has no effect, but old logs set it.
const CALL_FORMER_PEERS: &str = "call-former-peers";
const CHECKPOINT_INTERVAL: &str = "checkpoint-interval";
const EVENT_RETENTION: &str = "event-retention";
const IDEMPOTENCY_TTL: &str = "idempotency-ttl";
/// The name of the setting that says whether the cluster refuses growth before its memory is full.
pub const LIMIT_BY_MEMORY: &str = "limit-by-memory";
const MAX_EVENTS_SIZE: &str = "max-events-size";
const MAX_STATE_SIZE: &str = "max-state-size";
const MODE: &str = "mode";
const OFF: &str = "off";
const ON: &str = "on";
const PASSIVE: &str = "passive";
const PRINCIPAL_SHARE: &str = "principal-share";
const REDIS_MASTER_NAMES: &str = "redis-master-names";
const REMOVE_AFTER: &str = "remove-after";
const RESTART: &str = "restart";
const STABILIZATION: &str = "stabilization";
const TARGET_SIZE: &str = "target-size";
const ALWAYS: &str = "always";

fn one_of(value: &str, words: &[&str]) -> Result<(), String> {
    if words.contains(&value) { Ok(()) } else { Err(format!("it must be {}", words.join(" or "))) }
}

fn cluster_name(value: &str) -> Result<(), String> {
    let is_valid = (1..=64).contains(&value.len())
        && value.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
    is_valid.then_some(()).ok_or_else(|| "it must be 1 to 64 letters, digits, '-', '_' or '.'".to_owned())
}

fn backup_conflicts(value: &str) -> Result<Vec<(u64, u64)>, String> {
    if value == "none" {
        return Ok(Vec::new());
    }
    let objects = value.split(',').map(|object| {
        let (revision, time) = object.split_once('@')?;
        revision.parse::<u64>().ok().zip(time.parse::<u64>().ok())
    });
    objects.collect::<Option<_>>().ok_or_else(|| "it must be none, or a list of REVISION@TIME".to_owned())
}

fn cluster_id(value: &str) -> Result<(), String> {
    let is_valid = value.len() == 32 && value.chars().all(|c| c.is_ascii_hexdigit());
    is_valid
        .then_some(())
        .ok_or_else(|| "it must be the 32 digits of a cluster id, as `quorate doctor` prints them".to_owned())
}

fn schedule(value: &str) -> Result<Option<Schedule>, String> {
    (value != NEVER).then(|| value.parse()).transpose()
}

fn target_size(value: &str) -> Result<usize, String> {
    let size = number::parse(value, &TARGET_SIZES).ok();
    let (least, most) = TARGET_SIZES.into_inner();
    size.ok_or_else(|| format!("it must be a number of data servers from {least} to {most}"))
}

fn stabilization(value: &str) -> Result<Duration, String> {
    let span = span::parse(value).ok().filter(|span| STABILIZATIONS.contains(span));
    span.ok_or_else(|| "it must be a span of time from 100ms to 1h, such as 10s".to_owned())
}

fn remove_after(value: &str) -> Result<Option<Duration>, String> {
    let span = (value != "never").then(|| span::parse(value)).transpose();
    span.map_err(|_| "it must be never, or a span of time, such as 30m or 24h".to_owned())
}

fn events_size(value: &str) -> Result<u64, String> {
    let size = number::bytes(value).ok().filter(|size| EVENT_SIZES.contains(size));
    size.ok_or_else(|| "it must be a size from 16MiB to 1GiB".to_owned())
}

fn state_size(value: &str) -> Result<Option<u64>, String> {
    if value == OFF {
        return Ok(None);
    }
    let size = number::bytes(value).ok().filter(|size| *size > 0).map(Some);
    size.ok_or_else(|| "it must be off, or a number of bytes above 0, such as 512MiB or 2GB".to_owned())
}

fn share(value: &str) -> Result<Share, String> {
    if value == OFF {
        return Ok(Share::default());
    }
    let percent = number::parse(value.strip_suffix('%').unwrap_or(value), &(1..=100));
    let share = percent.map(|percent| Share { percent });
    share.map_err(|_| "it must be off, or a percentage from 1% to 100%".to_owned())
}

fn master_names(value: &str) -> Result<Vec<String>, String> {
    let names: Vec<String> = value.split(',').map(str::to_owned).collect();
    let (most, length) = MASTER_NAMES;
    if names.len() <= most && names.iter().all(|name| Settings::is_redis_master_name(name)) {
        return Ok(names);
    }
    Err(format!(
        "it must be 1 to {most} names with commas between them, such as cache,locks. A name has 1 to {length} \
         ASCII characters, and no spaces"
    ))
}

/// The part of each shared limit that one principal may use: of the sessions, watches, connections
/// and cursors. It does not apply to administrators. The default is the whole limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Share {
    percent: usize,
}

impl Default for Share {
    fn default() -> Self {
        Self { percent: 100 }
    }
}

impl Share {
    /// How much of `limit` one principal may hold, rounded up.
    pub fn of(self, limit: usize) -> usize {
        limit / 100 * self.percent + (limit % 100 * self.percent).div_ceil(100)
    }
}

/// All settings, including those with their default.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    /// The revision of the last change; 0 if no setting was ever changed.
    pub revision: u64,
    /// The values by name.
    pub values: BTreeMap<String, String>,
}

impl Settings {
    pub(super) fn read(tables: &View<'_>) -> Self {
        let values = KNOWN
            .iter()
            .filter(|known| !known.default.is_empty())
            .map(|known| (known.name.to_owned(), known.default.to_owned()));
        let mut values: BTreeMap<String, String> = values.collect();
        tables.range(&VALUES, (Bound::Unbounded, Bound::Unbounded), |name, value| {
            values.insert(name, value);
            ControlFlow::Continue(())
        });
        Self { revision: tables.get(&CHANGED, &()).unwrap_or(0), values }
    }

    /// Checks the name and the value of a new setting, and that numbers are canonical. Logged
    /// changes are not checked for that, because logs of earlier builds contain values such as
    /// `03`.
    ///
    /// # Errors
    /// A message, if there is no such setting or the value is invalid.
    pub fn check(name: &str, value: &str) -> Result<(), String> {
        secrets::refuse("a setting", &format!("{name} {value}"))?;
        known(name, value)?;
        if [BACKUP_CONFLICT, BACKUP_KEEP, BACKUP_SCHEDULE, CLUSTER_NAME, REDIS_MASTER_NAMES, REPLACES]
            .contains(&name)
            || is_canonical(value)
        {
            return Ok(());
        }
        Err(format!(
            "{name} cannot be {value:?}: write the number without spaces or superfluous zeros, such as 3 or \
             1.5s"
        ))
    }

    /// Checks that the cluster version has this setting. An older build refuses it as unknown.
    ///
    /// # Errors
    /// A message that says how to upgrade.
    pub fn check_version(name: &str, version: u32) -> Result<(), String> {
        match KNOWN.iter().find(|known| known.name == name && known.since > version) {
            Some(Known { since, .. }) => Err(format!(
                "{name} needs cluster version {since}: upgrade all servers, and then run `quorate cluster upgrade \
                 finalize`"
            )),
            None => Ok(()),
        }
    }

    /// The names of all settings, in order.
    pub fn names() -> impl Iterator<Item = &'static str> {
        KNOWN.iter().map(|known| known.name).filter(|name| *name != CALL_FORMER_PEERS)
    }

    /// The name of the cluster, if it has one.
    pub fn cluster_name(&self) -> Option<&str> {
        self.values.get(CLUSTER_NAME).map(String::as_str)
    }

    /// Whether the cluster is in passive mode, in which only the primary serves clients.
    pub fn passive(&self) -> bool {
        self.parsed(MODE, |value| Ok(value == PASSIVE))
    }

    /// The number of data servers that should vote.
    pub fn target_size(&self) -> usize {
        self.parsed(TARGET_SIZE, target_size)
    }

    /// How long a server must be dead, or stable, before the manager changes the membership because
    /// of it.
    pub fn stabilization(&self) -> Duration {
        self.parsed(STABILIZATION, stabilization)
    }

    /// How long a dead voter keeps its vote if no server can replace it. `None`: for ever.
    pub fn remove_after(&self) -> Option<Duration> {
        self.parsed(REMOVE_AFTER, remove_after)
    }

    /// How often checkpoints are set.
    pub fn checkpoint_interval(&self) -> Interval {
        self.parsed(CHECKPOINT_INTERVAL, Interval::parse)
    }

    /// When and where the cluster writes backups, if it does.
    pub fn backup_schedule(&self) -> Option<Schedule> {
        self.parsed(BACKUP_SCHEDULE, schedule)
    }

    /// The revisions and times of backups or archive parts that another cluster has written under this one's id.
    pub fn backup_conflicts(&self) -> Vec<(u64, u64)> {
        self.parsed(BACKUP_CONFLICT, backup_conflicts)
    }

    /// How long events are kept at least, unless they exceed [`Self::max_events_size`].
    pub(super) fn event_retention(&self) -> Duration {
        self.parsed(EVENT_RETENTION, |value| span::parse_in(value, &EVENT_RETENTIONS))
    }

    /// How long idempotency keys last.
    pub(super) fn idempotency_ttl(&self) -> Duration {
        let ttl =
            self.values.get(IDEMPOTENCY_TTL).and_then(|value| span::parse_in(value, &IDEMPOTENCY_TTLS).ok());
        ttl.unwrap_or(Duration::from_hours(24))
    }

    /// Maximum size of the events that are kept, in bytes.
    pub(super) fn max_events_size(&self) -> u64 {
        self.parsed(MAX_EVENTS_SIZE, events_size)
    }

    /// The size of the services' rows, in bytes, from which on the cluster refuses commands that
    /// add data. `None` if there is no limit.
    pub fn max_state_size(&self) -> Option<u64> {
        self.parsed(MAX_STATE_SIZE, state_size)
    }

    /// Whether the cluster refuses growth before the memory of its voters ends.
    pub(super) fn limit_by_memory(&self) -> bool {
        self.values.get(LIMIT_BY_MEMORY).is_none_or(|value| value != OFF)
    }

    /// The part of each shared limit that one principal may use.
    pub fn principal_share(&self) -> Share {
        self.parsed(PRINCIPAL_SHARE, share)
    }

    /// The names under which the Redis port lists its master, besides the built-in ones.
    pub fn redis_master_names(&self) -> Vec<String> {
        self.parsed(REDIS_MASTER_NAMES, master_names)
    }

    /// Whether [`Self::redis_master_names`] can contain this name.
    pub fn is_redis_master_name(name: &str) -> bool {
        (1..=MASTER_NAMES.1).contains(&name.len()) && name.bytes().all(|byte| byte.is_ascii_graphic())
    }

    /// Whether dead servers are restarted automatically.
    pub fn relaunch(&self) -> bool {
        self.parsed(RESTART, |value| Ok(value == ALWAYS))
    }

    /// Parses the value of a setting. Falls back to the default if this build cannot parse it.
    fn parsed<T: Default>(&self, name: &str, parse: impl Fn(&str) -> Result<T, String>) -> T {
        let set = self.values.get(name).and_then(|value| parse(value).ok());
        let default = || KNOWN.iter().find(|known| known.name == name).map(|known| parse(known.default));
        set.or_else(|| default()?.ok()).unwrap_or_default()
    }
}

/// Whether the number in a value is written in its shortest form. True if the value has no number.
fn is_canonical(value: &str) -> bool {
    let number = value.trim_end_matches(|c: char| c.is_ascii_alphabetic() || c == '%');
    let whole = number.parse().map(|number: u64| number.to_string());
    let fraction = number.parse().map(|number: f64| number.to_string());
    number.is_empty() || whole.as_deref() == Ok(number) || fraction.as_deref() == Ok(number)
}

/// Finds the setting, and checks the value.
fn known(name: &str, value: &str) -> Result<&'static Known, String> {
    let Some(known) = KNOWN.iter().find(|known| known.name == name) else {
        let names: Vec<&str> = Settings::names().collect();
        return Err(format!("no setting is called {name:?}; there are: {}", names.join(", ")));
    };
    (known.check)(value).map_err(|expected| format!("{name} cannot be {value:?}: {expected}"))?;
    Ok(known)
}

/// The destination of the archive, if the cluster keeps one.
pub(super) fn archive_destination(tables: &impl Readable) -> Option<String> {
    get(tables, BACKUP_CONTINUOUS).filter(|value| value == ON)?;
    backup_destination(tables)
}

pub(super) fn backup_destination(tables: &impl Readable) -> Option<String> {
    Some(get(tables, BACKUP_SCHEDULE)?.parse::<Schedule>().ok()?.to)
}

/// The value of a setting, unless it has its default.
pub(super) fn get(tables: &impl Readable, name: &str) -> Option<String> {
    tables.get(&VALUES, &name.to_owned())
}

/// Returns a setting to its default.
pub(super) fn reset(tables: &mut Tables<'_>, name: &str) {
    tables.remove(&VALUES, &name.to_owned());
}

/// Changes a setting at `revision`.
pub(super) fn set(
    tables: &mut Tables<'_>,
    name: String,
    value: String,
    revision: u64,
) -> Result<(), Refusal> {
    let refused = |detail: String| Refusal::new("bad_setting", detail).with_status(400);
    let known = known(&name, &value).map_err(refused)?;
    Settings::check_version(&name, Versions::read(tables).cluster).map_err(refused)?;
    if tables.get(&VALUES, &name).as_deref().unwrap_or(known.default) != value {
        tables.put(&VALUES, &name, &value);
        tables.put(&CHANGED, &(), &revision);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_defaults_are_valid() {
        for known in KNOWN.iter().filter(|known| !known.default.is_empty()) {
            assert_eq!((known.check)(known.default), Ok(()), "{}", known.name);
        }
        let settings = Settings::default();
        assert_eq!((settings.target_size(), settings.relaunch()), (3, true));
        assert_eq!(settings.stabilization(), Duration::from_secs(5));
        assert_eq!(settings.remove_after(), Some(Duration::from_hours(24)), "older servers do not list it");
    }

    #[test]
    fn limits_are_off_until_they_are_set() {
        let with = |name: &str, value: &str| {
            Settings::check(name, value)?;
            Ok::<_, String>(Settings { revision: 1, values: [(name.to_owned(), value.to_owned())].into() })
        };
        let unset = Settings::default();
        assert_eq!((unset.max_state_size(), unset.principal_share().of(usize::MAX)), (None, usize::MAX));
        for (value, size) in [("off", None), ("4096", Some(4_096)), ("2GiB", Some(2 << 30))] {
            assert_eq!(with(MAX_STATE_SIZE, value).unwrap().max_state_size(), size);
        }
        for (value, part) in [("off", 250), ("1%", 3), ("50%", 125), ("100", 250)] {
            assert_eq!(with(PRINCIPAL_SHARE, value).unwrap().principal_share().of(250), part);
        }
        for bad in ["", "0", "-1", "1.5GiB", "2gib", "2 GiB", "99999999999GiB"] {
            assert!(with(MAX_STATE_SIZE, bad).is_err(), "{bad}");
        }
        for bad in ["", "0%", "101%", "05%", "5%%", "half"] {
            assert!(with(PRINCIPAL_SHARE, bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn the_names_of_the_master_are_a_list_of_words() {
        let value = "cache-01,locks";
        assert_eq!(Settings::check(REDIS_MASTER_NAMES, value), Ok(()));
        let settings =
            Settings { revision: 1, values: [(REDIS_MASTER_NAMES.to_owned(), value.to_owned())].into() };
        assert_eq!(settings.redis_master_names(), ["cache-01", "locks"]);
        assert!(Settings::default().redis_master_names().is_empty());
        for bad in ["", "a,", "a, b", "ä", &"x".repeat(129), &["x"; 33].join(",")] {
            assert!(Settings::check(REDIS_MASTER_NAMES, bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_new_value_must_be_canonical() {
        for (name, value) in [
            (TARGET_SIZE, "3"),
            (STABILIZATION, "1.5s"),
            (STABILIZATION, "0.5s"),
            (STABILIZATION, "10m"),
            (CHECKPOINT_INTERVAL, "never"),
            (CHECKPOINT_INTERVAL, "18446744073709551615"),
            (MODE, PASSIVE),
            (REMOVE_AFTER, "never"),
            (REMOVE_AFTER, "7d"),
        ] {
            assert_eq!(Settings::check(name, value), Ok(()), "{name} {value}");
        }
        for (name, value) in [
            (TARGET_SIZE, "03"),
            (STABILIZATION, "05s"),
            (STABILIZATION, "1.50s"),
            (STABILIZATION, ".5s"),
            (STABILIZATION, "5 s"),
            (STABILIZATION, " 5s"),
            (STABILIZATION, "5s "),
            (CHECKPOINT_INTERVAL, "0100"),
        ] {
            assert!(known(name, value).is_ok(), "a logged value was rejected: {name} {value}");
            assert!(Settings::check(name, value).unwrap_err().contains("superfluous"), "{name} {value}");
        }
    }

    #[test]
    fn an_unknown_value_from_another_build_means_the_default() {
        let values = [(TARGET_SIZE, "many"), (STABILIZATION, "1.5s"), (RESTART, "never"), ("colour", "blue")];
        let values = values.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        let settings = Settings { revision: 7, values };
        assert_eq!((settings.target_size(), settings.relaunch()), (3, false));
        assert_eq!(settings.stabilization(), Duration::from_millis(1_500));
    }
}
