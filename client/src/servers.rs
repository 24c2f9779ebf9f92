//! The addresses that a client can use, and the order in which a request tries them.

mod contact;
mod route;

use std::collections::{BTreeSet, HashMap};
use std::net::IpAddr;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use reqwest::Url;

pub(crate) use self::contact::PROBE_LIMIT;
use self::contact::{Contact, Last};
pub(crate) use self::route::Route;

/// The maximum number of members that a client remembers. A cluster has a dozen at most.
const MEMBERS_MAX: usize = 64;
/// The maximum number of hinted addresses: those that servers sent as the primary's, and that are
/// neither configured nor a member's. The newest ones are kept.
const HINTED_MAX: usize = 8;

/// A member of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Member {
    pub(crate) url: Url,
    pub(crate) name: String,
    /// Whether the member is a witness, which serves no clients.
    pub(crate) witness: bool,
}

/// A configured address at which a global fault detector (GFD) or a manager lists the servers.
#[derive(Debug, Clone)]
pub(crate) struct Directory {
    pub(crate) url: Url,
    pub(crate) is_gfd: bool,
    /// Never empty.
    pub(crate) listed: Vec<Url>,
}

/// All servers that a client can use: the configured ones, those that a [`Directory`] lists, and the
/// members that the cluster reports.
///
/// The configured addresses always stay in use, because the client may be unable to reach the
/// advertised ones, for example through a port forward. A request tries the servers in this order:
///
/// 1. the preferred server, which is the primary if it answers, or else the server that answered
///    last,
/// 2. the other servers,
/// 3. servers that could not be reached the last time,
/// 4. servers of another cluster.
///
/// Once an address is *proven*, because the cluster has answered there, routes leave out the addresses
/// that could cost a timeout: silent ones, and learned ones that are not proven. Those get probes.
#[derive(Debug)]
pub(crate) struct Servers {
    known: Mutex<Known>,
}

#[derive(Debug)]
struct Known {
    given: Vec<Url>,
    /// Whether the client may contact other addresses than the given ones.
    discovers: bool,
    directories: Vec<Directory>,
    members: Vec<Member>,
    /// The log id (term, index) of the membership. An older membership does not replace it.
    membership: (u64, u64),
    hinted: Vec<Url>,
    preferred: Option<Url>,
    /// Whether only the primary serves clients (passive mode), as the cluster last reported.
    passive: bool,
    contacts: HashMap<Url, Contact>,
    /// The result of [`Known::route`], if nothing has changed since. Each request needs it.
    ordered: Option<Route>,
}

impl Known {
    /// The configured addresses without those of directories, and the servers that these list.
    fn configured(&self) -> impl Iterator<Item = &Url> {
        let is_server = |url: &&Url| self.directories.iter().all(|directory| directory.url != **url);
        self.given.iter().filter(is_server).chain(self.listed())
    }

    fn listed(&self) -> impl Iterator<Item = &Url> {
        self.directories.iter().flat_map(|directory| &directory.listed)
    }

    /// All addresses without duplicates: first the configured ones, then those of members, then the
    /// hinted ones.
    fn urls(&self) -> Vec<Url> {
        let members = self.members.iter().filter(|member| !member.witness).map(|member| &member.url);
        let mut urls: Vec<Url> = Vec::with_capacity(self.given.len() + self.members.len());
        let learned = members.chain(&self.hinted).filter(|_| self.discovers);
        for url in self.configured().chain(learned) {
            if !urls.contains(url) {
                urls.push(url.clone());
            }
        }
        urls
    }

    fn is_member(&self, url: &Url) -> bool {
        self.members.iter().any(|member| member.url == *url)
    }

    fn last(&self, url: &Url) -> Option<&Last> {
        self.contacts.get(url).map(|contact| &contact.last)
    }

    fn is_foreign(&self, url: &Url) -> bool {
        matches!(self.last(url), Some(Last::Foreign(_)))
    }

    fn is_proven(&self, url: &Url) -> bool {
        self.contacts.get(url).is_some_and(|contact| contact.is_proven)
    }

    /// Returns the record of an address, unless that is not in use.
    fn contact(&mut self, url: &Url) -> Option<&mut Contact> {
        let is_used = self.contacts.contains_key(url) || self.urls().contains(url);
        is_used.then(|| self.contacts.entry(url.clone()).or_default())
    }

