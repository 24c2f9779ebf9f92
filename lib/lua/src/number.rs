//! Prints numbers as Lua, cjson and Redis do.

/// Prints `number` like `%.{digits}g`. `digits` is at least 1.
pub(crate) fn general(number: f64, digits: usize) -> String {
    if !number.is_finite() {
        let sign = if number.is_sign_negative() { "-" } else { "" };
        return format!("{sign}{}", if number.is_nan() { "nan" } else { "inf" });
    }
    let scientific = format!("{number:.*e}", digits - 1);
    let (mantissa, exponent) = scientific.split_once('e').expect("the format has an exponent");
    let exponent: isize = exponent.parse().expect("an exponent is an integer");
    match (digits - 1).checked_add_signed(-exponent) {
        Some(decimals) if exponent >= -4 => {
            without_trailing_zeros(&format!("{number:.decimals$}")).to_owned()
        }
        _ => format!("{}e{exponent:+03}", without_trailing_zeros(mantissa)),
    }
}

/// Prints `number` as Redis 7.2 does: with the fewest digits that read back as the same number.
pub(crate) fn shortest(number: f64) -> String {
    if !number.is_finite() {
        return general(number, 1);
    }
    if number.fract() == 0.0 && number.abs() <= (i64::MAX / 2) as f64 {
        return (number as i64).to_string();
    }
    let scientific = format!("{number:e}");
    let (mantissa, exponent) = scientific.split_once('e').expect("the format has an exponent");
    let exponent: isize = exponent.parse().expect("an exponent is an integer");
    let digits = mantissa.bytes().filter(u8::is_ascii_digit).count().cast_signed();
    let decimals = digits - 1 - exponent;
    let is_plain = if decimals <= 0 { exponent < digits + 7 } else { decimals < 7 || exponent.abs() < 4 };
    if is_plain { number.to_string() } else { format!("{mantissa}e{exponent:+}") }
}

fn without_trailing_zeros(decimal: &str) -> &str {
    if decimal.contains('.') { decimal.trim_end_matches('0').trim_end_matches('.') } else { decimal }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    #[test]
    fn the_shortest_form_is_that_of_redis() {
        for text in
            ["0.1", "-2.5", "0.30000000000000004", "100000000000000000", "0.000001", "1e-7", "1e+300", "inf"]
        {
            assert_eq!(super::shortest(text.parse().unwrap()), text);
        }
    }

    #[test]
    fn prints_what_the_c_library_prints() {
        let lua = mlua::Lua::new();
        let format: mlua::Function = lua.load("string.format").eval().unwrap();
        let round = (-1000..1000, -25..25).prop_map(|(digits, power)| f64::from(digits) * 10f64.powi(power));
        let numbers = prop_oneof![prop::num::f64::ANY, round];
        let config = ProptestConfig {
            cases: 2000,
            rng_seed: RngSeed::Fixed(1),
            failure_persistence: None,
            ..ProptestConfig::default()
        };
        proptest!(config, |(number in numbers, digits in 1..=17usize)| {
            let expected: String = format.call((format!("%.{digits}g"), number)).unwrap();
            prop_assert_eq!(super::general(number, digits), expected);
        });
    }
}
