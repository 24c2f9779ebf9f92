//! Quotes paths and names for the command lines that Quorate prints, so that people can paste them.

use std::ffi::OsStr;
use std::path::Path;

use crate::is_hidden;

/// Quotes a word, so that a POSIX shell passes it on unchanged. The result is one line of visible
/// characters.
///
/// ```
/// use quorate_text::shell::quote;
///
/// assert_eq!(quote("/var/lib/quorate"), "/var/lib/quorate");
/// assert_eq!(quote("my $data"), "'my $data'");
/// ```
pub fn quote(word: impl AsRef<OsStr>) -> String {
    let word = word.as_ref();
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_./:,=@%+".contains(c);
    match word.to_str().filter(|text| !text.contains(is_hidden)) {
        // zsh expands a leading `=`.
        Some(text) if !text.is_empty() && !text.starts_with('=') && text.chars().all(is_plain) => {
            text.to_owned()
        }
        Some(text) => format!("'{}'", text.replace('\'', r"'\''")),
        None => {
            // Quotes are escaped in octal too, so a shell without `$'…'` still sees one word.
            let escape = |byte: &u8| match char::from(*byte) {
                plain if is_plain(plain) => plain.to_string(),
                _ => format!("\\{byte:03o}"),
            };
            format!("$'{}'", word.as_encoded_bytes().iter().map(escape).collect::<String>())
        }
    }
}

/// Quotes a path. One that begins with `-` or `~` gets `./` in front, so that a program takes it
/// neither for a flag nor for a home directory.
pub fn path(path: impl AsRef<Path>) -> String {
    let path = path.as_ref();
    match path.as_os_str().as_encoded_bytes() {
        [b'-' | b'~', ..] => quote(Path::new(".").join(path)),
        _ => quote(path),
    }
}

/// Returns a flag with its quoted value: `--name S1`, or `--name=-x` if the value looks like a flag.
pub fn flag(flag: &str, value: &str) -> String {
    format!("{flag}{}{}", if value.starts_with('-') { '=' } else { ' ' }, quote(value))
}

/// Quotes a name that ends a command line. One that looks like a flag gets `--` in front.
pub fn last(name: &str) -> String {
    format!("{}{}", if name.starts_with('-') { "-- " } else { "" }, quote(name))
}

#[cfg(test)]
mod tests {
    use std::os::unix::ffi::OsStrExt as _;
    use std::process::Command;

    use super::*;

    #[test]
    fn a_shell_gets_each_word_back() {
        let texts =
            ["", "a b", "it's", "$(echo x)", "`echo x`", "a;b", "*", "~", "#", "!!", "\\", "grün", "{a,b}"];
        let hidden: [&[u8]; 4] = [b"a\n1'\n", b"\x1b[2J", b"\xff", "\u{202e}x".as_bytes()];
        for word in texts.map(str::as_bytes).into_iter().chain(hidden) {
            let quoted = quote(OsStr::from_bytes(word));
            assert!(!quoted.contains(is_hidden), "{quoted:?}");
            let echo =
                Command::new("bash").args(["-c", &format!("printf '<%s>' {quoted}")]).output().unwrap();
            assert_eq!(echo.stdout, [b"<", word, b">"].concat(), "{quoted}");
        }
    }

    #[test]
    fn a_value_never_looks_like_a_flag() {
        assert_eq!([path("-rf"), path("~/q"), path("a/-b")], ["./-rf", "'./~/q'", "a/-b"]);
        assert_eq!([flag("--name", "S1"), flag("--name", "-x")], ["--name S1", "--name=-x"]);
        assert_eq!([last("S1"), last("--yes")], ["S1", "-- --yes"]);
    }
}
