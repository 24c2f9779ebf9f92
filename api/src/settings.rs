//! The cluster's settings: `POST /v1/cluster/settings`.

use std::collections::BTreeMap;
use std::fmt;

use serde::de::{Deserializer, Error as _, MapAccess, Visitor};
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The body of the request: new values by name, each a string or a number.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct SettingsChange(pub BTreeMap<String, Value>);

impl SettingsChange {
    /// A change of one setting.
    pub fn one(name: impl Into<String>, value: impl Into<Value>) -> Self {
        Self(BTreeMap::from([(name.into(), value.into())]))
    }
}

impl<'de> Deserialize<'de> for SettingsChange {
    /// Rejects a repeated setting, because the sender's intention is unclear.
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct EachOnce;

        impl<'de> Visitor<'de> for EachOnce {
            type Value = SettingsChange;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an object with settings, such as {\"mode\":\"active\"}")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<SettingsChange, A::Error> {
                let mut settings = BTreeMap::new();
                while let Some((name, value)) = map.next_entry::<String, Value>()? {
                    if !matches!(value, Value::String(_) | Value::Number(_)) {
                        let text = format!("{name} cannot be {value}; use a string or a number");
                        return Err(A::Error::custom(text));
                    }
                    if settings.contains_key(&name) {
                        return Err(A::Error::custom(format!(
                            "the setting {name} is repeated; send it once"
                        )));
                    }
                    settings.insert(name, value);
                }
                Ok(SettingsChange(settings))
            }
        }

        deserializer.deserialize_map(EachOnce)
    }
}

#[cfg(feature = "schemas")]
impl schemars::JsonSchema for SettingsChange {
    fn schema_name() -> std::borrow::Cow<'static, str> {
        "SettingsChange".into()
    }

    fn json_schema(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
        schemars::json_schema!({
            "description": "New values by the names of their settings.",
            "type": "object",
            "additionalProperties": {"type": ["string", "number"]},
        })
    }
}

/// All settings, after a change.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Settings {
    /// The values by name, as strings.
    pub settings: BTreeMap<String, String>,
    /// The revision of the last change; 0 if there was none.
    pub settings_revision: u64,
}

/// Deserializes settings as strings. Some versions write numbers as JSON numbers.
pub(crate) fn as_text<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<BTreeMap<String, String>, D::Error> {
    let values = BTreeMap::<String, Value>::deserialize(deserializer)?;
    let text = |value| match value {
        Value::String(text) => text,
        other => other.to_string(),
    };
    Ok(values.into_iter().map(|(name, value)| (name, text(value))).collect())
}
