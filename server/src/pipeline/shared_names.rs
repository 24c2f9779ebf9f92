//! Finds the names that have both a counter and a register, for the doctor.
//!
//! Each checkup continues the search for a bounded time, and the next one begins it again once it is complete. So
//! in large tables whose kinds alternate, it takes several checkups to find a name.

use std::collections::BTreeSet;

use quorate_service::Service as _;
use quorate_services::keys::Keys;
use quorate_services::{is_shared, shared_names};
use tokio::sync::Mutex;

use super::{Pipeline, RequestError};

/// The doctor lists at most this many.
const MAX_NAMES: usize = 20;
/// The steps of the search while the state is locked.
const STEPS: usize = 200;
/// How often one checkup locks the state.
const ROUNDS: usize = 50;

/// The state of the search.
#[derive(Default)]
pub(super) struct Search(Mutex<Progress>);

#[derive(Default)]
struct Progress {
    from: String,
    found: BTreeSet<String>,
}

impl Pipeline {
    /// Continues the search, and returns the first of the names that it knows.
    pub(crate) async fn shared_names(&self) -> Result<Vec<String>, RequestError> {
        let Progress { from, found } = &mut *self.shared_names.0.lock().await;
        self.read_state(|reader| reader.view(Keys::NAME, |view| found.retain(|name| is_shared(view, name))))?;
        for _ in 0..ROUNDS {
            let part = self.read_state(|reader| {
                reader.view(Keys::NAME, |view| shared_names(view, from.clone(), STEPS))
            })?;
            found.extend(part.names.into_iter().take(MAX_NAMES - found.len()));
            *from = part.next.unwrap_or_default();
            if from.is_empty() {
                break;
            }
            tokio::task::yield_now().await;
        }
        Ok(Vec::from_iter(found.iter().cloned()))
    }
}
