//! Reads the file of `quorate exchange load`, which is CSV or TOML.

use std::io::ErrorKind;
use std::path::Path;

use quorate_text::FILE_LIMIT;
use serde::Deserialize;

use super::{cents, sheet};
use crate::cli::text::output::CliError;
use quorate_services::exchange::NewStock;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Stocks {
    stocks: Vec<Listed>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Listed {
    name: String,
    price: toml::Value,
    quantity: u64,
}

/// Reads the stocks. Their prices are in cents if `in_cents`, and otherwise as for `add`: 12.50 or 13.
pub(super) fn read(file: &Path, in_cents: bool) -> Result<Vec<NewStock>, CliError> {
    let wrong = |cause: String| CliError::usage(format!("{}: {cause}", file.display()));
    let ending = file.extension().unwrap_or_default().to_string_lossy().to_lowercase();
    let text = quorate_text::read(file, FILE_LIMIT).map_err(|error| match ending.as_str() {
        "xlsx" | "xls" | "ods" | "numbers" if error.kind() == ErrorKind::InvalidData => {
            wrong("cannot read a workbook; save its sheet as CSV in UTF-8".to_owned())
        }
        _ => CliError::usage(format!("cannot read {}: {error}", file.display())),
    })?;
    // The name may say nothing, as with /dev/stdin.
    let is_toml = ending == "toml"
        || text.parse::<toml::Table>().is_ok_and(|table| !table.is_empty())
        || text.lines().any(|line| line.trim_start().starts_with("[["));
    let stocks = if is_toml { from_toml(&text, in_cents) } else { sheet::stocks(&text, in_cents) };
    stocks.map_err(wrong)
}

fn from_toml(text: &str, in_cents: bool) -> Result<Vec<NewStock>, String> {
    let listed: Stocks = toml::from_str(text).map_err(|error| error.to_string())?;
    let mut stocks = Vec::new();
    for Listed { name, price, quantity } in listed.stocks {
        let text = match price {
            toml::Value::String(text) => quorate_text::trim(&text).to_owned(),
            other => other.to_string(),
        };
        let price = if in_cents {
            text.parse()
                .map_err(|_| format!("with --cents, a price is a whole number such as 1250, not `{text}`"))
        } else {
            cents::parse(&text)
        };
        stocks.push(NewStock { price: price.map_err(|error| format!("{name}: {error}"))?, name, quantity });
    }
    Ok(stocks)
}
