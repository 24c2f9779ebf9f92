//! Command lines that work on a node as they are printed.

use std::path::Path;

use quorate_text::shell;

/// The data directory of the systemd unit. Commands find it without `--data`.
pub(super) const SYSTEM_DATA: &str = "/var/lib/quorate";
/// The commands that find the cluster and its keys with `--data`.
const OF_ADMINISTRATORS: [&str; 8] =
    ["cluster ", "backup ", "doctor", "token ", "node token", "node dashboard", "rm explain", "recover plan"];
/// Those among them whose `--data` is a directory to create.
const FOUNDING: [&str; 2] = ["cluster init", "cluster restore"];

/// Adds `--data` to each administrator's command that `text` has between backticks.
pub fn with_data(text: &str, dir: &Path) -> String {
    let needs_data = |words: &str| {
        let is_among = |commands: &[&str]| commands.iter().any(|command| words.starts_with(command));
        is_among(&OF_ADMINISTRATORS)
            && !is_among(&FOUNDING)
            && !words.contains("--data")
            && !words.contains("DIR")
    };
    let complete = |part: &str| {
        if dir == Path::new(SYSTEM_DATA) || !part.strip_prefix("quorate ").is_some_and(needs_data) {
            return part.to_owned();
        }
        let (flags, operands) = part.split_at(part.find(" -- ").unwrap_or(part.len()));
        format!("{flags} --data {}{operands}", shell::path(dir))
    };
    Vec::from_iter(text.split('`').map(complete)).join("`")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_commands_that_ask_the_cluster_get_the_directory() {
        let complete = |text| with_data(text, Path::new("/a b"));
        assert_eq!(complete("see `quorate doctor`."), "see `quorate doctor --data '/a b'`.");
        assert_eq!(
            complete("`quorate cluster remove -- -x`"),
            "`quorate cluster remove --data '/a b' -- -x`"
        );
        for kept in ["`quorate cluster restore`", "`quorate login`", "`quorate recover plan DIR…`", "`df`"]
        {
            assert_eq!(complete(kept), kept);
        }
    }
}
