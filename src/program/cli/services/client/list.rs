//! `quorate client list` and `client register list`.

use std::collections::BTreeMap;

use quorate_client::{Client, Error, ListQuery, ReadLevel};
use quorate_services::keys::{Kind, Value};
use serde::Deserialize;

use super::{keys, other_kind};
use crate::cli::text::list::{KeyListArgs, List, Page};
use crate::cli::text::output::{CliError, Exit, Output};
use crate::cli::text::terminal::cell;

pub(super) async fn print(
    client: &Client,
    kind: Kind,
    arguments: &KeyListArgs,
    level: ReadLevel,
    json: bool,
) -> Result<Exit, CliError> {
    let KeyListArgs { names, position } = arguments;
    let is_counter = kind == Kind::Counter;
    let field = if is_counter { "counters" } else { "registers" };
    let list = List { position: *position, ..List::new(field, &[], names.limit) };
    let read = async |after, rows| {
        let query = names.query(after, rows);
        if is_counter {
            counters(client, &query, level).await
        } else {
            registers(client, &query, level).await
        }
    };
    if list.print(json, names.after.clone(), read, CliError::from).await? == 0 {
        let other = if is_counter { Kind::Register } else { Kind::Counter };
        if let Some(hint) =
            other_kind::of_list(client, other, names.query(names.after.clone(), 1), level).await
        {
            Output::note(&hint);
        }
    }
    Ok(Exit::Done)
}

async fn counters(
    client: &Client,
    query: &ListQuery,
    level: ReadLevel,
) -> Result<Page<Option<String>>, Error> {
    let reply = client.counters(query, level).await?;
    let rows = reply.counters.iter().map(|row| vec![cell(&row.name), row.value.to_string()]).collect();
    Ok(Page { rows, body: reply.body, next: reply.data.next.map(Some) })
}

async fn registers(
    client: &Client,
    query: &ListQuery,
    level: ReadLevel,
) -> Result<Page<Option<String>>, Error> {
    let reply = client.registers(query, level).await?;
    let mut values = binary_rows(&reply.body);
    values.extend(reply.data.registers.into_iter().map(|row| (row.name, row.text)));
    let rows = values.iter().map(|(name, value)| vec![cell(name), cell(value)]).collect();
    Ok(Page { rows, body: reply.body, next: reply.data.next.map(Some) })
}

/// The binary values in the body of a page, by name.
fn binary_rows(body: &str) -> BTreeMap<String, String> {
    #[derive(Default, Deserialize)]
    struct Body {
        binary: Vec<Row>,
    }
    #[derive(Deserialize)]
    struct Row {
        name: String,
        value: Value,
    }

    // A page without binary values lacks the field.
    let body: Body = serde_json::from_str(body).unwrap_or_default();
    body.binary.into_iter().map(|row| (row.name, keys::shown(&row.value))).collect()
}
