//! Suggestions for misspelled words.

/// Maximum number of typing errors in a word. A word with more differences counts as a different
/// word.
fn max_typos(word: &str) -> usize {
    (word.chars().count() / 3).max(1)
}

/// Returns the word in `known` that is most similar to `word`, if one is similar enough.
pub(crate) fn nearest<'a>(word: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let max = max_typos(word);
    let typos = known.into_iter().map(|known| (strsim::osa_distance(word, known), known));
    typos.filter(|(typos, _)| *typos <= max).min_by_key(|(typos, _)| *typos).map(|(_, known)| known)
}

#[cfg(test)]
mod tests {
    use super::nearest;

    #[test]
    fn suggests_the_word_that_was_probably_meant() {
        let known = ["LISTEN", "TIMEOUT", "COUNTER"];
        assert_eq!(nearest("LISTEM", known), Some("LISTEN"));
        assert_eq!(nearest("TIEMOUT", known), Some("TIMEOUT"));
        assert_eq!(nearest("add", ["add"]), Some("add"));
        assert_eq!(nearest("room", ["add", "minus"]), None);
        assert_eq!(nearest("COLOUR", known), None);
    }
}
