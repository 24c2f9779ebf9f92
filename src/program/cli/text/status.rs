//! Formats the cluster's status, its members and its log as text.

use std::net::IpAddr;
use std::path::Path;

use comfy_table::presets::{NOTHING, UTF8_FULL_CONDENSED};
use comfy_table::{CellAlignment, ContentArrangement, Table};
use quorate_api::cluster::{AbsentServer, DetailedStatus};
use quorate_api::log::{DetailedDelta, DetailedPage};
use quorate_api::panics::{LastPanic, Panics};
use quorate_api::status::{Checkpoint, Role, ServerState};
use quorate_api::tokens::Audit;
use quorate_api::view::{Health, Replica, Standing, View, Viewed};
use quorate_client::{ClusterStatus, LoggedDelta, MemberStatus};
use quorate_machine::CLUSTER_NAME;
use quorate_server::doctor::commands::with_data;
pub(crate) use quorate_server::restore::moment::utc;
use quorate_text::shell;
use reqwest::Url;

use super::terminal::{self, cell, line};

/// Printed in place of an unknown value.
const NONE: &str = "-";
/// Maximum width of the status on a terminal.
const MAX_WIDTH: u16 = 100;
/// Scripts may count the columns in a pipe, so a new one goes to the end.
const COLUMNS: [&str; 11] =
    ["server", "role", "state", "ready", "revision", "lag", "checkpoint", "node", "url", "peer", "snapshot"];
/// The columns that move below the framed table on a terminal.
const ADDRESSES: [&str; 3] = ["node", "url", "peer"];
pub(crate) const LOG_COLUMNS: [&str; 6] = ["revision", "time", "session", "principal", "service", "command"];

/// Who reads the status. A terminal has one word for a dead server; a pipe has the API's words.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Medium {
    Terminal,
    Pipe,
}

/// Formats the output of `quorate cluster status`. `node` is the `--data` that its hints need.
pub(crate) fn render(status: &DetailedStatus, node: Option<&Path>) -> String {
    layout(status, node, terminal::size().map(|size| size.columns.min(MAX_WIDTH)))
}

/// Formats the status for a terminal of this width, or for a pipe.
fn layout(status: &DetailedStatus, node: Option<&Path>, width: Option<u16>) -> String {
    let medium = if width.is_some() { Medium::Terminal } else { Medium::Pipe };
    let head = head(status, node, medium);
    // The cluster sorts the servers by node id.
    let mut members: Vec<&MemberStatus> = status.servers.iter().collect();
    members.sort_by_key(|member| (&member.server.name, member.server.node_id));
    let servers = servers(status, &members, medium);
    match width {
        Some(width) => fitted(head, servers, &members, width),
        None => format!("{}\n{servers}{}", trimmed(&head), reasons(&members)),
    }
}

/// Formats the status in at most `width` columns. The addresses move below the table, and long texts
/// wrap.
fn fitted(mut head: Table, mut servers: Table, members: &[&MemberStatus], width: u16) -> String {
    for table in [&mut head, &mut servers] {
        table.set_content_arrangement(ContentArrangement::Dynamic).set_width(width);
    }
    let reasons = wrapped(reasons(members).trim_start(), width);
    let parts = [trimmed(&head), servers.to_string(), reasons, addresses(members, width)];
    Vec::from_iter(parts.into_iter().filter(|part| !part.is_empty())).join("\n")
}

/// Formats the servers' node ids and addresses: as a table if that fits, and otherwise one address in
/// each line, so that it can still be copied.
fn addresses(members: &[&MemberStatus], width: u16) -> String {
    let mut table = table(&[&COLUMNS[..1], &ADDRESSES].concat());
    let mut list = Vec::new();
    for member in members {
        let [name, .., node, url, peer, _] = row(member, None);
        list.push(format!("{name} (node {node})\n  url   {url}\n  peer  {peer}"));
        table.add_row([name, node, url, peer]);
    }
    let table = trimmed(&table);
    let fits = table.lines().all(|line| line.chars().count() <= width.into());
    if fits { table } else { wrapped(&list.join("\n"), width) }
}

/// Breaks the lines that are wider than `width`, at spaces if possible.
pub(crate) fn wrapped(text: &str, width: u16) -> String {
    let mut table = plain_table();
    table.set_content_arrangement(ContentArrangement::Dynamic).set_width(width).add_row([text]);
    trimmed(&table)
}

