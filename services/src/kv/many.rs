//! Reads many keys from one state. The names can be too long for a URL, so this query has a JSON body.

use quorate_service::{Need, Refusal, View};
use serde::{Deserialize, Serialize};

use crate::keys::{Entry, Key, Value};
use crate::names;

/// Maximum number of keys in one [`GetMany`].
pub const MAX_KEYS: usize = 10_000;
/// Maximum size of their values together, in bytes.
const MAX_BYTES: usize = 8 << 20;

/// The body of `POST /v1/kv/get_many`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct GetMany {
    /// The names of up to 10,000 keys. Their values may have 8 MiB in all.
    #[cfg_attr(feature = "schemas", schemars(length(max = MAX_KEYS)))]
    pub keys: Vec<String>,
}

/// The answer to `POST /v1/kv/get_many`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct KeyValues {
    /// The value of each key, in the order of the request. A counter has its digits, and an absent key null.
    pub values: Vec<Option<Value>>,
}

impl GetMany {
    /// Selects these keys.
    pub fn new(keys: Vec<String>) -> Self {
        Self { keys }
    }

    /// Checks the names, and their number.
    ///
    /// # Errors
    /// The refusals `too_large` and `bad_name`.
    pub fn check(&self) -> Result<(), Refusal> {
        if self.keys.len() > MAX_KEYS {
            return Err(too_large(format!("it names {} keys, and may name {MAX_KEYS}", self.keys.len())));
        }
        let checked = self.keys.iter().try_for_each(|name| names::check(name));
        checked.map_err(|refusal| refusal.rendered(names::refusal_text))
    }

    /// Passes each permission that the query needs to `need`.
    pub fn needs(&self, need: &mut dyn FnMut(Need<'_>)) {
        self.keys.iter().for_each(|name| Key::any(name).to_read(need));
    }

    /// Reads the keys.
    ///
    /// # Errors
    /// The refusal `too_large`.
    pub fn answer(&self, view: &View<'_>) -> Result<KeyValues, Refusal> {
        let mut values = Vec::with_capacity(self.keys.len());
        let mut bytes = 0;
        for name in &self.keys {
            let key = Key::any(name);
            let entry = Entry::read(view, &key);
            bytes += entry.size();
            if bytes > MAX_BYTES {
                return Err(too_large(format!("its values have more than {} MiB", MAX_BYTES >> 20)));
            }
            values.push(entry.value.map(Value::into_bytes));
        }
        Ok(KeyValues { values })
    }
}

fn too_large(cause: String) -> Refusal {
    Refusal::new("too_large", format!("get_many is too large: {cause}. Read fewer keys at once"))
        .with_status(413)
}
