//! The arithmetic of `INCRBYFLOAT`.
//!
//! Redis on x86-64 adds two `long double`s, which have 64 significant bits, and prints 17 decimal
//! places. So 0.1 + 0.2 is 0.3, which it would not be in an `f64`. This module gets the same digits
//! with whole numbers, so replicas on different processors agree.

use std::ops::RangeInclusive;

use num_bigint::{BigInt, BigUint, Sign};

use crate::reply::Reply;

/// The significant bits of a number.
const PRECISION: u64 = 64;
/// A number that is not 0 is below 2 to one of these powers, and at least half of that.
const MAGNITUDES: RangeInclusive<i64> = -16_445..=16_384;
/// The decimal places of a result, before trailing zeros are removed.
const PLACES: u32 = 17;
/// Maximum size of the text of a number.
const MAX_TEXT_BYTES: usize = 5 * 1024 - 1;
/// Beyond this power of 10, no text of that size is within [`MAGNITUDES`].
const MAX_DECIMAL_EXPONENT: u64 = 10_100;
/// Beyond this power of 2, likewise.
const MAX_BINARY_EXPONENT: u64 = 4 * MAX_DECIMAL_EXPONENT;

/// Adds two numbers that are given as texts, and returns the text of the sum. Adds a measure of the
/// work to `steps`.
pub(crate) fn add(left: &[u8], right: &[u8], steps: &mut usize) -> Result<String, Reply> {
    let invalid = || Reply::error("value is not a valid float");
    let infinite = || Reply::error("increment would produce NaN or Infinity");
    match (parse(left, steps).ok_or_else(invalid)?, parse(right, steps).ok_or_else(invalid)?) {
        (Number::Finite(left), Number::Finite(right)) => {
            let sum = left.plus(&right);
            if sum.magnitude() > *MAGNITUDES.end() { Err(infinite()) } else { Ok(sum.text()) }
        }
        _ => Err(infinite()),
    }
}

enum Number {
    Finite(Float),
    Infinite,
}

/// `significand` times 2 to the power of `exponent`.
#[derive(Default)]
struct Float {
    significand: BigInt,
    exponent: i64,
}

impl Float {
    /// Rounds to [`PRECISION`].
    fn new(sign: Sign, significand: BigUint, exponent: i64) -> Self {
        let excess = significand.bits().saturating_sub(PRECISION);
        let significand = BigInt::from_biguint(sign, shift_rounding(significand, excess));
        Self { significand, exponent: exponent + excess as i64 }
    }

    fn magnitude(&self) -> i64 {
        self.significand.bits() as i64 + self.exponent
    }

    fn plus(&self, other: &Self) -> Self {
        let exponent = self.exponent.min(other.exponent);
        let aligned = |float: &Self| &float.significand << (float.exponent - exponent);
        let (sign, sum) = (aligned(self) + aligned(other)).into_parts();
        Self::new(sign, sum, exponent)
    }

    fn text(&self) -> String {
        let scaled = (self.significand.magnitude() * 10_u64.pow(PLACES)) << self.exponent.max(0);
        let scaled = shift_rounding(scaled, self.exponent.min(0).unsigned_abs());
        let sign = if self.significand.sign() == Sign::Minus && scaled.bits() > 0 { "-" } else { "" };
        let digits = format!("{scaled:0width$}", width = PLACES as usize + 1);
        let (whole, fraction) = digits.split_at(digits.len() - PLACES as usize);
        match fraction.trim_end_matches('0') {
            "" => format!("{sign}{whole}"),
            fraction => format!("{sign}{whole}.{fraction}"),
        }
    }
}

/// Divides by 2 to the power of `bits`. Rounds to the nearest number, and a tie to the even one.
fn shift_rounding(number: BigUint, bits: u64) -> BigUint {
    let Some(half) = bits.checked_sub(1) else { return number };
    let is_tie = number.trailing_zeros() == Some(half);
    let rounds_up = number.bit(half) && (!is_tie || number.bit(bits));
    (number >> bits) + u8::from(rounds_up)
}

/// Parses what C's `strtold` accepts, but no spaces, no NaN, and no number that is out of range.
fn parse(text: &[u8], steps: &mut usize) -> Option<Number> {
    let text =
        std::str::from_utf8(text).ok().filter(|text| text.len() <= MAX_TEXT_BYTES)?.to_ascii_lowercase();
    let (sign, text) = split_sign(&text);
    if matches!(text, "inf" | "infinity") {
        return Some(Number::Infinite);
    }
    let (radix, mark, text) = text.strip_prefix("0x").map_or((10, 'e', text), |rest| (16, 'p', rest));
    let (digits, exponent) = text.split_once(mark).unwrap_or((text, "0"));
    let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
    let digits = [whole, fraction].concat();
    if !digits.chars().all(|digit| digit.is_digit(radix)) {
        return None;
    }
    let (significand, exponent) =
        (BigUint::parse_bytes(digits.as_bytes(), radix)?, parse_exponent(exponent)?);
    if significand.bits() == 0 {
        return Some(Number::Finite(Float::default()));
    }
    let exponent = exponent - fraction.len() as i64 * if radix == 16 { 4 } else { 1 };
    if exponent.unsigned_abs() > if radix == 16 { MAX_BINARY_EXPONENT } else { MAX_DECIMAL_EXPONENT } {
        return None;
    }
    // The arithmetic on numbers of n digits takes up to n * n steps, on many digits at a time.
    let size = digits.len() + exponent.unsigned_abs() as usize;
    *steps += size * size / 128;
    let float = if radix == 16 {
        Float::new(sign, significand, exponent)
    } else {
        decimal(sign, significand, exponent)
    };
    MAGNITUDES.contains(&float.magnitude()).then_some(Number::Finite(float))
}

fn split_sign(text: &str) -> (Sign, &str) {
    match text.strip_prefix('-') {
        Some(rest) => (Sign::Minus, rest),
        None => (Sign::Plus, text.strip_prefix('+').unwrap_or(text)),
    }
}

/// Parses an exponent of any length. One beyond 32 bits becomes the largest that fits.
fn parse_exponent(text: &str) -> Option<i64> {
    let (sign, digits) = split_sign(text);
    if digits.is_empty() || !digits.bytes().all(|digit| digit.is_ascii_digit()) {
        return None;
    }
    let size = i64::from(digits.parse().unwrap_or(u32::MAX));
    Some(if sign == Sign::Minus { -size } else { size })
}

/// The number that is nearest to `significand` times 10 to the power of `exponent`.
fn decimal(sign: Sign, significand: BigUint, exponent: i64) -> Float {
    let power = BigUint::from(10_u8).pow(exponent.unsigned_abs() as u32);
    if exponent >= 0 {
        return Float::new(sign, significand * power, 0);
    }
    // The quotient gets more bits than are kept. Its last one records a remainder, which breaks a tie.
    let shift = power.bits() + PRECISION + 2;
    let dividend = significand << shift;
    let mut quotient = &dividend / &power;
    if &quotient * power != dividend {
        quotient.set_bit(0, true);
    }
    Float::new(sign, quotient, -(shift as i64))
}
