//! The operands of a command on a counter: an optional name, and then the command's numbers.
//!
//! clap cannot put an optional operand before required ones, so this module assigns the words.

use clap::error::ErrorKind;
use clap::{Arg, ArgMatches, Args, Command, FromArgMatches};

use crate::config;

const NAME: &str = "NAME";

/// The name of a counter, and `N` numbers. `N` is at most 2.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Operands<const N: usize> {
    pub(crate) name: Option<String>,
    pub(crate) numbers: [i64; N],
}

impl<const N: usize> Operands<N> {
    /// The name and the help of each number.
    const NUMBERS: &[(&str, &str)] = match N {
        0 => &[],
        1 => &[("N", "Number, a signed 64-bit integer")],
        _ => {
            &[("OLD", "Expected value; a counter that does not exist has the value 0"), ("NEW", "New value")]
        }
    };

    fn ids() -> impl Iterator<Item = &'static str> {
        [NAME].into_iter().chain(Self::NUMBERS.iter().map(|(id, _)| *id))
    }

    fn assign(words: &[&str]) -> Result<Self, String> {
        let numbers = Vec::from_iter(Self::ids().skip(1)).join(" ");
        let expected = format!("expected `{numbers}`, `NAME {numbers}` or `{numbers} --counter NAME`");
        let (name, rest) = match words {
            // `add 1 000` and `add - 5` must not change the counters `1` and `-`.
            [first, ..] if N > 0 && words.len() > N && resembles_number(first) => {
                return Err(format!(
                    "`{first}` can be a number or the name of a counter; {expected}. A name that looks like \
                     a number needs --counter"
                ));
            }
            [first, rest @ ..] if rest.len() == N => (Some(config::name(first)?), rest),
            _ if words.len() < N => return Err(format!("a number is missing; {expected}")),
            _ => (None, words),
        };
        let mut numbers = [0; N];
        for (number, word) in numbers.iter_mut().zip(rest) {
            *number = config::whole(i64::MIN..=i64::MAX)(word).map_err(|why| format!("{why}; {expected}"))?;
        }
        Ok(Self { name, numbers })
    }
}

/// Whether a word is a number in some notation, or only a sign.
fn resembles_number(word: &str) -> bool {
    let plain = word.replace([',', '_'], "");
    let is_hex = word.strip_prefix("0x").is_some_and(|digits| u64::from_str_radix(digits, 16).is_ok());
    is_hex
        || matches!(word, "+" | "-")
        || plain.parse::<f64>().is_ok() && plain.contains(|c: char| c.is_ascii_digit())
}

impl<const N: usize> FromArgMatches for Operands<N> {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let words: Vec<&str> = Self::ids().filter_map(|id| matches.get_one(id).map(String::as_str)).collect();
        Self::assign(&words).map_err(|cause| clap::Error::raw(ErrorKind::ValueValidation, cause + "\n"))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Self::from_arg_matches(matches).map(|operands| *self = operands)
    }
}

impl<const N: usize> Args for Operands<N> {
    fn augment_args(command: Command) -> Command {
        let required: String = Self::ids().skip(1).map(|id| format!(" <{id}>")).collect();
        let usage = format!("quorate client {} [OPTIONS] [{NAME}]{required}", command.get_name());
        let name = (NAME, "Name of the counter, the same as --counter [default: default]");
        let operands = [&name].into_iter().chain(Self::NUMBERS);
        command
            .override_usage(usage)
            .args(operands.map(|(id, help)| Arg::new(*id).help(*help).allow_negative_numbers(N > 0)))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn named<const N: usize>(name: &str, numbers: [i64; N]) -> Result<Operands<N>, String> {
        Ok(Operands { name: Some(name.to_owned()), numbers })
    }

    #[test]
    fn a_name_comes_before_the_numbers() {
        assert_eq!(Operands::assign(&[]), Ok(Operands { name: None, numbers: [] }));
        assert_eq!(Operands::assign(&["-1", "+2"]), Ok(Operands { name: None, numbers: [-1, 2] }));
        assert_eq!(Operands::assign(&["404"]), named("404", []));
        assert_eq!(Operands::assign(&["hits", "1", "2"]), named("hits", [1, 2]));
        for name in ["hits", "10.0.0.1", "2026-01-01", "inf", "5xx"] {
            assert_eq!(Operands::assign(&[name, "-5"]), named(name, [-5]));
        }
    }

    #[test]
    fn an_unclear_form_names_the_flag() {
        let one = ["", "hits", "1 hits", "1 2", "1.5 2", "0x10 1", "1,000 2", "- 5", "+ 5", "hits five"];
        let two = ["1", "hits 1", "1 2 3", "1 2 hits"];
        let words = |line: &'static str| Vec::from_iter(line.split_whitespace());
        let errors = one.map(|line| Operands::<1>::assign(&words(line)).unwrap_err());
        let more = two.map(|line| Operands::<2>::assign(&words(line)).unwrap_err());
        for error in errors.iter().chain(&more) {
            assert!(error.contains("--counter NAME"), "{error}");
        }
    }
}
