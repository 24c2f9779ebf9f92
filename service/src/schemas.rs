//! The JSON Schemas that a service can give for its types.

use serde::Serialize;
use serde_json::Value;

/// What [`Service::api_schemas`](crate::Service::api_schemas) returns. Each part is optional.
///
/// A schema is any value that serializes to a JSON Schema 2020-12, with its definitions in `$defs`.
/// It describes the Rust type as `serde_json` reads or writes it, which is what
/// `schemars::schema_for!` returns. Quorate derives the forms that HTTP uses.
///
/// ```
/// use quorate_service::Schemas;
///
/// let count = serde_json::json!({"type": "object", "properties": {"votes": {"type": "integer"}}});
/// let schemas = Schemas::new().summary("Counts votes for names.").answer(count);
/// assert!(schemas.command.is_none());
/// ```
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Schemas {
    /// What the service is for, in one line.
    pub summary: Option<String>,
    /// The schema of [`Service::Command`](crate::Service::Command).
    pub command: Option<Value>,
    /// The schema of [`Service::Reply`](crate::Service::Reply).
    pub reply: Option<Value>,
    /// The schema of [`Service::Query`](crate::Service::Query).
    pub query: Option<Value>,
    /// The schema of [`Service::Answer`](crate::Service::Answer).
    pub answer: Option<Value>,
    /// Pairs of a command and a variant with which it can reply.
    pub reply_variants: Vec<(String, String)>,
    /// Pairs of a query and a variant with which it can answer.
    pub answer_variants: Vec<(String, String)>,
    /// Whether the description of the API omits the service.
    #[doc(hidden)]
    pub internal: bool,
}

impl Schemas {
    /// No schemas: Quorate traces the types.
    pub fn new() -> Self {
        Self::default()
    }

    /// Says what the service is for, in one line.
    #[must_use]
    pub fn summary(self, summary: impl Into<String>) -> Self {
        Self { summary: Some(summary.into()), ..self }
    }

    /// Sets the schema of the commands. Like the other schemas, it is ignored if it is not JSON.
    #[must_use]
    pub fn command(self, schema: impl Serialize) -> Self {
        Self { command: serde_json::to_value(schema).ok(), ..self }
    }

    /// Sets the schema of the replies.
    #[must_use]
    pub fn reply(self, schema: impl Serialize) -> Self {
        Self { reply: serde_json::to_value(schema).ok(), ..self }
    }

    /// Sets the schema of the queries.
    #[must_use]
    pub fn query(self, schema: impl Serialize) -> Self {
        Self { query: serde_json::to_value(schema).ok(), ..self }
    }

    /// Sets the schema of the answers.
    #[must_use]
    pub fn answer(self, schema: impl Serialize) -> Self {
        Self { answer: serde_json::to_value(schema).ok(), ..self }
    }

    /// Says that these commands can reply with this variant of the enum of replies. A command that
    /// is never named can reply with any variant. Use the names that JSON has. A variant of an
    /// untagged enum goes by the `title` of its schema.
    #[must_use]
    pub fn reply_to(mut self, commands: &[&str], variant: &str) -> Self {
        self.reply_variants.extend(pairs(commands, variant));
        self
    }

    /// Like [`Self::reply_to`], for queries and the enum of answers.
    #[must_use]
    pub fn answer_to(mut self, queries: &[&str], variant: &str) -> Self {
        self.answer_variants.extend(pairs(queries, variant));
        self
    }
}

fn pairs(names: &[&str], variant: &str) -> impl Iterator<Item = (String, String)> {
    names.iter().map(move |name| ((*name).to_owned(), variant.to_owned()))
}
