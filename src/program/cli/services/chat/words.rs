//! Parses a line of the chat: a message or a command.

use quorate_text::{is_hidden, trim};

pub(super) const HELP: &str = "\
text                     send the text to everyone
>> NAME: text            send the text only to NAME
/list [PATTERN]          list accounts; PATTERN is a regular expression for the start of the name
/history [NAME] [N]      show the last N messages (default 20), or those from and to NAME, and how
                         many accounts received and read them
/forget DEVICE           remove one of your devices
/delete NAME             delete your account; with --admin, any account
/logout                  log out, and keep the account
//text                   send /text";

/// A line of input.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Command<'a> {
    /// An empty line.
    Nothing,
    /// A message to one account, or to everyone.
    Say {
        to: Option<&'a str>,
        text: &'a str,
    },
    List(Option<&'a str>),
    History {
        with: Option<&'a str>,
        limit: Option<u32>,
    },
    Delete(&'a str),
    Forget(&'a str),
    Help,
    Logout,
}

impl<'a> Command<'a> {
    /// Parses a line. The error is a text for the user.
    pub(super) fn parse(line: &'a str) -> Result<Self, String> {
        let line = trim(line);
        if line.is_empty() {
            return Ok(Self::Nothing);
        }
        let visible = line.trim_start_matches(is_unseen);
        if looks_private(line) {
            let parts = visible.strip_prefix(">>").and_then(|private| private.split_once(':'));
            let parts = parts.map(|(to, text)| (trim(to), trim(text)));
            return match parts {
                Some((to, text)) if !to.is_empty() && !text.is_empty() => {
                    Ok(Self::Say { to: Some(to), text })
                }
                _ => Err("not sent: a private message has the form >> NAME: text".to_owned()),
            };
        }
        let Some(command) = visible.strip_prefix('/') else {
            return Ok(Self::Say { to: None, text: line });
        };
        if command.starts_with('/') {
            return Ok(Self::Say { to: None, text: command });
        }
        let mut words = command.split_whitespace();
        let name = words.next().unwrap_or_default();
        let rest: Vec<&str> = words.collect();
        match (name, &rest[..]) {
            ("list", []) => Ok(Self::List(None)),
            ("list", [pattern]) => Ok(Self::List(Some(pattern))),
            ("history", []) => Ok(Self::History { with: None, limit: None }),
            ("history", [one]) => match one.parse() {
                Ok(0) => Err("/history N: N must be a number from 1".to_owned()),
                Ok(limit) => Ok(Self::History { with: None, limit: Some(limit) }),
                Err(_) => Ok(Self::History { with: Some(one), limit: None }),
            },
            ("history", [with, limit]) => match limit.parse() {
                Ok(limit @ 1..) => Ok(Self::History { with: Some(with), limit: Some(limit) }),
                _ => Err(format!("/history NAME N: N must be a number from 1, not {limit}")),
            },
            ("delete", [name]) => Ok(Self::Delete(name)),
            ("forget", [device]) => Ok(Self::Forget(device)),
            ("logout" | "quit" | "exit", []) => Ok(Self::Logout),
            ("help", []) => Ok(Self::Help),
            ("list" | "history" | "delete" | "forget" | "logout" | "help", _) => {
                Err(format!("wrong arguments for /{name}; /help shows the right ones"))
            }
            _ => Err(format!(
                "not sent: unknown command /{name}. /help lists the commands. To send the text, type //{name}"
            )),
        }
    }
}

fn is_unseen(character: char) -> bool {
    character.is_whitespace() || is_hidden(character)
}

/// Whether the user may have meant `>>`. Such a line must never go to everyone.
fn looks_private(line: &str) -> bool {
    let mut seen = line.chars().filter(|character| !is_unseen(*character));
    [seen.next(), seen.next()].iter().all(|character| matches!(character, Some('>' | '＞')))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_messages_and_commands() {
        let parse = |line| Command::parse(line).unwrap();
        assert_eq!(parse("hello, all"), Command::Say { to: None, text: "hello, all" });
        assert_eq!(parse(">> ada: hello: you"), Command::Say { to: Some("ada"), text: "hello: you" });
        assert_eq!(parse(">>ada:hello"), Command::Say { to: Some("ada"), text: "hello" });
        assert_eq!(parse("//shrug"), Command::Say { to: None, text: "/shrug" });
        assert_eq!(parse("  "), Command::Nothing);
        assert_eq!(parse("/list a.*"), Command::List(Some("a.*")));
        assert_eq!(parse("/history"), Command::History { with: None, limit: None });
        assert_eq!(parse("/history 5"), Command::History { with: None, limit: Some(5) });
        assert_eq!(parse("/history ada 5"), Command::History { with: Some("ada"), limit: Some(5) });
        assert_eq!(parse("/delete ada"), Command::Delete("ada"));
        assert_eq!(parse("/logout"), Command::Logout);
        for mistake in [
            ">> ada",
            ">> : text",
            ">> ada:",
            "/nothing",
            "/delete",
            "/history ada x",
            "/history 0",
            "/list a b",
            "/",
        ] {
            assert!(Command::parse(mistake).is_err(), "{mistake}");
        }
    }

    #[test]
    fn a_line_that_looks_private_never_goes_to_everyone() {
        for before in [" ", "\t", "\u{feff}", "\u{a0}", "\u{3000}", "\u{200b} \u{202a}", "\0"] {
            let line = format!("{before}>> ada: secret \r");
            assert_eq!(Command::parse(&line), Ok(Command::Say { to: Some("ada"), text: "secret" }));
            assert_eq!(Command::parse(&format!("{before}/logout")), Ok(Command::Logout));
        }
        for line in ["> > ada: secret", "＞＞ ada： secret", ">\u{200b}> ada: secret", " >> ada secret"] {
            assert!(Command::parse(line).unwrap_err().starts_with("not sent"), "{line}");
        }
        assert_eq!(Command::parse(" > a quote "), Ok(Command::Say { to: None, text: "> a quote" }));
    }
}
