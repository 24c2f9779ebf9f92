//! Limits the number of values in a JSON text before it is decoded.
//!
//! A value of two bytes can take hundreds in memory, so the size of a body says little about its cost. Every
//! server decodes a logged command, even one that it then refuses.

/// Maximum number of list items and object fields in one text, at any depth.
const MAX_VALUES: usize = 1 << 17;

/// The text has too many values.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the JSON has more than {} items and fields; send less at once", MAX_VALUES)]
pub struct TooManyValues;

/// Checks the number of values in `json`, which need not be valid.
///
/// # Errors
/// If there are too many.
pub fn check(json: &[u8]) -> Result<(), TooManyValues> {
    if json.len() > MAX_VALUES && count(json) > MAX_VALUES { Err(TooManyValues) } else { Ok(()) }
}

/// Counts the signs after which an item or a field can begin.
fn count(json: &[u8]) -> usize {
    let mut values = 0;
    let mut is_in_string = false;
    let mut bytes = json.iter().copied();
    while let Some(byte) = bytes.next() {
        match byte {
            b'"' => is_in_string = !is_in_string,
            b'\\' => {
                bytes.next();
            }
            b',' | b'[' | b'{' if !is_in_string => values += 1,
            _ => {}
        }
    }
    values
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_signs_outside_of_strings_count() {
        assert_eq!(count(br#"{"a":[1,2],"b":"[{,\",\\","c":0}"#), 5);
        let list = |items: usize| format!("[{}0]", "0,".repeat(items - 1));
        assert_eq!(check(list(MAX_VALUES).as_bytes()), Ok(()));
        assert_eq!(check(list(MAX_VALUES + 1).as_bytes()), Err(TooManyValues));
    }
}
