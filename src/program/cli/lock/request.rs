//! Sends one request about locks, leases or limits, and prints its result.

use quorate_client::{Client, Error};

use crate::cli::connect::{Connection, close, runtime};
use crate::cli::output::{CliError, Printed};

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

/// Prints the result of a request that has changed something.
pub(crate) fn print_change(connection: &Connection, printed: &Printed) -> Result<(), CliError> {
    connection.output().reply(printed).map(drop).map_err(|error| CliError::unseen(&error))
}
