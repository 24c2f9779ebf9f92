//! Prints numbers as C does, because Lua, cjson and Redis all use its `%g`.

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

fn without_trailing_zeros(decimal: &str) -> &str {
    if decimal.contains('.') { decimal.trim_end_matches('0').trim_end_matches('.') } else { decimal }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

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
