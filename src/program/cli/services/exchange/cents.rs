//! Converts prices between cents and texts such as `12.50`.

/// Parses a price such as `12.50`, `12.5` or `12`, and returns cents.
pub(super) fn parse(text: &str) -> Result<u64, String> {
    let wrong = || format!("`{text}` is not a price from 0.01 to {}, such as 12.50", show(u64::MAX));
    let (whole, part) = text.split_once('.').unwrap_or((text, "0"));
    let digits = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    if !digits(whole) || !digits(part) || part.len() > 2 {
        return Err(wrong());
    }
    let cents: u64 = format!("{part:0<2}").parse().map_err(|_| wrong())?;
    let whole: u64 = whole.parse().map_err(|_| wrong())?;
    whole.checked_mul(100).and_then(|all| all.checked_add(cents)).ok_or_else(wrong)
}

/// Formats cents as a price, such as `12.50`.
pub(super) fn show(cents: u64) -> String {
    format!("{}.{:02}", cents / 100, cents % 100)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_and_formats_prices() {
        for (text, cents) in [("12.50", 1250), ("12.5", 1250), ("12", 1200), ("0.01", 1), ("0", 0)] {
            assert_eq!(parse(text), Ok(cents));
        }
        for cents in [0, 9, 10, 99, 100, 1250, u64::MAX] {
            assert_eq!(parse(&show(cents)), Ok(cents));
        }
        for wrong in ["", ".", "1.", ".5", "1.234", "-1", "1,5", "x", "184467440737095517", "1.+5"] {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
    }
}