/// Returns the facts about the whole cluster.
fn head(status: &DetailedStatus, node: Option<&Path>, medium: Medium) -> Table {
    let hint = |text: &str| node.map_or_else(|| text.to_owned(), |dir| with_data(text, dir));
    let mut head = plain_table();
    head.add_row(["cluster", &text(status.cluster_id.as_deref())]);
    if let Some(name) = status.settings.get(CLUSTER_NAME) {
        head.add_row(["name", &cell(name)]);
    }
    head.add_row(["mode", status.mode.as_deref().unwrap_or(NONE)]);
    head.add_row(["primary", &primary(status)]);
    head.add_row(["voters", &names(&status.membership.voters)]);
    head.add_row(["learners", &names(&status.membership.learners)]);
    head.add_row(["state", &state(status)]);
    for server in &status.absent {
        let word = if medium == Medium::Terminal { silence(status, &server.name) } else { "absent" };
        head.add_row([word, &hint(&absent(server, status))]);
    }
    if !status.unresolved.is_empty() {
        head.add_row(["dns", &format!("look-ups fail or are slow for {}", names(&status.unresolved))]);
    }
    if status.servers.iter().filter_map(|member| member.server.url.as_deref()).any(is_exposed) {
        head.add_row(["security", "not secured: anybody who can connect can read and change all data"]);
    }
    for (port, addresses) in [("redis", &status.redis), ("sentinel", &status.sentinel)] {
        let each: Vec<_> =
            addresses.iter().map(|(name, at)| format!("{} {}", cell(name), cell(at))).collect();
        if !each.is_empty() {
            head.add_row([port, &each.join(", ")]);
        }
    }
    if !status.settings.is_empty() {
        let settings: Vec<_> =
            status.settings.iter().map(|(name, value)| format!("{name} = {}", cell(value))).collect();
        head.add_row(["settings", &settings.join(", ")]);
    }
    if let Some(seen) = &status.view {
        head.add_row(["view", &view(seen, &status.servers)]);
    }
    if status.settled == Some(false) || !status.unresolved.is_empty() {
        head.add_row(["next", &hint("`quorate doctor` says what to do")]);
    }
    head
}

fn absent(server: &AbsentServer, status: &ClusterStatus) -> String {
    let (name, former) = (cell(&server.name), if server.member { "" } else { ", no longer a member" });
    let fact = format!("{name} since {:.19} UTC{former}. Start it", utc(server.since_ms));
    match status.primary {
        Some(_) => format!("{fact}, or remove it for good: `quorate cluster remove {}`", shell::last(&name)),
        None => fact,
    }
}

/// Returns the word for a server that does not answer. It is dead, unless its detector knows better.
fn silence(status: &ClusterStatus, name: &str) -> &'static str {
    let mut viewed = status.view.iter().flat_map(|view| &view.members);
    if viewed.any(|seen| seen.name == name && seen.state != Health::Dead) { "no answer" } else { "dead" }
}

/// Returns the framed table of the servers.
fn servers(status: &ClusterStatus, members: &[&MemberStatus], medium: Medium) -> Table {
    let shown =
        || (0..COLUMNS.len()).filter(|at| medium == Medium::Pipe || !ADDRESSES.contains(&COLUMNS[*at]));
    let mut servers = Table::new();
    servers.load_style(UTF8_FULL_CONDENSED.with_rounded_corners());
    servers.set_header(shown().map(|at| COLUMNS[at]));
    for member in members {
        let row = row(member, (medium == Medium::Terminal).then(|| silence(status, &member.name)));
        servers.add_row(shown().map(|at| &row[at]));
    }
    for (at, column) in shown().zip(servers.column_iter_mut()) {
        if ["revision", "lag", "node", "snapshot"].contains(&COLUMNS[at]) {
            column.set_cell_alignment(CellAlignment::Right);
        }
    }
    servers
}

/// Returns whether clients on other machines use this URL without TLS.
fn is_exposed(url: &str) -> bool {
    let Ok(url) = Url::parse(url) else { return false };
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    let is_local = host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback());
    url.scheme() == "http" && !is_local
}

/// Returns a line for each reason why servers are not ready.
fn reasons(members: &[&MemberStatus]) -> String {
    let mut shared: Vec<(&str, Vec<String>)> = Vec::new();
    for member in members {
        let Some(reason) = member.reason.as_deref() else { continue };
        let name = cell(&member.server.name);
        match shared.iter_mut().find(|(known, _)| *known == reason) {
            Some((_, names)) => names.push(name),
            None => shared.push((reason, vec![name])),
        }
    }
    shared.iter().map(|(reason, names)| format!("\n{}: {}", names.join(", "), line(reason))).collect()
}