    /// The rank of an address in a route; a higher rank is tried later.
    fn rank(&self, url: &Url) -> u8 {
        match self.last(url) {
            None | Some(Last::Answered) => 0,
            Some(Last::Failed | Last::Silent) => 1,
            Some(Last::Foreign(_)) => 2,
        }
    }

    /// The addresses that a request tries, in order. There is at least one.
    fn route(&self) -> Route {
        let mut urls = self.urls();
        if let Some(at) = urls.iter().position(|url| Some(url) == self.preferred.as_ref()) {
            urls.rotate_left(at);
        }
        urls.sort_by_key(|url| self.rank(url));
        let is_silent = |url: &Url| self.last(url) == Some(&Last::Silent);
        let any_proven = urls.iter().any(|url| self.is_proven(url));
        let any_prompt = urls.iter().any(|url| self.is_proven(url) && !is_silent(url));
        let all = urls.len();
        urls.retain(|url| {
            if self.is_proven(url) {
                !is_silent(url) || !any_prompt
            } else if self.configured().any(|configured| configured == url) {
                !is_silent(url) || !any_proven
            } else {
                self.is_foreign(url)
            }
        });
        let is_partial = urls.len() < all;
        Route::new(urls, is_partial)
    }

    /// Forgets contacts with addresses that are no longer in use.
    fn tidy(&mut self) {
        let urls = self.urls();
        self.contacts.retain(|url, _| urls.contains(url));
    }
}

impl Servers {
    pub(crate) fn new(urls: Vec<Url>, discovers: bool) -> Self {
        debug_assert!(!urls.is_empty(), "the builder rejects an empty list");
        Self {
            known: Mutex::new(Known {
                given: urls,
                discovers,
                directories: Vec::new(),
                members: Vec::new(),
                membership: (0, 0),
                hinted: Vec::new(),
                preferred: None,
                passive: false,
                contacts: HashMap::new(),
                ordered: None,
            }),
        }
    }

    /// Returns the route for one request.
    pub(crate) fn route(&self) -> Route {
        let mut known = self.known.lock();
        let route = known.ordered.take().unwrap_or_else(|| known.route());
        known.ordered.insert(route).clone()
    }

    /// Returns all addresses, also those that routes leave out.
    pub(crate) fn all(&self) -> Vec<Url> {
        self.known.lock().urls()
    }

    pub(crate) fn discovers(&self) -> bool {
        self.known.lock().discovers
    }

    /// Returns why the client must not contact an address.
    pub(crate) fn check_allowed(&self, url: &Url) -> Result<(), String> {
        if self.discovers() || self.is_given(url) {
            return Ok(());
        }
        Err(format!("cannot contact {}, because discovery is off; add it to the servers", name(url)))
    }

    /// Returns the servers that get each command of [`Client::group`](crate::Client::group): the
    /// members, or the configured servers while no member has answered at its advertised address.
    /// Servers of another cluster are left out, unless there are no others.
    pub(crate) fn group(&self) -> Vec<Url> {
        let known = self.known.lock();
        let members = known.members.iter().filter(|member| !member.witness).map(|member| member.url.clone());
        let mut urls: Vec<Url> = members.collect();
        if !known.discovers || !urls.iter().any(|url| known.last(url) == Some(&Last::Answered)) {
            urls = known.urls();
            urls.retain(|url| known.configured().any(|configured| configured == url));
        }
        let ours: Vec<Url> = urls.iter().filter(|url| !known.is_foreign(url)).cloned().collect();
        if ours.is_empty() { urls } else { ours }
    }

    /// Returns the addresses that did not answer at the last contact, or with which there was none.
    pub(crate) fn unanswered(&self) -> Vec<Url> {
        let known = self.known.lock();
        let mut urls = known.urls();
        urls.retain(|url| known.last(url) != Some(&Last::Answered));
        urls
    }

    /// Records the members as of the membership with this log id. Ignores a membership that is
    /// older than the known one.
    pub(crate) fn note_members(&self, mut members: Vec<Member>, membership: (u64, u64)) {
        let mut known = self.change();
        if membership < known.membership || members.is_empty() {
            return;
        }
        members.truncate(MEMBERS_MAX);
        (known.members, known.membership) = (members, membership);
        let hinted = std::mem::take(&mut known.hinted);
        known.hinted = hinted.into_iter().filter(|url| !known.is_member(url)).collect();
        known.tidy();
    }

