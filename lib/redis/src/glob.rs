//! The patterns of `KEYS` and `SCAN`: `*`, `?`, `[a-z]`, `[^a-z]`, and `\` before a literal byte.

use crate::limits::MAX_KEY_BYTES;
use crate::reply::Reply;

/// Maximum size of a pattern. It can escape every byte of a key.
const MAX_PATTERN_BYTES: usize = 2 * MAX_KEY_BYTES;

pub(crate) fn check(pattern: &[u8]) -> Result<(), Reply> {
    match pattern.len() {
        ..=MAX_PATTERN_BYTES => Ok(()),
        bytes => Err(Reply::error(format!(
            "the pattern has {bytes} bytes, and may have at most {MAX_PATTERN_BYTES}"
        ))),
    }
}

/// The bytes with which every matching key begins.
pub(crate) fn prefix(mut pattern: &[u8]) -> Vec<u8> {
    let mut prefix = Vec::new();
    loop {
        match pattern {
            [] | [b'*' | b'?' | b'[', ..] => return prefix,
            [b'\\', literal, rest @ ..] | [literal, rest @ ..] => {
                prefix.push(*literal);
                pattern = rest;
            }
        }
    }
}

/// Whether `text` matches `pattern`. A pattern of more than 2 KiB matches nothing.
pub fn matches(pattern: &[u8], text: &[u8]) -> bool {
    pattern.len() <= MAX_PATTERN_BYTES && matches_counting(pattern, text, &mut 0)
}

/// Whether `text` matches `pattern`. Adds the number of bytes of the pattern that it read to `steps`.
///
/// When a part after a `*` does not match, only the last `*` can match more. So the steps are at most
/// the product of both lengths.
pub(crate) fn matches_counting(mut pattern: &[u8], mut text: &[u8], steps: &mut usize) -> bool {
    // What follows the last `*`, and the text that it has not matched yet.
    let mut retry: Option<(&[u8], &[u8])> = None;
    loop {
        let (matched, rest) = match (pattern, text) {
            ([], []) | ([b'*'], _) => return true,
            ([b'*', rest @ ..], _) => {
                *steps += 1;
                (pattern, retry) = (rest, Some((rest, text)));
                continue;
            }
            (_, []) => return false,
            ([], _) => (false, pattern),
            ([b'?', rest @ ..], _) => (true, rest),
            ([b'[', b'^', class @ ..], [byte, ..]) => {
                let (found, rest) = find_in_class(class, *byte);
                (!found, rest)
            }
            ([b'[', class @ ..], [byte, ..]) => find_in_class(class, *byte),
            ([b'\\', literal, rest @ ..] | [literal, rest @ ..], [byte, ..]) => (literal == byte, rest),
        };
        *steps += pattern.len() - rest.len();
        if matched {
            (pattern, text) = (rest, &text[1..]);
        } else if let Some((after_star, [_, unmatched @ ..])) = retry {
            (pattern, text, retry) = (after_star, unmatched, Some((after_star, unmatched)));
        } else {
            return false;
        }
    }
}

/// Whether a class contains `byte`, and the pattern after the class. The `]` may be missing.
fn find_in_class(mut class: &[u8], byte: u8) -> (bool, &[u8]) {
    let mut found = false;
    loop {
        let (first, last, rest) = match class {
            [] => return (found, class),
            [b']', rest @ ..] => return (found, rest),
            [b'\\', literal, rest @ ..] => (*literal, *literal, rest),
            [first, b'-', last, rest @ ..] => (*first, *last, rest),
            [literal, rest @ ..] => (*literal, *literal, rest),
        };
        found |= (first.min(last)..=first.max(last)).contains(&byte);
        class = rest;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_as_in_redis() {
        for (pattern, yes, no) in [
            ("", &[""][..], &["a"][..]),
            ("*", &["", "a", "ä\n"], &[]),
            ("h?llo", &["hello"], &["hllo", "heello", "hällo"]),
            ("h??llo", &["hällo"], &["hello"]),
            ("h*llo", &["hllo", "heeello", "hllollo"], &["hll", "hello!"]),
            ("*a*b", &["ab", "xaxbxb"], &["ba", "abx"]),
            ("a**", &["a", "ab"], &[""]),
            ("h[ae]llo", &["hello", "hallo"], &["hillo"]),
            ("h[^e]llo", &["hallo"], &["hello"]),
            ("h[a-c]", &["ha", "hb", "hc"], &["hd", "h-"]),
            ("h[c-a]", &["hb"], &["hd"]),
            ("h[a-]", &["ha", "h]"], &["hb", "h-"]),
            ("h[\\]]", &["h]"], &["h\\"]),
            ("h\\*", &["h*"], &["ha"]),
            ("h\\", &["h\\"], &["h"]),
            ("[", &[], &["["]),
            ("user:*:name", &["user:1:name"], &["user:1"]),
        ] {
            let pattern = pattern.as_bytes();
            for text in yes {
                assert!(matches(pattern, text.as_bytes()), "{} {text}", pattern.escape_ascii());
                assert!(text.as_bytes().starts_with(&prefix(pattern)));
            }
            for text in no {
                assert!(!matches(pattern, text.as_bytes()), "{} {text}", pattern.escape_ascii());
            }
        }
    }

    #[test]
    fn the_prefix_ends_before_the_first_wildcard() {
        assert_eq!(prefix(b"a\\*b?c*"), b"a*b");
    }

    #[test]
    fn many_stars_take_few_steps() {
        let mut steps = 0;
        assert!(!matches_counting(&b"*a".repeat(1_000), &b"a".repeat(999), &mut steps));
        assert!(steps <= 2_000, "{steps}");
    }
}
