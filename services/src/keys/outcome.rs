//! The results of operations and transactions. Sessions store them by position.

use quorate_service::Millis;
use serde::ser::SerializeStruct as _;
use serde::{Deserialize, Serialize, Serializer};

use super::value::Value;

/// The reply to a transaction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Transacted {
    /// Whether all conditions held, so that `then` ran, and not `else`.
    pub succeeded: bool,
    /// One result for each operation of the list that ran.
    pub results: Vec<Outcome>,
}

/// A key after an operation. JSON omits the fields that do not apply.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Outcome {
    /// False after a delete.
    pub exists: bool,
    /// The value of a counter before a write.
    #[cfg_attr(feature = "schemas", schemars(skip_serializing_if = "Option::is_none"))]
    pub previous: Option<i64>,
    /// The value of a counter, which is 0 if it is absent. Only `get` returns a register's text.
    #[cfg_attr(feature = "schemas", schemars(skip_serializing_if = "Option::is_none"))]
    pub value: Option<Value>,
    /// The length of a register's text, in bytes.
    #[cfg_attr(feature = "schemas", schemars(skip_serializing_if = "Option::is_none"))]
    pub length: Option<u64>,
    /// The time until the key expires, by its TTL or its lease.
    #[cfg_attr(feature = "schemas", schemars(skip_serializing_if = "Option::is_none"))]
    pub ttl_ms: Option<Millis>,
    /// The uptime at which the TTL ends, for the condition `deadline`.
    #[cfg_attr(feature = "schemas", schemars(skip_serializing_if = "Option::is_none"))]
    pub deadline: Option<Millis>,
    /// The lease to which the key belongs.
    #[cfg_attr(feature = "schemas", schemars(skip_serializing_if = "Option::is_none"))]
    pub lease: Option<u64>,
    /// The code of the operation's refusal, in a transaction that continues after errors.
    #[cfg_attr(feature = "schemas", schemars(skip_serializing_if = "Option::is_none"))]
    pub error: Option<String>,
}

impl Serialize for Outcome {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self { exists, previous, value, length, ttl_ms, deadline, lease, error } = self;
        // `skip_serializing_if` would also omit them in the stored form, which has no names.
        let is_stored = !serializer.is_human_readable();
        let mut fields = serializer.serialize_struct("Outcome", 8)?;
        fields.serialize_field("exists", exists)?;
        macro_rules! optional {
            ($($field:ident)*) => {$(
                if is_stored || $field.is_some() {
                    fields.serialize_field(stringify!($field), $field)?;
                }
            )*};
        }
        optional!(previous value length ttl_ms deadline lease error);
        fields.end()
    }
}
