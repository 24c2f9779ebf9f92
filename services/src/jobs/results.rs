//! Results that cannot be stored, because they are too long or not text.
//!
//! The work is done by then, so the job must not fail and run again. Its worker completes it with a
//! *placeholder* that gives the reason, and the query `result` answers with that reason instead of a result.

use super::MAX_RESULT_BYTES;

/// Begins a placeholder. The Python and TypeScript workers write the same text.
const PLACEHOLDER: &str = "\0quorate: result not stored: ";
/// Ends a result that a worker of release 0.6.0 has cut.
const TRUNCATED: &str = "\n[truncated]";

/// Returns the text with which a worker completes a job whose handler has returned `result`: the result itself,
/// or a placeholder.
pub fn storable_result(result: Vec<u8>) -> String {
    if result.len() > MAX_RESULT_BYTES {
        return format!("{PLACEHOLDER}it is longer than {MAX_RESULT_BYTES} bytes");
    }
    String::from_utf8(result).unwrap_or_else(|_| format!("{PLACEHOLDER}it is not UTF-8"))
}

/// Returns why a job has no result, if `stored` only stands in for one.
pub(super) fn why_not_stored(stored: &str) -> Option<&str> {
    // Such a worker has cut between two characters, or sent only the mark. A shorter text is the handler's own.
    let is_full = stored.len() > MAX_RESULT_BYTES - 4;
    if stored == TRUNCATED || (is_full && stored.ends_with(TRUNCATED)) {
        return Some("it was too long");
    }
    stored.strip_prefix(PLACEHOLDER)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_result_is_read_exactly_or_not_at_all() {
        for exact in ["", "\0", "a\u{fffd}", "log\n[truncated]", &"x".repeat(MAX_RESULT_BYTES)] {
            assert_eq!(storable_result(exact.into()), exact);
            assert_eq!(why_not_stored(exact), None);
        }
        for unfit in [vec![b'x'; MAX_RESULT_BYTES + 1], vec![b'a', 0xff]] {
            assert!(why_not_stored(&storable_result(unfit)).is_some());
        }
        for cut in [TRUNCATED.to_owned(), "€".repeat(21_841) + TRUNCATED] {
            assert!(why_not_stored(&cut).is_some());
        }
    }
}
