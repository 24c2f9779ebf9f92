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
    let is_too_many = json.len() > MAX_VALUES && upper_bound(json) > MAX_VALUES && count(json) > MAX_VALUES;
    if is_too_many { Err(TooManyValues) } else { Ok(()) }
}

/// Like [`count`], but also counts the signs in strings. The compiler vectorises this, so it is many times as fast.
fn upper_bound(json: &[u8]) -> usize {
    let in_chunk =
        |chunk: &[u8]| chunk.iter().map(|byte| u8::from(matches!(byte, b',' | b'[' | b'{'))).sum::<u8>();
    json.chunks(128).map(|chunk| usize::from(in_chunk(chunk))).sum()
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
        assert_eq!(check(format!("{:?}", list(2 * MAX_VALUES)).as_bytes()), Ok(()));
    }
}
