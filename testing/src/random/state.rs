//! What the invariant of a random test can read.

use std::cell::RefCell;

use quorate_machine::Reader;
use quorate_service::{Event, Millis, QueryContext, Refusal, Service, View};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

/// The state of the service after a step of a [`RandomTest`](crate::RandomTest).
pub struct State<'a, S> {
    pub(super) service: &'a S,
    pub(super) reader: Reader<'a>,
    pub(super) events: &'a [Event],
    /// The query that is running, so that its panic does not count against the invariant.
    pub(super) asking: RefCell<Option<String>>,
}

impl<S: Service> State<'_, S> {
    /// Sends a query.
    ///
    /// # Errors
    /// The service's refusal.
    ///
    /// # Panics
    /// If a row cannot be read.
    pub fn ask(&self, query: S::Query) -> Result<S::Answer, Refusal> {
        self.asking.replace(Some(url_of(&query)));
        let context = QueryContext { revision: self.reader.revision(), time: self.time() };
        let answer = self.view(|view| self.service.query(view, &context, query));
        self.asking.replace(None);
        answer.map_err(|refusal| refusal.rendered(|key| self.service.refusal_text(key)))
    }

    /// Reads the service's tables.
    ///
    /// # Panics
    /// If a row cannot be read.
    pub fn view<R>(&self, read: impl FnOnce(&View<'_>) -> R) -> R {
        self.reader.view(S::NAME, read).unwrap_or_else(|damage| panic!("{damage}"))
    }

    /// All events that the service has published on a topic, oldest first.
    ///
    /// # Panics
    /// If one does not have the type `E`.
    pub fn events<E: DeserializeOwned>(&self, topic: &str) -> Vec<E> {
        let events = self.events.iter().filter(|event| event.topic == topic);
        events.map(|event| serde_json::from_str(&event.data).expect("an event of this type")).collect()
    }

    /// The [time](quorate_service::Context::time) of the last step.
    pub fn time(&self) -> Millis {
        self.reader.time()
    }

    /// The [uptime](quorate_service::Context::uptime) of the last step.
    pub fn uptime(&self) -> Millis {
        self.reader.uptime()
    }
}

/// Writes a query as a client does, such as `show?desk=visa`.
pub(super) fn url_of(query: &impl Serialize) -> String {
    let (name, fields) = match serde_json::to_value(query).unwrap_or_default() {
        Value::Object(tagged) => tagged.into_iter().next().unwrap_or_default(),
        Value::String(name) => return name,
        other => return other.to_string(),
    };
    let mut params = form_urlencoded::Serializer::new(String::new());
    for (field, value) in fields.as_object().into_iter().flatten() {
        match value {
            Value::Null => continue,
            Value::String(text) => params.append_pair(field, text),
            other => params.append_pair(field, &other.to_string()),
        };
    }
    format!("{name}?{}", params.finish())
}
