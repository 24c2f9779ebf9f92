//! Recognises tokens in text, so that they stay out of logs, deltas and errors.
//!
//! A token is `q1.SECRET` for a caller, or `q1.HASH.SECRET` for a server that joins. Each part has
//! 43 characters of base64url. A token that was cut off counts too, because little is left to guess.
//! A name such as `q1.revenue_by_region` does not.

use std::borrow::Cow;
use std::ops::Range;

/// What [`redact`] puts in the place of a token.
pub const REDACTED: &str = "q1.[redacted]";

const PREFIX: &[u8] = b"q1.";
/// The length of a whole secret, in characters.
const WHOLE: usize = 43;
/// From this length on, a mix of both cases counts as the start of a secret.
const PARTIAL: usize = 32;

/// Whether a token stands anywhere in the text. The text may be a part of an encoded command.
pub fn contains(text: impl AsRef<[u8]>) -> bool {
    find(text.as_ref()).is_some()
}

/// Checks a text that is about to enter the log. `what` names it, such as "a session's name".
///
/// # Errors
/// A message without the text, if it contains a token.
pub fn refuse(what: &str, text: &str) -> Result<(), String> {
    if !contains(text) {
        return Ok(());
    }
    Err(format!(
        "{what} contains what looks like the secret of a token, and the log would show it: nothing was \
         done. Check the order of the arguments"
    ))
}

/// Replaces each token in the text by [`REDACTED`]. JSON stays valid.
///
/// ```
/// let text = "there is no token q1.Zm9vYmFyZm9vYmFyZm9vYmFyZm9vYmFyZm9vYmFyZm8.";
/// assert_eq!(quorate_machine::secrets::redact(text), "there is no token q1.[redacted].");
/// ```
pub fn redact(text: &str) -> Cow<'_, str> {
    let mut clean = String::new();
    let mut rest = text;
    while let Some(token) = find(rest.as_bytes()) {
        clean.extend([&rest[..token.start], REDACTED]);
        rest = &rest[token.end..];
    }
    if clean.is_empty() { Cow::Borrowed(text) } else { Cow::Owned(clean + rest) }
}

/// The place of the first token.
fn find(text: &[u8]) -> Option<Range<usize>> {
    let mut starts = text.windows(PREFIX.len()).enumerate().filter(|(_, word)| *word == PREFIX);
    starts.find_map(|(start, _)| {
        let first = part(&text[start + PREFIX.len()..]);
        let is_mixed = first.iter().any(u8::is_ascii_uppercase) && first.iter().any(u8::is_ascii_lowercase);
        if first.len() < if is_mixed { PARTIAL } else { WHOLE } {
            return None;
        }
        // More parts follow in a token for servers, and if tokens were pasted without a gap.
        let mut end = start + PREFIX.len() + first.len();
        while let Some(next) = text[end..].strip_prefix(b".").map(part).filter(|next| !next.is_empty()) {
            end += 1 + next.len();
        }
        Some(start..end)
    })
}

/// The characters of base64url with which the text begins.
fn part(text: &[u8]) -> &[u8] {
    let is_inside = |byte: &&u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    &text[..text.iter().take_while(is_inside).count()]
}

#[cfg(test)]
mod tests {
    use super::*;

    const PART: &str = "Zm9vYmFy-m9vYmFyZm9v_mFyZm9vYmFyZm9vYmFyZm8";

    #[test]
    fn tokens_are_found_wherever_they_stand() {
        let tokens = [
            format!("q1.{PART}"),
            format!("q1.{PART}.{PART}"),
            format!("q1.{PART}q1.{PART}"),
            format!("q1.{}", &PART[..PARTIAL]),
            format!("q1.{}", "A".repeat(WHOLE)),
        ];
        for token in tokens {
            for text in ["@", "é@é", "Bearer%20@&a=@", "{\"name\":\"@\"}", "q1.@.", "/v1/tokens/@/rotate"] {
                let leaked = text.replace('@', &token);
                assert!(contains(&leaked), "{leaked}");
                assert_eq!(redact(&leaked), text.replace('@', REDACTED));
            }
        }
    }

    #[test]
    fn names_and_fingerprints_are_no_tokens() {
        for text in ["", "q1.", "q1.SECRET", "q1.revenue_by_region_and_by_product_line", PART, REDACTED] {
            assert!(!contains(text), "{text}");
            assert_eq!(redact(text), text);
        }
    }
}
