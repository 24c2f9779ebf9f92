//! Lays out the present state and the newest lines for a terminal. 80 columns are enough.

use comfy_table::presets::NOTHING;
use comfy_table::{CellAlignment, ContentArrangement, Table};
use quorate_api::view::Health;

use super::sample::{Sample, Server, clipped, or_dash};
use super::story::{Line, Story, clock};

const COLUMNS: [&str; 9] =
    ["", "state", "LFD", "GFD", "counter", "revision", "hash", "checkpoint", "snapshot"];
/// The columns from this one on are aligned to the right.
const FIRST_NUMBER: usize = 4;
/// After this many milliseconds without a heartbeat, the GFD has no pulse.
const GFD_SILENT_MS: u64 = 1_000;
const LEGEND: &str = "LFD, GFD: the last answered heartbeat; ● ○ is the pulse, × is silence";

/// Returns at most `rows` lines of at most `columns` characters.
pub(super) fn render(story: &Story, columns: usize, rows: usize) -> Vec<String> {
    let sample = story.sample();
    let mut lines = vec![
        sample.membership(),
        Vec::from_iter(sample.tolerance().into_iter().chain([format!("{} UTC", clock(sample.time_ms))]))
            .join("; "),
        String::new(),
    ];
    lines.extend(servers(sample, columns));
    if sample.is_managed {
        lines.extend([LEGEND.to_owned(), clipped(&format!("manager: {}", plan(sample)), columns)]);
    }
    lines.push(clipped(&format!("last {}", sample.last_delta().as_deref().unwrap_or("delta: -")), columns));
    lines.push(String::new());
    let head = lines.len();
    for line in story.history().iter().rev() {
        let wrapped = wrapped(line, columns);
        if lines.len() + wrapped.len() > rows {
            break;
        }
        lines.splice(head..head, wrapped);
    }
    lines.iter().take(rows).map(|line| line.chars().take(columns).collect()).collect()
}

fn servers(sample: &Sample, columns: usize) -> Vec<String> {
    let mut table = Table::new();
    table.load_style(NOTHING).set_header(COLUMNS).add_rows(sample.servers.iter().map(row));
    let content: usize = table.column_max_content_widths().into_iter().map(usize::from).sum();
    let gap = if content + 2 * (COLUMNS.len() - 1) <= columns { 2 } else { 1 };
    for (at, column) in table.column_iter_mut().enumerate() {
        column.set_padding((0, gap));
        if at >= FIRST_NUMBER {
            column.set_cell_alignment(CellAlignment::Right);
        }
    }
    table.trim_fmt().lines().map(str::to_owned).collect()
}

fn row(server: &Server) -> [String; 9] {
    let status = server.status.clone().unwrap_or_default();
    let lfd = server.lfd.as_ref().map(|lfd| &lfd.status);
    let hears_gfd = lfd.and_then(|lfd| lfd.gfd_silent_ms).is_some_and(|silence| silence < GFD_SILENT_MS);
    [
        server.name.to_string(),
        format!("{:8}", server.state()),
        pulse(server.lfd_heartbeat(), lfd.is_some_and(|lfd| lfd.server.state == Health::Alive)),
        pulse(server.gfd_heartbeat(), hears_gfd),
        or_dash(server.counter),
        or_dash(status.revision),
        format!("{:.6}", or_dash(status.state_hash)),
        or_dash(status.checkpoint.map(|last| last.number)),
        or_dash(status.flushed),
    ]
}

/// The sign changes with every second heartbeat, so that polls at the heartbeats' own rate show it.
fn pulse(heartbeat: Option<u64>, beats: bool) -> String {
    match heartbeat {
        None => "-".to_owned(),
        Some(number) if !beats => format!("× {number}"),
        Some(number) if number % 4 < 2 => format!("● {number}"),
        Some(number) => format!("○ {number}"),
    }
}

/// Says what the manager does or waits for.
fn plan(sample: &Sample) -> String {
    let Some(manager) = &sample.manager else { return "no answer".to_owned() };
    let steps = [
        manager.doing.clone(),
        manager.next.as_ref().map(|next| next.change.clone()),
        manager.launch.first().map(|server| format!("launch {server}")),
        manager.waits.first().cloned(),
    ];
    steps.into_iter().flatten().next().unwrap_or_else(|| "nothing to do".to_owned())
}

/// Breaks a line at spaces, and indents the rest below its text.
fn wrapped(line: &Line, columns: usize) -> Vec<String> {
    let time = clock(line.time_ms);
    let indent = time.len();
    let width = u16::try_from(columns.saturating_sub(indent)).unwrap_or(u16::MAX);
    let mut table = Table::new();
    table.load_style(NOTHING).set_content_arrangement(ContentArrangement::Dynamic).set_width(width);
    table.add_row([clipped(&line.text, usize::MAX)]);
    let margins = [time.as_str()].into_iter().chain(std::iter::repeat(""));
    table.trim_fmt().lines().zip(margins).map(|(text, margin)| format!("{margin:indent$}{text}")).collect()
}
