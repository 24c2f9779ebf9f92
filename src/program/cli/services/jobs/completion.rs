//! The file at `QUORATE_ON_COMPLETE`, through which a command attaches writes to its job's completion.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use quorate_api::batch::MAX_ATOMIC_COMMANDS;
use quorate_client::BatchCommand;
use serde_json::Value;

/// No request can be larger.
const MAX_BYTES: usize = 8 << 20;
/// The completion itself is one command of the batch.
const MAX_COMMANDS: usize = MAX_ATOMIC_COMMANDS - 1;

/// The file of one attempt. Dropping this deletes it.
pub(super) struct CompletionFile {
    path: PathBuf,
    /// Shows whether a deleted file had commands. Jobs that attach none also run on a full disk.
    opened: Option<File>,
}

impl CompletionFile {
    pub(super) fn new(dir: &Path, token: u64) -> Self {
        let path = dir.join(format!("on-complete-{token}"));
        Self { opened: File::create(&path).ok(), path }
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns all commands in the file, or the reason why the attempt must fail.
    pub(super) fn commands(&self) -> Result<Vec<BatchCommand>, String> {
        let was_written =
            || self.opened.as_ref().is_some_and(|file| file.metadata().is_ok_and(|file| file.len() > 0));
        let text = match fs::metadata(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound && !was_written() => return Ok(Vec::new()),
            // Opening a named pipe would block.
            Ok(file) if !file.is_file() => Err(io::Error::other("it is not a regular file")),
            Ok(file) if file.len() == 0 => return Ok(Vec::new()),
            _ => quorate_text::read(&self.path, MAX_BYTES),
        };
        let text = text.map_err(|error| format!("cannot read QUORATE_ON_COMPLETE: {error}"))?;
        let commands = parse(&text).map_err(|cause| {
            format!(
                "QUORATE_ON_COMPLETE is invalid: {cause}. Write lines such as {}",
                r#"{"counter":{"add":{"amount":1}}}"#
            )
        })?;
        match commands.len() {
            0..=MAX_COMMANDS => Ok(commands),
            count => {
                Err(format!("QUORATE_ON_COMPLETE has {count} commands, but the limit is {MAX_COMMANDS}"))
            }
        }
    }
}

impl Drop for CompletionFile {
    fn drop(&mut self) {
        // Fails if the file does not exist.
        let _ = fs::remove_file(&self.path);
    }
}

/// Parses items of a batch. One may span several lines, as `jq` prints it.
fn parse(text: &str) -> Result<Vec<BatchCommand>, String> {
    let items =
        serde_json::Deserializer::from_str(text).into_iter::<BTreeMap<String, BTreeMap<String, Value>>>();
    let mut commands = Vec::new();
    for (item, number) in items.zip(1_usize..) {
        let wrong = || format!("item {number} must name one service and one command");
        let (service, inner) = only_entry(item.map_err(|error| error.to_string())?).ok_or_else(wrong)?;
        let (command, body) = only_entry(inner).ok_or_else(wrong)?;
        commands.push(BatchCommand::new(service, command, body));
    }
    Ok(commands)
}

fn only_entry<T>(mut map: BTreeMap<String, T>) -> Option<(String, T)> {
    map.pop_first().filter(|_| map.is_empty())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const ADD: &str = r#"{"counter":{"add":{"amount":1}}}"#;

    #[test]
    fn white_space_does_not_matter() {
        let add = BatchCommand::new("counter", "add", json!({"amount": 1}));
        let text = format!("{ADD}\r\n\n{}", ADD.replace('{', "{\n"));
        assert_eq!(parse(&text), Ok(vec![add.clone(), add]));
    }

    #[test]
    fn one_invalid_item_rejects_the_file() {
        for item in
            ["add 1", "{}", r#"{"a":{}}"#, r#"{"a":{"b":{},"c":{}}}"#, r#"{"a":{"b":{}},"c":{}}"#, &ADD[..9]]
        {
            assert!(parse(&format!("{ADD}\n{item}\n")).is_err(), "{item}");
        }
    }

    #[test]
    fn the_limit_counts_only_attached_commands() {
        let dir = tempfile::tempdir().unwrap();
        let file = CompletionFile::new(dir.path(), 7);
        fs::write(file.path(), ADD.repeat(1_023)).unwrap();
        assert_eq!(file.commands().unwrap().len(), 1_023);
        fs::write(file.path(), ADD.repeat(1_024)).unwrap();
        assert!(file.commands().unwrap_err().ends_with("has 1024 commands, but the limit is 1023"));
    }

    #[test]
    fn a_deleted_file_fails_the_attempt_if_it_had_commands() {
        let dir = tempfile::tempdir().unwrap();
        for text in ["", ADD] {
            let file = CompletionFile::new(dir.path(), 7);
            fs::write(file.path(), text).unwrap();
            fs::remove_file(file.path()).unwrap();
            assert_eq!(file.commands().is_ok(), text.is_empty());
        }
    }

    #[test]
    fn a_restarted_attempt_inherits_no_commands() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(CompletionFile::new(dir.path(), 7).path(), ADD).unwrap();
        assert_eq!(CompletionFile::new(dir.path(), 7).commands(), Ok(Vec::new()));
    }
}