    /// Records what a directory lists. Requests no longer go to the directory itself.
    pub(crate) fn note_directory(&self, mut directory: Directory) {
        debug_assert!(!directory.listed.is_empty(), "a route needs a server");
        directory.listed.truncate(MEMBERS_MAX);
        let mut known = self.change();
        known.directories.retain(|other| other.url != directory.url);
        known.directories.push(directory);
        known.tidy();
    }

    /// Returns the known directories in the order of the configured addresses.
    pub(crate) fn directories(&self) -> Vec<Directory> {
        let known = self.known.lock();
        let at = |url: &Url| known.directories.iter().find(|directory| directory.url == *url).cloned();
        known.given.iter().filter_map(at).collect()
    }

    /// Returns the addresses that the caller has configured.
    pub(crate) fn given(&self) -> Vec<Url> {
        self.known.lock().given.clone()
    }

    pub(crate) fn is_given(&self, url: &Url) -> bool {
        self.known.lock().given.contains(url)
    }

    pub(crate) fn is_member(&self, url: &Url) -> bool {
        self.known.lock().is_member(url)
    }

    /// Returns the names of the members.
    pub(crate) fn names(&self) -> BTreeSet<String> {
        self.known.lock().members.iter().map(|member| member.name.clone()).collect()
    }

    /// Returns the address of the member with this name, and another member that has it too, if any.
    pub(crate) fn address_of(&self, name: &str) -> Option<(Url, Option<String>)> {
        let known = self.known.lock();
        // While a replica is replaced, its name is listed twice. The newer one comes last.
        let url = &known.members.iter().rfind(|member| member.name == name)?.url;
        let twin = known.members.iter().find(|member| member.url == *url && member.name != name);
        Some((url.clone(), twin.map(|twin| twin.name.clone())))
    }

    /// Records whether only the primary serves clients.
    pub(crate) fn note_mode(&self, passive: bool) {
        self.known.lock().passive = passive;
    }

    /// Whether only the primary serves clients, as far as the client knows.
    pub(crate) fn is_passive(&self) -> bool {
        self.known.lock().passive
    }

    /// Returns the name of the server at this address, or the address if the name is unknown.
    pub(crate) fn name_of(&self, url: &str) -> String {
        let known = self.known.lock();
        let found = known.members.iter().find(|member| name(&member.url) == url);
        found.map_or_else(|| url.to_owned(), |member| member.name.clone())
    }

    /// Records that a server of this cluster answered at this address.
    pub(crate) fn answered(&self, url: &Url) {
        let mut known = self.known.lock();
        let before = known.contact(url).map(|contact| std::mem::replace(contact, Contact::answered()));
        if before.is_some_and(|before| before.last != Last::Answered) {
            known.ordered = None;
        }
    }

    /// Records that a server answered, and prefers it from now on.
    pub(crate) fn prefer(&self, url: &Url) {
        let mut known = self.known.lock();
        if known.preferred.as_ref() == Some(url) && known.last(url) == Some(&Last::Answered) {
            return;
        }
        if let Some(contact) = known.contact(url) {
            *contact = Contact::answered();
            (known.preferred, known.ordered) = (Some(url.clone()), None);
        }
    }

    /// Records an address that a server has named as the primary's. Returns whether it is new.
    pub(crate) fn note_hint(&self, url: &Url) -> bool {
        let mut known = self.change();
        if !known.discovers || known.urls().contains(url) {
            return false;
        }
        if known.hinted.len() == HINTED_MAX {
            known.hinted.remove(0);
        }
        known.hinted.push(url.clone());
        known.tidy();
        true
    }

    /// Returns the time limit for a probe of an address, if one is due.
    pub(crate) fn begin_probe(&self, url: &Url) -> Option<Duration> {
        self.change().contact(url)?.begin_probe()
    }

    pub(crate) fn end_probe(&self, url: &Url, is_distrusted: bool) {
        if let Some(contact) = self.known.lock().contacts.get_mut(url) {
            contact.end_probe(is_distrusted);
        }
    }

    /// Returns true if the last recorded answer of a server is older than `silence`, but only once.
    pub(crate) fn take_for_hung(&self, url: &Url, silence: Duration) -> bool {
        let mut known = self.known.lock();
        let Some(contact) = known.contacts.get_mut(url) else { return false };
        contact.answered_at.take_if(|at| at.elapsed() >= silence).is_some()
    }