/// Returns the cells for [`COLUMNS`]. `away` replaces the state of that name.
fn row(MemberStatus { server, lag, .. }: &MemberStatus, away: Option<&str>) -> [String; 11] {
    let away = away.filter(|_| server.state == Some(ServerState::Away));
    let state = text(away.or(server.state.as_ref().map(ServerState::as_str)));
    [
        cell(&server.name),
        text(server.role.as_ref().map(Role::as_str)),
        if server.disk_low == Some(true) { format!("{state}, disk full") } else { state },
        yes_or_no(server.ready),
        number(server.revision),
        number(*lag),
        checkpoint(server.checkpoint.as_ref()),
        number(server.node_id),
        text(server.url.as_deref()),
        text(server.peer.as_deref()),
        number(server.flushed),
    ]
}

/// Formats the number and the first 8 digits of the hash.
fn checkpoint(checkpoint: Option<&Checkpoint>) -> String {
    checkpoint.map_or_else(
        || NONE.to_owned(),
        |Checkpoint { number, state_hash: hash, .. }| {
            format!("{number} ({})", cell(hash.get(..8).unwrap_or(hash)))
        },
    )
}

fn primary(status: &ClusterStatus) -> String {
    let term = status.term.map_or_else(String::new, |term| format!(" (term {term})"));
    match &status.primary {
        Some(name) => {
            // The queried server may still name a primary that has just failed.
            let mut servers = status.servers.iter().map(|member| &member.server);
            let away = servers.any(|server| server.name == *name && server.state == Some(ServerState::Away));
            format!("{name}{term}{}", if away { ", which does not answer" } else { "" })
        }
        None => match unheard_primary(status) {
            Some(name) => format!("{}, which does not reach the queried server", cell(name)),
            None => format!("none{term}: writes wait for a majority of the voters"),
        },
    }
}

/// A server behind a closed peer port knows no primary, but can still ask the members for their roles.
fn unheard_primary(status: &ClusterStatus) -> Option<&str> {
    let mut servers = status.servers.iter().filter(|_| status.primary.is_none());
    servers.find(|it| it.role == Some(Role::Primary) && it.ready == Some(true)).map(|it| &*it.name)
}

/// Returns whether the cluster is settled, and what is missing. [`reasons`] explains why servers
/// are not ready.
fn state(status: &DetailedStatus) -> String {
    match status.settled {
        Some(true) if !status.absent.is_empty() => "settled: every member is ready".to_owned(),
        Some(true) => "settled: every member is ready, and nothing is missing".to_owned(),
        Some(false) => {
            let mut why: Vec<String> = Vec::new();
            if status.membership.joint {
                why.push("a membership change is not finished".to_owned());
            }
            if unheard_primary(status).is_some() {
                why.push("the queried server is cut off; check its peer port".to_owned());
            } else if status.primary.is_none() {
                // Without a primary, no server is ready.
                why.push("there is no primary".to_owned());
            } else {
                why.extend(status.missing.iter().map(|missing| line(missing)));
            }
            format!("unsettled{}{}", if why.is_empty() { "" } else { ": " }, why.join("; "))
        }
        None => "unknown".to_owned(),
    }
}

/// Formats one server of the view, with unusual facts in parentheses.
fn viewed(seen: &Viewed, members: &[MemberStatus]) -> String {
    let mut odd = Vec::new();
    if seen.lfd_silent {
        odd.push(format!("{} silent", cell(&seen.lfd)));
    }
    let namesakes = || members.iter().filter(|member| member.server.name == seen.name);
    if let Some(Replica { node_id, standing, .. }) = &seen.replica
        && namesakes().next().is_some()
        && namesakes().all(|member| member.server.node_id != Some(*node_id))
    {
        let what = if *standing == Standing::Removed { "no longer a member" } else { "not a member" };
        odd.push(format!("node {node_id}, {what}"));
    }
    let state = format!("{} {}", cell(&seen.name), cell(seen.state.as_str()));
    if odd.is_empty() { state } else { format!("{state} ({})", odd.join(", ")) }
}

fn view(view: &View, members: &[MemberStatus]) -> String {
    let seen: Vec<_> = view.members.iter().map(|seen| viewed(seen, members)).collect();
    let seen = if seen.is_empty() { "0 members".to_owned() } else { seen.join(", ") };
    format!("{seen} (revision {})", view.revision)
}

