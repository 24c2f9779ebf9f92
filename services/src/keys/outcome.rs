//! The results of operations and transactions. Sessions store them by position.

use quorate_service::Millis;
use serde::ser::SerializeStruct as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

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
#[serde(remote = "Self")]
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
    /// When the TTL ends, on a clock of the cluster, for the condition `deadline`.
    #[cfg_attr(feature = "schemas", schemars(skip_serializing_if = "Option::is_none"))]
    pub deadline: Option<Millis>,
    /// The lease to which the key belongs.
    #[cfg_attr(feature = "schemas", schemars(skip_serializing_if = "Option::is_none"))]
    pub lease: Option<u64>,
    /// The code of the operation's refusal, in a transaction that continues after errors.
    #[cfg_attr(feature = "schemas", schemars(skip_serializing_if = "Option::is_none"))]
    pub error: Option<String>,
    /// The revision of the key's last write; 0 if it is absent. Missing before cluster version 7.
    #[cfg_attr(feature = "schemas", schemars(skip_serializing_if = "Option::is_none"))]
    pub mod_revision: Option<u64>,
}

/// How a stored [`Outcome`] begins. The first two variants have the bytes of the `bool` that stood there before
/// cluster version 7.
#[derive(Serialize, Deserialize)]
enum Head {
    Absent,
    Exists,
    WithRevision { exists: bool, revision: u64 },
}

impl<'de> Deserialize<'de> for Outcome {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if deserializer.is_human_readable() {
            return Self::deserialize(deserializer);
        }
        let (head, previous, value, length, ttl_ms, deadline, lease, error) =
            Deserialize::deserialize(deserializer)?;
        let (exists, mod_revision) = match head {
            Head::Absent => (false, None),
            Head::Exists => (true, None),
            Head::WithRevision { exists, revision } => (exists, Some(revision)),
        };
        Ok(Self { exists, previous, value, length, ttl_ms, deadline, lease, error, mod_revision })
    }
}

impl Serialize for Outcome {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self { exists, previous, value, length, ttl_ms, deadline, lease, error, mod_revision } = self;
        if !serializer.is_human_readable() {
            let head = match (*exists, *mod_revision) {
                (false, None) => Head::Absent,
                (true, None) => Head::Exists,
                (exists, Some(revision)) => Head::WithRevision { exists, revision },
            };
            return (head, previous, value, length, ttl_ms, deadline, lease, error).serialize(serializer);
        }
        let mut fields = serializer.serialize_struct("Outcome", 9)?;
        fields.serialize_field("exists", exists)?;
        macro_rules! optional {
            ($($field:ident)*) => {$(
                if $field.is_some() {
                    fields.serialize_field(stringify!($field), $field)?;
                }
            )*};
        }
        optional!(previous value length ttl_ms deadline lease error mod_revision);
        fields.end()
    }
}