    pub(crate) fn prefers(&self, url: &Url) -> bool {
        self.known.lock().preferred.as_ref() == Some(url)
    }

    /// Records that a server failed, so that other requests try it later.
    pub(crate) fn avoid(&self, url: &Url, timed_out: bool) {
        let mut known = self.change();
        if known.preferred.as_ref() == Some(url) {
            known.preferred = known.route().urls().iter().find(|other| *other != url).cloned();
        }
        if let Some(contact) = known.contact(url) {
            contact.last = if timed_out { Last::Silent } else { Last::Failed };
        }
    }

    /// Records that a server of another cluster answered at this address. Returns whether this was
    /// not known.
    pub(crate) fn note_foreign(&self, url: &Url, cluster: &str) -> bool {
        let mut known = self.change();
        if known.preferred.as_ref() == Some(url) {
            known.preferred = None;
        }
        let Some(contact) = known.contact(url) else { return false };
        let foreign = Last::Foreign(cluster.to_owned());
        contact.is_proven = false;
        std::mem::replace(&mut contact.last, foreign.clone()) != foreign
    }

    /// Whether servers of another cluster answered at all addresses that a request could use.
    pub(crate) fn all_foreign(&self, route: &Route) -> bool {
        let known = self.known.lock();
        !route.is_partial() && route.urls().iter().all(|url| known.is_foreign(url))
    }

    /// Locks the addresses for a change that may affect their order.
    fn change(&self) -> MutexGuard<'_, Known> {
        let mut known = self.known.lock();
        known.ordered = None;
        known
    }
}

/// Parses a server's address: `http://HOST:PORT`, `https://HOST:PORT` or `HOST:PORT`.
pub fn parse(text: &str) -> Result<Url, String> {
    let text = quorate_text::trim(text);
    // The text may contain a password, so the error does not repeat it.
    if text.contains('@') {
        return Err(
            "a server's address must not contain a user name or a password; expected http://HOST:PORT"
                .to_owned(),
        );
    }
    // The URL parser would read a number as an IP address.
    if text.parse::<u64>().is_ok() {
        return Err(format!(
            "`{text}` is a port without a host; expected HOST:PORT, such as 127.0.0.1:{text}"
        ));
    }
    // Such an address would mean port 80, which is rarely meant.
    if !text.is_empty() && !text.contains(':') {
        return Err(format!("`{text}` has no port; expected HOST:PORT, such as 127.0.0.1:8001"));
    }
    let full = if text.contains("://") { text.to_owned() } else { format!("http://{text}") };
    let url = Url::parse(&full).map_err(|_| {
        format!("`{text}` is not a server's address; expected http://HOST:PORT with a port from 1 to 65535")
    })?;
    if url.scheme() == "https" && !cfg!(feature = "tls") {
        return Err(format!("`{text}`: this program was built without TLS (the feature `tls`)"));
    }
    if !matches!(url.scheme(), "http" | "https") {
        return Err(format!("`{text}`: only http:// and https:// are supported"));
    }
    if url.host_str().is_none_or(str::is_empty) || url.cannot_be_a_base() {
        return Err(format!("`{text}` has no host; expected http://HOST:PORT"));
    }
    // Ignoring these parts would hide a mistake.
    if url.path() != "/" || url.query().is_some() || url.fragment().is_some() {
        return Err(format!("`{text}`: a server's address must not have a path; expected http://HOST:PORT"));
    }
    Ok(url)
}

/// Whether this is an address of this machine that other machines cannot reach.
pub fn is_loopback(server: &str) -> bool {
    parse(server).is_ok_and(|url| {
        let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
        host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
    })
}

