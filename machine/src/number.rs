//! Parses whole numbers that people write, with clear error messages.

use std::fmt::Display;
use std::ops::RangeInclusive;
use std::str::FromStr;

/// An integer type.
pub trait Whole: Copy + Display + FromStr + PartialOrd {
    /// The whole range of the type.
    const ALL: RangeInclusive<Self>;
}

macro_rules! whole {
    ($($kind:ty)*) => {$(
        impl Whole for $kind {
            const ALL: RangeInclusive<Self> = Self::MIN..=Self::MAX;
        }
    )*};
}

whole! { u8 u16 u32 u64 u128 usize i8 i16 i32 i64 i128 }

/// Parses a whole number: an optional minus sign, then digits. Unlike Rust's parser, it rejects a
/// plus sign, and its errors name the accepted range.
///
/// # Errors
/// A message with the text and the accepted range.
pub fn parse<T: Whole>(text: &str, range: &RangeInclusive<T>) -> Result<T, String> {
    let digits = text.strip_prefix('-').unwrap_or(text);
    let number = if digits.bytes().all(|byte| byte.is_ascii_digit()) { text.parse().ok() } else { None };
    let number = number.filter(|number| range.contains(number));
    number.ok_or_else(|| format!("`{text}` is not {}", expected(range)))
}

/// Parses a number that is not negative.
pub fn whole(text: &str) -> Option<u64> {
    parse(text, &u64::ALL).ok()
}

/// Parses a number of bytes, such as `1048576`, `256MiB` or `1GB`.
///
/// # Errors
/// A message with the text and the accepted units.
pub fn bytes(text: &str) -> Result<u64, String> {
    let fail = || {
        format!(
            "`{text}` is not a number of bytes from 0 to {}, such as 1048576, 256MiB or 1GB (units: B, KiB, \
             MiB, GiB, kB, MB, GB)",
            u64::MAX
        )
    };
    let (number, unit) = crate::span::split_unit(text);
    let factor: u64 = match unit {
        "" | "B" => 1,
        "KiB" => 1 << 10,
        "MiB" => 1 << 20,
        "GiB" => 1 << 30,
        "kB" | "KB" => 1_000,
        "MB" => 1_000_000,
        "GB" => 1_000_000_000,
        _ => return Err(fail()),
    };
    let number = parse(number, &u64::ALL).map_err(|_| fail())?;
    number.checked_mul(factor).ok_or_else(fail)
}

/// Describes the numbers that [`parse`] accepts.
pub fn expected<T: Whole>(range: &RangeInclusive<T>) -> String {
    format!("a whole number from {} to {}", range.start(), range.end())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_digits_within_a_range() {
        assert_eq!(parse("18446744073709551615", &u64::ALL), Ok(u64::MAX));
        assert_eq!(parse("-9223372036854775808", &i64::ALL), Ok(i64::MIN));
        assert_eq!(parse("7", &(1..=9_u32)), Ok(7));
        for bad in [
            "",
            "-",
            "+1",
            " 1",
            "1 ",
            "0x1",
            "1_000",
            "1.0",
            "five",
            "10",
            "0",
            "-1",
            "99999999999999999999",
        ] {
            let error = parse(bad, &(1..=9_u32)).unwrap_err();
            assert_eq!(error, format!("`{bad}` is not a whole number from 1 to 9"));
        }
    }
}
