//! An object-safe trait for services, whose input and output are bytes and JSON.

use std::panic::{AssertUnwindSafe, catch_unwind};

use quorate_service::codec::{self, CodecError};
use quorate_service::tables::{Tables, View};
use quorate_service::{Context, Lookup, Millis, Names, Need, QueryContext, Refusal, Service};
use serde::Deserialize as _;
use serde::de::DeserializeOwned;
use serde_json::error::Category;

use super::batch::{self, EncodedCommands, encode_command};
use super::describe::{ServiceDescription, describe};
use super::params::{ParamsDeserializer, is_path_word};
use super::reply::Fields;
use super::{breadth, strict};
use crate::delta::{EncodedReply, RESERVED_PREFIX};
use crate::versions::{ServiceVersion, VERSION_5};

/// The request is not a valid command or query of the service.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BadRequest {
    /// The service has no such command or query.
    #[error("{0}")]
    UnknownName(String),
    /// A field is missing, unknown or invalid.
    #[error("{0}")]
    Fields(String),
}

/// A [`Service`] without associated types. Commands and replies are bytes in the log, and JSON in
/// the API.
pub trait ErasedService: Send + Sync {
    /// [`Service::NAME`].
    fn name(&self) -> &'static str;

    /// [`Service::VERSION`].
    fn version(&self) -> u32;

    /// Whether the service ships with Quorate.
    fn is_built_in(&self) -> bool;

    /// Whether it is a user's service with [`Service::DRY_RUN`].
    fn has_dry_run(&self) -> bool;

    /// [`Service::refusal_keeps_changes`].
    fn refusal_keeps_changes(&self, version: u32) -> bool;

    /// The version, and the number of commands.
    fn service_version(&self) -> ServiceVersion;

    /// Describes the service under the name that it has in paths. `None` if it is internal.
    fn api_description(&self, name: &str) -> Option<ServiceDescription>;

    /// [`Service::refusal_text`].
    fn refusal_text(&self, key: &str) -> Option<&'static str>;

    /// [`Service::restored`].
    fn restored(&self, tables: &mut Tables<'_>, context: &mut Context<'_>);
    /// See [`Service::cloned`].
    fn cloned(&self, tables: &mut Tables<'_>, context: &mut Context<'_>);

    /// Applies an encoded command, and returns the encoded reply.
    ///
    /// # Errors
    /// [`CodecError`] if the body is not a command of this service. Nothing is applied then.
    fn apply(
        &self,
        tables: &mut Tables<'_>,
        context: &mut Context<'_>,
        body: &[u8],
    ) -> Result<Result<EncodedReply, Refusal>, CodecError>;

