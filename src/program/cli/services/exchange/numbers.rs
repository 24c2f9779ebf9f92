//! Reads numbers as spreadsheets write them: `1,234.50`, `1.234,50`, `1 234,5`, `1'234.50`.
//!
//! `1,234` and `1.234` have two readings. Such a number is read only if the other numbers of its file
//! show the decimal separator. `1.23E+11` is an error, because the spreadsheet has rounded it.

/// The decimal separators. In each case, the other one may separate thousands.
const POINTS: [char; 2] = ['.', ','];
/// These always separate thousands.
const GAPS: [char; 6] = [' ', '\u{a0}', '\u{202f}', '\u{2009}', '\'', '’'];

/// The decimal separator of a file, if its numbers show exactly one.
#[derive(Debug, Clone, Copy)]
pub(super) struct Notation(Option<char>);

impl Notation {
    pub(super) fn of<'a>(numbers: impl Iterator<Item = &'a str>) -> Self {
        let mut shown = numbers.filter_map(|text| match POINTS.map(|point| plain(text, point)) {
            [Some(_), None] => Some(POINTS[0]),
            [None, Some(_)] => Some(POINTS[1]),
            _ => None,
        });
        Self(shown.next().filter(|first| shown.all(|point| point == *first)))
    }

    /// Returns the number as digits, with a decimal point if it has a fraction.
    pub(super) fn read(self, text: &str) -> Result<String, String> {
        match (POINTS.map(|point| plain(text, point)), self.0) {
            ([None, None], _) => {
                Err("is not a number in plain digits; write it without a sign, exponent or unit".to_owned())
            }
            ([Some(one), Some(other)], None) if one != other => Err(format!(
                "is ambiguous: it may be {one} or {other}. Write it without a thousands separator, and with at \
                 most two decimals"
            )),
            ([Some(_), Some(number)], Some(',')) | ([Some(number), _] | [None, Some(number)], _) => {
                Ok(number)
            }
        }
    }
}

/// Reads a number with the decimal separator `point`. The result has no zeros at the end of its fraction.
fn plain(text: &str, point: char) -> Option<String> {
    let (whole, fraction) = text.split_once(point).unwrap_or((text, "0"));
    let groups: Vec<&str> = whole.split(|c| POINTS.contains(&c) || GAPS.contains(&c)).collect();
    let is_digits = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    let is_grouped_well = match groups[..] {
        // India has groups of two: 1,23,456.
        [first, ref middle @ .., last] => {
            first.len() <= 3
                && !first.starts_with('0')
                && middle.iter().all(|group| matches!(group.len(), 2 | 3))
                && last.len() == 3
        }
        _ => true,
    };
    let mut separators = whole.chars().filter(|c| !c.is_ascii_digit());
    let is_uniform = separators.next().is_none_or(|first| separators.all(|other| other == first));
    if !(is_grouped_well && is_uniform && is_digits(fraction) && groups.iter().copied().all(is_digits)) {
        return None;
    }
    Some(match fraction.trim_end_matches('0') {
        "" => groups.concat(),
        fraction => format!("{}.{fraction}", groups.concat()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads the first number of a file.
    fn read(numbers: &[&str]) -> Result<String, String> {
        Notation::of(numbers.iter().copied()).read(numbers[0])
    }

    #[test]
    fn a_number_with_one_reading_is_read() {
        for text in ["1234.5", "1234,50", "1,234.50", "1.234,5", "1\u{a0}234,50", "1'234.50", "1234.500"] {
            assert_eq!(read(&[text]).as_deref(), Ok("1234.5"), "{text}");
        }
        for text in ["1234567", "1,234,567", "1.234.567", "1 234 567", "12,34,567", "1234567.00"] {
            assert_eq!(read(&[text]).as_deref(), Ok("1234567"), "{text}");
        }
        assert_eq!(read(&["0,500"]).as_deref(), Ok("0.5"));
        for text in
            ["", "-1", "(1)", "1.25E+3", "12 50", "1,2,3", "1.234.5", "1,23.45", "1.2.2024", "5%", "1."]
        {
            assert!(read(&[text]).unwrap_err().contains("not a number"), "{text}");
        }
    }

    #[test]
    fn a_number_with_two_readings_needs_the_other_numbers() {
        for (numbers, read_as) in [
            (["1,250", "0.5"], "1250"),
            (["1,250", "0,5"], "1.25"),
            (["1.250", "0,5"], "1250"),
            (["1.250", "1,000,000"], "1.25"),
        ] {
            assert_eq!(read(&numbers).as_deref(), Ok(read_as), "{numbers:?}");
        }
        for numbers in [&["1,250"][..], &["1.000", "7", "2.500"], &["1,250", "0.5", "0,5"]] {
            assert!(read(numbers).unwrap_err().contains("ambiguous"), "{numbers:?}");
        }
    }
}
