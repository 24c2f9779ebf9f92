//! Permissions: what the holder of a token may do.

use std::fmt;
use std::str::FromStr;

pub use quorate_service::Level;
use quorate_service::{Millis, Names};
use serde::{Deserialize, Serialize};

use crate::delta::is_service_name;

/// The name that stands for the cluster itself in permissions: its status, log, members, settings
/// and tokens. No service can have this name.
pub const CLUSTER: &str = "cluster";

/// One permission. As text: `counter:hits/*=write`, `counter=write` or `*=read`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    /// The service, or [`CLUSTER`]; `None` for all services and the cluster.
    pub service: Option<String>,
    /// The permission is for names that begin with this text. If it is empty, it is for all names.
    pub prefix: String,
    /// How much is allowed.
    pub level: Level,
}

impl Grant {
    /// The permission for everything, which the first administrator has.
    pub fn everything() -> Self {
        Self { service: None, prefix: String::new(), level: Level::Admin }
    }

    /// Whether this permission allows all that `other` does.
    pub fn includes(&self, other: &Self) -> bool {
        self.level >= other.level
            && (self.service.is_none() || self.service == other.service)
            && other.prefix.starts_with(&self.prefix)
    }

    fn covers(&self, service: &str, level: Level) -> bool {
        self.level >= level && self.service.as_deref().is_none_or(|own| own == service)
    }
}

impl fmt::Display for Grant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.service.as_deref().unwrap_or("*"))?;
        if !self.prefix.is_empty() {
            write!(f, ":{}*", self.prefix)?;
        }
        write!(f, "={}", self.level)
    }
}

impl FromStr for Grant {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let wrong = |why: &str| {
            format!(
                "{text:?} is not a permission: {why}. Write SERVICE=LEVEL or SERVICE:PREFIX*=LEVEL, such as \
                 counter:hits/*=write; the service * stands for everything"
            )
        };
        let (what, level) = text.rsplit_once('=').ok_or_else(|| wrong("it has no level"))?;
        let level =
            [Level::Read, Level::Write, Level::Admin].into_iter().find(|known| known.to_string() == level);
        let level = level.ok_or_else(|| wrong("its level must be read, write or admin"))?;
        let (service, names) = what.split_once(':').unwrap_or((what, "*"));
        let prefix = names.strip_suffix('*').ok_or_else(|| wrong("its names must end with *"))?;
        let service = match service {
            "*" => None,
            name if is_service_name(name) => Some(name.to_owned()),
            _ => return Err(wrong("a service's name has lower-case letters only")),
        };
        Ok(Self { service, prefix: prefix.to_owned(), level })
    }
}

/// The owner of a token. Requests with the token act for this principal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Principal {
    /// The revision at which the token was created. A later token with the same name has another
    /// id.
    pub id: u64,
    /// The name of the token.
    pub name: String,
    /// What the principal may do.
    pub allow: Vec<Grant>,
    /// When the token was created, in logged milliseconds since the Unix epoch.
    pub created: Millis,
    /// When the token expires; `None` if it does not.
    pub expires: Option<Millis>,
}

impl Principal {
    /// Whether the principal can change the cluster, and create and revoke tokens. Shared limits
    /// keep a reserve for such principals.
    pub fn is_admin(&self) -> bool {
        self.check(CLUSTER, Names::All, Level::Admin).is_ok()
    }