    /// [`Service::next_deadline`].
    fn next_deadline(&self, tables: &View<'_>) -> Option<Millis>;

    /// [`Service::next_uptime_deadline`].
    fn next_uptime_deadline(&self, tables: &View<'_>) -> Option<Millis>;

    /// [`Service::tick`].
    fn tick(&self, tables: &mut Tables<'_>, context: &mut Context<'_>);

    /// [`Service::session_ended`].
    fn session_ended(&self, tables: &mut Tables<'_>, context: &mut Context<'_>);

    /// Encodes the command `name` from a JSON object with its fields.
    ///
    /// # Errors
    /// [`BadRequest`] if there is no such command, or a field is invalid.
    fn command_from_json(&self, name: &str, fields: &[u8]) -> Result<Vec<u8>, BadRequest>;

    /// Encodes a command from JSON of the form `{"add":{…}}`, and appends it to `out`.
    ///
    /// # Errors
    /// As [`Self::command_from_json`].
    fn command_from_tagged_json(&self, tagged: &str, out: &mut Vec<u8>) -> Result<(), BadRequest>;

    /// Encodes a batch `[{"<this service>":<tagged command>}, …]` of at most `most` commands.
    /// `None` if the batch is invalid, has commands for other services, or is so large that each
    /// command must be checked by itself.
    fn batch_from_json(&self, batch: &str, most: usize) -> Option<EncodedCommands>;

    /// Whether the service has a query with this name.
    fn has_query(&self, name: &str) -> bool;

    /// Whether the body is a command that this build knows.
    fn knows(&self, body: &[u8]) -> bool;

    /// Converts an encoded command to JSON, for people who read the log.
    ///
    /// # Errors
    /// [`CodecError`] if the body is not a command of this service.
    fn command_to_json(&self, body: &[u8]) -> Result<serde_json::Value, CodecError>;

    /// Converts an encoded reply to JSON, and appends its text to `out`.
    ///
    /// # Errors
    /// [`CodecError`] if the bytes are not a reply of this service. `out` may then contain a
    /// partial text.
    fn reply_to_json(&self, reply: &[u8], out: &mut Vec<u8>) -> Result<(), CodecError>;

    /// Answers the query `name` with URL parameters, such as `name=hits&limit=10`. The answer is
    /// JSON text.
    ///
    /// # Errors
    /// [`BadRequest`] if there is no such query, or a parameter is invalid.
    fn query(
        &self,
        tables: &View<'_>,
        context: &QueryContext,
        name: &str,
        params: &str,
    ) -> Result<Result<Vec<u8>, Refusal>, BadRequest>;

    /// Whether a request may need more than the permission for this whole service.
    fn states_needs(&self) -> bool;

    /// Passes each permission that an encoded command needs to `check`.
    fn check_command(&self, body: &[u8], check: &mut dyn FnMut(Need<'_>));

    /// Passes each permission that a query needs to `check`. A query that [`Self::query`] rejects as
    /// invalid concerns no names.
    fn check_query(&self, name: &str, params: &str, check: &mut dyn FnMut(Need<'_>));

    /// [`Service::command_lookup`] of an encoded command.
    fn command_lookup(&self, tables: &View<'_>, context: &Context<'_>, body: &[u8]) -> Option<Lookup>;

    /// [`Service::query_lookup`] of the query `name` with URL parameters.
    fn query_lookup(
        &self,
        tables: &View<'_>,
        context: &Context<'_>,
        name: &str,
        params: &str,
    ) -> Option<Lookup>;

    /// [`Service::runs_when_full`] of an encoded command.
    fn runs_when_full(&self, body: &[u8]) -> bool;

    /// [`Service::passes_overload`] of an encoded command.
    fn passes_overload(&self, body: &[u8]) -> bool;

    /// [`Service::frees_space`] of an encoded command.
    fn frees_space(&self, body: &[u8]) -> bool;

    /// [`Service::identity`].
    fn identity<'a>(&self, body: &'a [u8]) -> &'a [u8];

    /// [`Service::is_transient`].
    fn is_transient(&self, refusal: &Refusal) -> bool;

    /// [`Service::holds_fence`].
    fn holds_fence(&self, tables: &View<'_>, token: u64) -> bool;

    /// [`Service::topic_names`].
    fn topic_names<'a>(&self, topic: &'a str) -> Names<'a>;
}

impl<S: Service> ErasedService for S {
    fn name(&self) -> &'static str {
        S::NAME
    }

    fn version(&self) -> u32 {
        S::VERSION
    }

    fn is_built_in(&self) -> bool {
        S::IS_BUILT_IN
    }

    fn has_dry_run(&self) -> bool {
        S::DRY_RUN && !S::IS_BUILT_IN
    }

    fn refusal_keeps_changes(&self, version: u32) -> bool {
        or_default(|| Service::refusal_keeps_changes(self, version))
    }

    fn service_version(&self) -> ServiceVersion {
        ServiceVersion::with_commands::<S::Command>(S::VERSION)
    }

    fn api_description(&self, name: &str) -> Option<ServiceDescription> {
        describe::<S>(name)
    }

    fn refusal_text(&self, key: &str) -> Option<&'static str> {
        or_default(|| Service::refusal_text(self, key))
    }

    fn restored(&self, tables: &mut Tables<'_>, context: &mut Context<'_>) {
        Service::restored(self, tables, context);
    }

    fn cloned(&self, tables: &mut Tables<'_>, context: &mut Context<'_>) {
        Service::cloned(self, tables, context);
    }

    fn apply(
        &self,
        tables: &mut Tables<'_>,
        context: &mut Context<'_>,
        body: &[u8],
    ) -> Result<Result<EncodedReply, Refusal>, CodecError> {
        let command: S::Command = codec::decode(body)?;
        Ok(Service::apply(self, tables, context, command)
            .map(|reply| EncodedReply::from(&tables.encode(&reply)[..]))
            .map_err(|mut refusal| {
                if context.cluster_version() >= VERSION_5 {
                    refusal.abridge();
                }
                refusal.rendered(|key| Service::refusal_text(self, key))
            }))
    }

    fn next_deadline(&self, tables: &View<'_>) -> Option<Millis> {
        Service::next_deadline(self, tables)
    }

    fn next_uptime_deadline(&self, tables: &View<'_>) -> Option<Millis> {
        Service::next_uptime_deadline(self, tables)
    }

    fn tick(&self, tables: &mut Tables<'_>, context: &mut Context<'_>) {
        Service::tick(self, tables, context);
    }

    fn session_ended(&self, tables: &mut Tables<'_>, context: &mut Context<'_>) {
        Service::session_ended(self, tables, context);
    }

    fn command_from_json(&self, name: &str, fields: &[u8]) -> Result<Vec<u8>, BadRequest> {
        check_name(name)?;
        let fields = std::str::from_utf8(fields)
            .map_err(|_| BadRequest::Fields("a command's fields must be JSON in UTF-8".to_owned()))?;
        let fields = if fields.trim_ascii().is_empty() { "{}" } else { fields };
        // serde would also accept a list, and match the fields by position.
        if !fields.trim_ascii_start().starts_with('{') {
            return Err(BadRequest::Fields("a command's fields must be a JSON object".to_owned()));
        }
        let mut tagged = String::with_capacity(fields.len() + name.len() + 5);
        tagged.extend(["{\"", name, "\":", fields, "}"]);
        let mut encoded = Vec::with_capacity(fields.len());
        self.command_from_tagged_json(&tagged, &mut encoded)?;
        Ok(encoded)
    }

    fn command_from_tagged_json(&self, tagged: &str, out: &mut Vec<u8>) -> Result<(), BadRequest> {
        if S::LIMITS_LISTS {
            breadth::check(tagged.as_bytes()).map_err(|error| BadRequest::Fields(error.to_string()))?;
        }
        let command: S::Command = strict::from_text(tagged)
            .or_else(|error| unit_variant(tagged).ok_or_else(|| bad_request(without_position(&error))))?;
        encode_command::<S>(&command, out).map_err(|e| {
            let text =
                format!("this service has a bug: its command cannot be decoded after it was encoded: {e}");
            BadRequest::Fields(text)
        })
    }

    fn batch_from_json(&self, batch: &str, most: usize) -> Option<EncodedCommands> {
        if S::LIMITS_LISTS {
            breadth::check(batch.as_bytes()).ok()?;
        }
        batch::read::<S>(batch, most)
    }

    fn has_query(&self, name: &str) -> bool {
        // Missing parameters give another error, which does not count.
        let unknown = |name| {
            let query = S::Query::deserialize(ParamsDeserializer::new(name, ""));
            query.is_err_and(|e| matches!(bad_request(e.to_string()), BadRequest::UnknownName(_)))
        };
        // If the service has no queries, its type is not an enum, and accepts every name.
        !unknown(name) && unknown("")
    }

    fn knows(&self, body: &[u8]) -> bool {
        codec::decode::<S::Command>(body).is_ok()
    }

    fn command_to_json(&self, body: &[u8]) -> Result<serde_json::Value, CodecError> {
        serde_json::to_value(codec::decode::<S::Command>(body)?).map_err(not_json)
    }

    fn reply_to_json(&self, reply: &[u8], out: &mut Vec<u8>) -> Result<(), CodecError> {
        serde_json::to_writer(out, &Fields(&codec::decode::<S::Reply>(reply)?)).map_err(not_json)
    }

    fn query(
        &self,
        tables: &View<'_>,
        context: &QueryContext,
        name: &str,
        params: &str,
    ) -> Result<Result<Vec<u8>, Refusal>, BadRequest> {
        let query: S::Query = decode_query(name, params)?;
        match Service::http_answer(self, tables, context, query) {
            Ok(answer) => {
                let json = serde_json::to_vec(&answer).map_err(|e| BadRequest::Fields(e.to_string()))?;
                Ok(Ok(json))
            }
            Err(refusal) => Ok(Err(refusal.rendered(|key| Service::refusal_text(self, key)))),
        }
    }

    fn states_needs(&self) -> bool {
        S::NAME.starts_with(RESERVED_PREFIX)
    }

    fn check_command(&self, body: &[u8], check: &mut dyn FnMut(Need<'_>)) {
        match codec::decode::<S::Command>(body) {
            Ok(command) => Service::command_needs(self, &command, check),
            Err(_) => check(Need::write(S::NAME, Names::All)),
        }
    }

    fn check_query(&self, name: &str, params: &str, check: &mut dyn FnMut(Need<'_>)) {
        match decode_query::<S::Query>(name, params) {
            Ok(query) => Service::query_needs(self, &query, check),
            Err(_) => check(Need::read(S::NAME, Names::Each(&[]))),
        }
    }

    fn command_lookup(&self, tables: &View<'_>, context: &Context<'_>, body: &[u8]) -> Option<Lookup> {
        Service::command_lookup(self, tables, context, &codec::decode(body).ok()?)
    }

    fn query_lookup(
        &self,
        tables: &View<'_>,
        context: &Context<'_>,
        name: &str,
        params: &str,
    ) -> Option<Lookup> {
        Service::query_lookup(self, tables, context, &decode_query(name, params).ok()?)
    }

    fn runs_when_full(&self, body: &[u8]) -> bool {
        or_default(|| codec::decode(body).is_ok_and(|command| Service::runs_when_full(self, &command)))
    }

    fn passes_overload(&self, body: &[u8]) -> bool {
        or_default(|| codec::decode(body).is_ok_and(|command| Service::passes_overload(self, &command)))
    }

    fn frees_space(&self, body: &[u8]) -> bool {
        or_default(|| codec::decode(body).is_ok_and(|command| Service::frees_space(self, &command)))
    }

    fn identity<'a>(&self, body: &'a [u8]) -> &'a [u8] {
        Service::identity(self, body)
    }

    fn is_transient(&self, refusal: &Refusal) -> bool {
        Service::is_transient(self, refusal)
    }

    fn holds_fence(&self, tables: &View<'_>, token: u64) -> bool {
        Service::holds_fence(self, tables, token)
    }

    fn topic_names<'a>(&self, topic: &'a str) -> Names<'a> {
        Service::topic_names(self, topic)
    }
}

/// Runs a method that only classifies. Many places call those, also in `apply`, and none may fail for that.
fn or_default<R: Default>(method: impl FnOnce() -> R) -> R {
    catch_unwind(AssertUnwindSafe(method)).unwrap_or_default()
}

/// Decodes `{"reset":{}}` as a variant without fields, which serde only reads from `"reset"`.
fn unit_variant<C: DeserializeOwned>(tagged: &str) -> Option<C> {
    let (name, rest) = tagged.trim_ascii().strip_prefix('{')?.split_once(':')?;
    let has_no_fields = rest.bytes().filter(|byte| !byte.is_ascii_whitespace()).eq(*b"{}}");
    if has_no_fields { strict::from_text(name).ok() } else { None }
}

/// Decodes the query `name` with URL parameters.
fn decode_query<Q: DeserializeOwned>(name: &str, params: &str) -> Result<Q, BadRequest> {
    check_name(name)?;
    Q::deserialize(ParamsDeserializer::new(name, params)).map_err(|e| {
        // Decode again, to find the invalid parameter.
        let again: Result<Q, _> = serde_path_to_error::deserialize(ParamsDeserializer::new(name, params));
        let text = match again.map_err(|e| e.path().iter().next_back().map(ToString::to_string)) {
            Err(Some(parameter)) if parameter != name => format!("{parameter}: {e}"),
            _ => e.to_string(),
        };
        bad_request(text)
    })
}

/// Rejects names that would need escapes in JSON, because they are inserted without them.
fn check_name(name: &str) -> Result<(), BadRequest> {
    if is_path_word(name) {
        Ok(())
    } else {
        Err(BadRequest::UnknownName(format!("no command or query is called {name:?}")))
    }
}

/// Replaces serde's "unknown variant", which means nothing to users, with "unknown name".
fn bad_request(text: String) -> BadRequest {
    match text.strip_prefix("unknown variant ") {
        Some(rest) => BadRequest::UnknownName(format!("unknown name {rest}")),
        None => BadRequest::Fields(text),
    }
}

/// Removes "at line 1 column 20" from serde_json's message, because the position is not in the
/// user's text.
fn without_position(error: &serde_json::Error) -> String {
    let text = error.to_string();
    let text = text.find(" at line ").map_or(&text[..], |at| &text[..at]);
    match error.classify() {
        Category::Syntax | Category::Eof => format!("invalid JSON: {text}"),
        Category::Data | Category::Io => text.to_owned(),
    }
}

fn not_json(error: serde_json::Error) -> CodecError {
    CodecError::Malformed(format!("not representable as JSON: {error}"))
}

#[cfg(test)]
mod tests {
    use serde::{Deserialize, Serialize};

