//! Sends one request about locks, leases or limits, and prints its result.

use quorate_client::{Client, Error};

use crate::cli::connection::connect::{Connection, close, runtime};
use crate::cli::text::list::{List, Page};
use crate::cli::text::output::{CliError, Printed};

/// Returns the result of a request. With `--json`, it prints the body of a refusal.
pub(crate) fn send<T>(
    connection: &Connection,
    request: impl AsyncFnOnce(&Client) -> Result<T, Error>,
) -> Result<T, CliError> {
    let client = connection.builder().build()?;
    let result = runtime()?.block_on(async {
        let result = request(&client).await;
        close(&client).await;
        result
    });
    if let Err(error) = &result {
        connection.output().refusal(error)?;
    }
    Ok(result?)
}

/// Prints a list, whose pages `read` returns.
pub(super) fn print_list<P>(
    connection: &Connection,
    list: &List<'_>,
    start: P,
    read: impl AsyncFn(&Client, P, u32) -> Result<Page<P>, Error>,
) -> Result<(), CliError> {
    let client = connection.builder().build()?;
    let read = async |position, rows| read(&client, position, rows).await;
    runtime()?.block_on(list.print(connection.json, start, read, CliError::from)).map(drop)
}

/// Prints the result of a request that has changed something.
pub(crate) fn print_change(connection: &Connection, printed: &Printed) -> Result<(), CliError> {
    connection.output().reply(printed).map(drop).map_err(|error| CliError::unseen(&error))
}