/// Formats the output of `quorate cluster members`: the voters, then the learners.
pub(crate) fn render_members(status: &ClusterStatus) -> String {
    let mut table = plain_table();
    let membership = &status.membership;
    for (names, role) in [(&membership.voters, "voter"), (&membership.learners, "learner")] {
        for name in sorted(names) {
            let member = status.servers.iter().find(|member| member.server.name == name);
            let peer = text(member.and_then(|member| member.server.peer.as_deref()));
            let primary = if status.primary.as_deref() == Some(name) { "primary" } else { "" };
            table.add_row([&cell(name), role, &peer, primary]);
        }
    }
    let joint = if membership.joint { "\na membership change is not finished" } else { "" };
    format!("{}\nmembership {}{joint}", trimmed(&table), text(membership.log_id.as_deref()))
}

/// Formats the log, with one delta in each line.
pub(crate) fn render_log(page: &DetailedPage) -> String {
    let mut table = plain_table();
    let columns = log_columns(page);
    table.set_header(columns.iter().map(|column| LOG_COLUMNS[*column]));
    for row in page.deltas.iter().map(log_row) {
        table.add_row(columns.iter().map(|column| &row[*column]));
    }
    trimmed(&table)
}

/// Returns which of the [`LOG_COLUMNS`] to show. Clusters without an authority have no principals.
pub(crate) fn log_columns(page: &DetailedPage) -> Vec<usize> {
    let is_secured = page.deltas.iter().any(|delta| delta.principal.is_some() || delta.hidden);
    (0..LOG_COLUMNS.len()).filter(|column| is_secured || LOG_COLUMNS[*column] != "principal").collect()
}

/// Returns the cells of a delta, for [`LOG_COLUMNS`].
pub(crate) fn log_row(delta: &DetailedDelta) -> [String; 6] {
    let fence = match delta.fence {
        None => String::new(),
        Some(token) if delta.fences.is_empty() => format!(" (fence {token})"),
        Some(_) => format!(" (fences {:?})", delta.fences),
    };
    [
        delta.revision.to_string(),
        time(delta.time_ms.unwrap_or_default()),
        session(delta),
        text(delta.principal.as_deref()),
        cell(if delta.hidden { NONE } else { &delta.service }),
        if delta.hidden { "(hidden)".to_owned() } else { cell(&delta.command.to_string()) + &fence },
    ]
}

/// Formats the output of `quorate cluster audit`.
pub(crate) fn render_audit(audit: &Audit) -> String {
    let mut table = table(&["revision", "time", "by", "act", "subject"]);
    for act in &audit.acts {
        let (by, revision) = (text(act.by.as_deref()), act.revision.to_string());
        table.add_row([revision, time(act.time_ms), by, cell(&act.act), cell(&act.subject)]);
    }
    trimmed(&table)
}

/// Formats the output of `quorate cluster panics`. It is a golden script, so all other text is a comment.
pub(crate) fn render_panics(Panics { panics }: &Panics) -> String {
    if panics.is_empty() {
        return "# No call has panicked.".to_owned();
    }
    let blocks = panics.iter().map(|LastPanic { of, during, revision, cause, script }| {
        format!(
            "# {}, in {}: {} skipped, the last at revision {revision}, in {during}\n# {}\n{script}\n---",
            of.service,
            of.callback,
            of.count,
            cause.escape_debug()
        )
    });
    Vec::from_iter(blocks).join("\n\n")
}

/// Formats the logged time of a delta. Those of `cluster init` have none.
fn time(time_ms: u64) -> String {
    if time_ms == 0 { NONE.to_owned() } else { utc(time_ms) }
}

fn session(delta: &LoggedDelta) -> String {
    match (delta.session, delta.sequence) {
        (Some(session), Some(sequence)) if session > 0 => format!("{session}/{sequence}"),
        _ => NONE.to_owned(),
    }
}

fn plain_table() -> Table {
    let mut table = Table::new();
    table.load_style(NOTHING);
    table
}

/// Creates a table with a header but without a frame.
pub(crate) fn table(header: &[&str]) -> Table {
    let mut table = plain_table();
    table.set_header(header);
    table
}

/// Formats a table, without the spaces that `comfy_table` adds at both ends of each line.
pub(crate) fn trimmed(table: &Table) -> String {
    let lines: Vec<_> =
        table.lines().map(|line| line.strip_prefix(' ').unwrap_or(&line).trim_end().to_owned()).collect();
    lines.join("\n")
}