/// Formats a server's address without a trailing slash.
pub(crate) fn name(url: &Url) -> String {
    url.as_str().trim_end_matches('/').to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn url(n: u32) -> Url {
        Url::parse(&format!("http://10.0.0.{n}:8001")).unwrap()
    }

    fn member(n: u32, witness: bool) -> Member {
        Member { url: url(n), name: format!("S{n}"), witness }
    }

    fn hosts(urls: &[Url]) -> Vec<String> {
        urls.iter().map(|url| url.host_str().unwrap().trim_start_matches("10.0.0.").to_owned()).collect()
    }

    #[test]
    fn requests_use_configured_addresses_members_and_a_few_hints() {
        let servers = Servers::new(vec![url(9)], true);
        servers.note_members(vec![member(1, false), member(2, false), member(3, true)], (1, 7));
        assert_eq!(hosts(servers.route().urls()), ["9"], "no member is proven");
        (1..=3).for_each(|n| servers.answered(&url(n)));
        assert_eq!(hosts(servers.route().urls()), ["9", "1", "2"], "a witness serves no clients");
        servers.prefer(&url(2));
        assert_eq!(hosts(servers.route().urls()), ["2", "9", "1"]);
        servers.avoid(&url(2), false);
        assert_eq!(hosts(servers.route().urls()), ["9", "1", "2"], "a server that failed comes last");
        // An older membership, from a server that lags behind, changes nothing. A newer one does.
        servers.note_members(vec![member(5, false)], (1, 6));
        assert_eq!(hosts(servers.route().urls()), ["9", "1", "2"]);
        servers.note_members(vec![member(1, false), member(4, false)], (2, 1));
        assert_eq!(hosts(&servers.all()), ["9", "1", "4"]);
        assert_eq!(servers.name_of("http://10.0.0.4:8001"), "S4");
        for hinted in 10..40 {
            assert!(servers.note_hint(&url(hinted)));
            servers.prefer(&url(hinted));
        }
        let known = servers.known.lock();
        assert_eq!(known.urls().len(), 3 + HINTED_MAX);
        assert!(known.contacts.len() <= 3 + HINTED_MAX, "{:?}", known.contacts);
    }

    #[test]
    fn servers_of_another_cluster_come_last_and_get_no_group_commands() {
        let servers = Servers::new(vec![url(1), url(2), url(3)], true);
        assert_eq!(hosts(&servers.group()), ["1", "2", "3"]);
        assert!(servers.note_foreign(&url(1), "b") && !servers.note_foreign(&url(1), "b"));
        assert_eq!(hosts(servers.route().urls()), ["2", "3", "1"]);
        assert_eq!(hosts(&servers.group()), ["2", "3"]);
        assert!(servers.all_foreign(&Route::only(url(1))) && !servers.all_foreign(&servers.route()));
        servers.answered(&url(1));
        assert_eq!(hosts(&servers.group()), ["1", "2", "3"], "the address may belong to this cluster again");
    }

    #[test]
    fn group_commands_go_to_the_members_once_one_has_answered() {
        let servers = Servers::new(vec![url(9)], true);
        servers.answered(&url(9));
        servers.note_members(vec![member(1, false), member(2, false), member(3, true)], (1, 7));
        assert_eq!(hosts(&servers.group()), ["9"], "the advertised addresses may be unreachable");
        servers.answered(&url(2));
        assert_eq!(hosts(&servers.group()), ["1", "2"]);
    }

    #[test]
    fn a_silent_address_gets_requests_only_if_there_is_no_better_one() {
        let servers = Servers::new(vec![url(1), url(2), url(3)], true);
        (1..=3).for_each(|n| servers.avoid(&url(n), true));
        assert_eq!(hosts(servers.route().urls()), ["1", "2", "3"]);
        (1..=2).for_each(|n| servers.answered(&url(n)));
        servers.avoid(&url(1), true);
        servers.avoid(&url(2), false);
        assert_eq!(hosts(servers.route().urls()), ["2"]);
        servers.avoid(&url(2), true);
        assert_eq!(hosts(servers.route().urls()), ["1", "2"]);
    }

    #[test]
    fn the_next_hint_to_an_unreachable_server_is_ignored() {
        let mut route = Servers::new(vec![url(1), url(2), url(7)], true).route();
        assert!(!route.follow("http://10.0.0.8:8001"), "it is not in the route");
        assert!(route.follow("http://10.0.0.7:8001"));
        assert_eq!(hosts(&[route.current().clone()]), ["7"]);
        route.leave();
        assert_eq!(hosts(&[route.current().clone()]), ["1"]);
        assert!(!route.follow("http://10.0.0.7:8001"));
        assert_eq!(
            hosts(&[route.current().clone()]),
            ["2"],
            "the other configured address may belong to the same server"
        );
        assert!(route.follow("http://10.0.0.7:8001"), "the second hint is followed again");
    }
}
