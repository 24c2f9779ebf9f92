//! Log ids in the text form of the API: `term-index`.

use quorate_machine::number::{self, Whole as _};
use quorate_storage::raft_types::{LogId, log_id, term_of};

/// Formats a log id. `0-0` stands for `None`.
pub(crate) fn show_log_id(id: Option<&LogId>) -> String {
    id.map_or_else(|| "0-0".to_owned(), |id| format!("{}-{}", term_of(id), id.index))
}

/// Parses a log id; `None` if the text is not one.
pub(crate) fn parse_log_id(text: &str) -> Option<LogId> {
    let (term, index) = text.split_once('-')?;
    let whole = |text| number::parse(text, &u64::ALL).ok();
    Some(log_id(whole(term)?, whole(index)?))
}