fn names(names: &[String]) -> String {
    if names.is_empty() { NONE.to_owned() } else { cell(&sorted(names).join(" ")) }
}

fn sorted(names: &[String]) -> Vec<&str> {
    let mut sorted: Vec<&str> = names.iter().map(String::as_str).collect();
    sorted.sort_unstable();
    sorted
}

fn text(text: Option<&str>) -> String {
    cell(text.unwrap_or(NONE))
}

fn number(number: Option<u64>) -> String {
    number.map_or_else(|| NONE.to_owned(), |number| number.to_string())
}

fn yes_or_no(value: Option<bool>) -> String {
    match value {
        Some(true) => "yes".to_owned(),
        Some(false) => "no".to_owned(),
        None => NONE.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn formats_dates() {
        assert_eq!(utc(0), "1970-01-01 00:00:00.000");
        assert_eq!(utc(951_782_400_000), "2000-02-29 00:00:00.000");
        assert_eq!(utc(1_735_689_599_999), "2024-12-31 23:59:59.999");
    }

    #[test]
    fn finds_servers_that_others_use_without_tls() {
        for (url, exposed) in [
            ("http://10.0.0.1:8001", true),
            ("http://db.example", true),
            ("https://10.0.0.1:8001", false),
            ("http://127.0.0.1:8001", false),
            ("http://[::1]:8001", false),
            ("http://localhost:8001", false),
        ] {
            assert_eq!(is_exposed(url), exposed, "{url}");
        }
    }

    #[test]
    fn formats_a_status() {
        let status: DetailedStatus = serde_json::from_value(json!({
            "cluster_id": "c0ffee", "mode": "active", "term": 3, "primary": "S2", "settled": true,
            "membership": {"log_id": {"term": 1, "index": 7}, "voters": ["S1", "S2"], "learners": [], "joint": false},
            "servers": [
                {"name": "S1", "node_id": 1, "url": "http://a:8001", "peer": "a:9001", "role": "backup",
                 "state": "alive", "ready": true, "last_log": 9, "committed": 9, "applied": 9, "revision": 42,
                 "checkpoint": {"number": 8, "revision": 40, "state_hash": "00c0ffee00c0ffee00c0ffee00c0ffee"}, "lag": 0, "new_field": "of a later version"},
                {"name": "S2", "role": "primary"},
            ],
            "settings": {"target-size": 3}, "view": null
        }))
        .unwrap();
        let text = layout(&status, None, None);
        for part in [
            "S2 (term 3)",
            "c0ffee",
            "S1 S2",
            "settled",
            "target-size = 3",
            "http://a:8001",
            "│",
            "42",
            "8 (00c0ffee)",
            "not secured",
        ] {
            assert!(text.contains(part), "{part} is missing in\n{text}");
        }
        let mut replaced = status.clone();
        replaced.absent.push(AbsentServer::default());
        assert_ne!(state(&replaced), state(&status));
        let members = render_members(&status);
        assert!(members.starts_with("S1  voter  a:9001"), "{members}");
        assert!(members.lines().nth(1).unwrap().ends_with("primary"), "{members}");
    }

    #[test]
    fn a_terminal_calls_a_server_dead_and_a_pipe_keeps_its_words_and_columns() {
        let status = serde_json::from_value(json!({
            "servers": [{"name": "S1", "state": "away"}, {"name": "S2", "peer": "b:9001", "flushed": 4711}],
            "absent": [{"name": "S1", "member": true}],
        }))
        .unwrap();
        let [terminal, pipe] = [Some(80), None].map(|width| layout(&status, None, width));
        let words = |text: &str| ["dead", "away", "absent", "4711"].map(|word| text.matches(word).count());
        assert_eq!(words(&terminal), [2, 0, 0, 1], "{terminal}");
        assert_eq!(words(&pipe), [0, 1, 1, 1], "{pipe}");
        assert!(pipe.find("b:9001") < pipe.find("4711"), "{pipe}");
    }

    #[test]
    fn seven_servers_with_long_names_and_ipv6_addresses_fit_a_terminal() {
        for length in [2, 20, 64] {
            let names: Vec<String> = (1..=7).map(|at| format!("{at:n>length$}")).collect();
            let host = |at| format!("[2001:0db8:85a3:1111:2222:8a2e:0370:733{at}]");
            let server = |(at, name)| {
                json!({"name": name, "node_id": u64::MAX, "role": "learner", "state": "alive", "disk_low": true,
                    "url": format!("https://{}:8001", host(at)), "peer": format!("{}:9001", host(at)),
                    "ready": false, "revision": 123_456_789_012_u64, "lag": 1_234_567, "reason": "why ".repeat(60),
                    "checkpoint": {"number": 123_456, "revision": 40, "state_hash": "00c0ffee00c0ffee"}})
            };
            let status: DetailedStatus = serde_json::from_value(json!({
                "cluster_id": "c".repeat(32), "primary": names[0], "settled": false, "missing": names,
                "membership": {"voters": names, "learners": [], "joint": true},
                "servers": Vec::from_iter(names.iter().enumerate().map(server)),
                "settings": {"backup-schedule": "s3://".repeat(30)},
            }))
            .unwrap();
            for width in [80, 100] {
                let text = layout(&status, None, Some(width));
                assert!(text.lines().all(|line| line.chars().count() <= width.into()), "{text}");
                for member in &status.servers {
                    let (url, peer) = (member.server.url.as_ref(), member.server.peer.as_ref());
                    for whole in [&member.server.name, url.unwrap(), peer.unwrap()] {
                        assert!(text.contains(whole), "{whole} is missing in\n{text}");
                    }
                }
                assert_eq!(text.matches("why").count(), 60, "{text}");
            }
        }
    }

    #[test]
    fn servers_with_the_same_problem_share_a_line() {
        let away =
            |name: &str| json!({"name": name, "state": "away", "ready": false, "reason": "no route to host"});
        let status = |primary: Value| -> DetailedStatus {
            let body = json!({
                "cluster_id": "c0ffee", "primary": primary, "settled": false,
                "missing": ["S2 (a voter) is not ready", "S3 (a voter) is not ready"],
                "absent": [{"name": "S4"}],
                "membership": {"log_id": "1-7", "voters": ["S1", "S2", "S3"], "learners": [], "joint": false},
                "servers": [{"name": "S1", "state": "alive", "ready": true}, away("S2"), away("S3")],
            });
            serde_json::from_value(body).unwrap()
        };
        let text = layout(&status(json!("S1")), Some(Path::new("d1")), None);
        assert_eq!(text.matches("no route to host").count(), 1, "{text}");
        assert!(text.ends_with("\nS2, S3: no route to host"), "{text}");
        assert_eq!(text.matches("S2 (a voter) is not ready").count(), 1, "{text}");
        assert!(text.contains("quorate cluster remove S4 --data d1"), "{text}");
        let text = layout(&status(Value::Null), None, None);
        assert!(text.contains("S4") && !text.contains("cluster remove"), "that needs a primary: {text}");
        assert!(text.contains("unsettled: there is no primary\n"), "{text}");
    }

    #[test]
    fn a_settled_status_names_the_members_that_do_not_resolve() {
        for (unresolved, warns) in [(json!([]), false), (json!(["S3", "S2"]), true)] {
            let status = serde_json::from_value(json!({"settled": true, "unresolved": unresolved})).unwrap();
            let text = layout(&status, None, None);
            for part in ["\ndns ", "S2 S3", "quorate doctor"] {
                assert_eq!(text.contains(part), warns, "{part} in\n{text}");
            }
        }
    }

    #[test]
    fn a_server_that_hears_no_primary_reports_no_outage_while_one_works() {
        for ready in [true, false] {
            let servers = json!([{"name": "S3", "role": "primary", "ready": ready}]);
            let status = serde_json::from_value(json!({"settled": false, "servers": servers})).unwrap();
            let text = layout(&status, None, None);
            let parts = ["S3, which does not reach", "peer port", "writes wait", "there is no primary"];
            assert_eq!(parts.map(|part| text.contains(part)), [ready, ready, !ready, !ready], "{text}");
        }
    }

    #[test]
    fn formats_a_log() {
        let page: DetailedPage = serde_json::from_value(json!({
            "deltas": [
                {"revision": 7, "time_ms": 1, "session": 3, "sequence": 1, "service": "counter",
                 "command": {"add": {"name": "hits", "amount": 5}}, "fence": 6},
                {"revision": 8, "time_ms": 0, "session": null, "sequence": null, "service": "counter", "command": null},
            ],
            "oldest": 1, "next": 9
        }))
        .unwrap();
        let text = render_log(&page);
        assert!(text.contains(r#"7         1970-01-01 00:00:00.001  3/1      counter  {"add":"#), "{text}");
        assert!(text.contains("} (fence 6)\n"), "{text}");
        assert_eq!(text.lines().count(), 3);
    }
}