    use super::*;

    /// A service with a bug that the compiler does not detect.
    struct Careless;

    #[derive(Serialize, Deserialize)]
    #[serde(rename_all = "snake_case")]
    enum CarelessCommand {
        Note {
            #[serde(default, skip_serializing_if = "Option::is_none")]
            text: Option<String>,
        },
        Reset,
    }

    #[derive(Serialize, Deserialize)]
    #[serde(rename_all = "snake_case")]
    enum CarelessQuery {
        Notes { _from: u64 },
    }

    impl Service for Careless {
        const NAME: &'static str = "careless";
        type Command = CarelessCommand;
        type Reply = ();
        type Query = CarelessQuery;
        type Answer = ();

        fn apply(&self, _: &mut Tables<'_>, _: &mut Context<'_>, _: CarelessCommand) -> Result<(), Refusal> {
            Ok(())
        }

        fn query(&self, _: &View<'_>, _: &QueryContext, _: CarelessQuery) -> Result<(), Refusal> {
            Ok(())
        }
    }

    #[test]
    fn has_query_ignores_missing_parameters() {
        assert!(Careless.has_query("notes"));
        assert!(!Careless.has_query("note") && !Careless.has_query(""));
    }

    #[test]
    fn a_command_without_fields_takes_an_empty_object_and_nothing_else() {
        for fields in ["", "{}", " { } "] {
            let encoded = Careless.command_from_json("reset", fields.as_bytes());
            assert_eq!(encoded, Ok(codec::encode(&CarelessCommand::Reset)), "{fields:?}");
        }
        for fields in [r#"{"all":true}"#, "[]", "{}}", r#"{},"reset":{}"#] {
            assert!(Careless.command_from_json("reset", fields.as_bytes()).is_err(), "{fields:?}");
        }
    }

    #[test]
    fn a_command_that_cannot_be_decoded_again_is_rejected() {
        let good = Careless.command_from_json("note", br#"{"text":"hello"}"#).unwrap();
        assert!(Careless.knows(&good));
        let error = Careless.command_from_json("note", b"{}").unwrap_err();
        assert!(error.to_string().contains("cannot be decoded after it was encoded"), "{error}");
        let batch =
            |items: &str| Careless.batch_from_json(&format!("[{items}]"), 2).map(|batch| batch.ends.len());
        let good = r#"{"careless":{"note":{"text":"hello"}}}"#;
        assert_eq!(batch(&format!("{good},{good}")), Some(2));
        assert_eq!(batch(&format!(r#"{good},{{"careless":{{"note":{{}}}}}}"#)), None);
    }
}