    /// Checks a permission for names of a service.
    ///
    /// # Errors
    /// The missing permission.
    pub fn check(&self, service: &str, names: Names<'_>, level: Level) -> Result<(), Grant> {
        let grants = || self.allow.iter().filter(move |grant| grant.covers(service, level));
        let begins = |prefix: &str| grants().any(|grant| prefix.starts_with(&grant.prefix));
        let missing = match names {
            Names::All if begins("") => return Ok(()),
            Names::Any if grants().next().is_some() => return Ok(()),
            Names::All | Names::Any => "",
            Names::Prefix(prefix) if begins(prefix) => return Ok(()),
            Names::Prefix(prefix) => prefix,
            Names::Each(names) => match names.iter().find(|name| !begins(name)) {
                None => return Ok(()),
                Some(name) => name.as_str(),
            },
        };
        Err(Grant { service: Some(service.to_owned()), prefix: missing.to_owned(), level })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ada(allow: &[&str]) -> Principal {
        let allow = allow.iter().map(|grant| grant.parse().unwrap()).collect();
        Principal { id: 1, name: "ada".to_owned(), allow, created: 0, expires: None }
    }

    #[test]
    fn a_permission_has_one_text() {
        for text in ["counter:hits/*=write", "counter=read", "*=admin", "*:a=b:*=read", "cluster=admin"] {
            assert_eq!(text.parse::<Grant>().unwrap().to_string(), text);
        }
        assert_eq!("counter:*=read".parse::<Grant>().unwrap().to_string(), "counter=read");
        assert_eq!("*=admin".parse(), Ok(Grant::everything()));
        for bad in ["", "counter", "counter=", "counter=own", "=read", "Counter=read", "counter:hits=read"] {
            assert!(bad.parse::<Grant>().unwrap_err().contains("counter:hits/*=write"), "{bad}");
        }
    }

    #[test]
    fn a_principal_may_do_what_one_of_its_permissions_covers() {
        let ada = ada(&["counter:hits/*=write", "register=read"]);
        let check =
            |service, names, level| ada.check(service, names, level).map_err(|missing| missing.to_string());
        let missing = |text: &str| Err(text.to_owned());
        let own = Names::Prefix("hits/a");
        let other = Names::Prefix("hit");
        assert_eq!(check("counter", own, Level::Write), Ok(()));
        assert_eq!(check("counter", own, Level::Read), Ok(()));
        assert_eq!(check("counter", own, Level::Admin), missing("counter:hits/a*=admin"));
        assert_eq!(check("counter", other, Level::Read), missing("counter:hit*=read"));
        assert_eq!(check("counter", Names::All, Level::Read), missing("counter=read"));
        assert_eq!(check("counter", Names::Any, Level::Read), Ok(()));
        assert_eq!(check("chat", Names::Any, Level::Read), missing("chat=read"));
        assert_eq!(check("register", Names::All, Level::Read), Ok(()));
        assert_eq!(check("register", own, Level::Write), missing("register:hits/a*=write"));
        let names = ["hits/a", "b"].map(str::to_owned);
        assert_eq!(check("counter", Names::Each(&names), Level::Write), missing("counter:b*=write"));
        assert_eq!(check("counter", Names::Each(&names[..1]), Level::Write), Ok(()));
        assert_eq!(check("chat", Names::Each(&[]), Level::Write), Ok(()));
        assert_eq!(check(CLUSTER, Names::All, Level::Read), missing("cluster=read"));
    }

    #[test]
    fn a_reserved_name_differs_from_its_short_form_and_is_one_of_all_services() {
        let may = |grant: &str, service: &str| ada(&[grant]).check(service, Names::All, Level::Write).is_ok();
        assert!(may("quorate-locks=write", "quorate-locks") && may("*=write", "quorate-locks"));
        assert!(!may("locks=write", "quorate-locks") && !may("quorate-locks=write", "locks"));
        assert!("quorate-=read".parse::<Grant>().is_err() && "my-locks=read".parse::<Grant>().is_err());
    }

    #[test]
    fn the_permission_for_everything_includes_the_cluster() {
        for service in ["counter", CLUSTER] {
            assert_eq!(ada(&["*=admin"]).check(service, Names::All, Level::Admin), Ok(()));
            assert_eq!(ada(&["*=read"]).check(service, Names::All, Level::Read), Ok(()));
            assert!(ada(&["*=read"]).check(service, Names::All, Level::Write).is_err());
        }
    }
}
