//! Encodes server-sent events.

use quorate_machine::Position;
use quorate_ports::sse::Events;
use quorate_service::Event;
use quorate_services::kv::Changes;

use crate::http::options::event_data;

/// How a watch wants its events. A URL chooses this with `events=…` and `ints=…`.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Format {
    pub(super) events: Events,
    pub(super) string_ints: bool,
}

impl Format {
    /// The number of different formats.
    pub(super) const COUNT: usize = 4;

    /// A number below [`Self::COUNT`], different for each format.
    pub(super) fn number(self) -> usize {
        usize::from(self.events == Events::Message) * 2 + usize::from(self.string_ints)
    }

    pub(super) fn push(self, (revision, number): Position, event: &Event, out: &mut Vec<u8>) {
        self.push_with_id(&format!("{revision}.{number}"), event, out);
    }

    /// The last part of a group has a whole revision as its id.
    pub(super) fn push_changes(self, (revision, number): Position, changes: &Changes, out: &mut Vec<u8>) {
        let id = if changes.more { format!("{revision}.{number}") } else { revision.to_string() };
        // These types always have a JSON form.
        let data = serde_json::to_string(changes).unwrap_or_default();
        self.push_with_id(&id, &Event { service: "kv".into(), topic: "keys".into(), data }, out);
    }

    fn push_with_id(self, id: &str, Event { service, topic, data }: &Event, out: &mut Vec<u8>) {
        out.extend_from_slice(format!("id: {id}\n").as_bytes());
        // Before the data: simple clients handle an event as soon as they have read that.
        if self.events == Events::Topic {
            out.extend([b"event: ", topic.as_bytes(), b"\n"].concat());
        }
        // JSON may contain line breaks between its tokens.
        for line in event_data(self.events, self.string_ints, service, topic, data).split(['\n', '\r']) {
            out.extend([b"data: ", line.as_bytes(), b"\n"].concat());
        }
        out.push(b'\n');
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_is_encoded_in_each_format() {
        let event = |data: &str| Event { service: "a".into(), topic: "t".into(), data: data.into() };
        let encode = |events, string_ints, data| {
            let format = Format { events, string_ints };
            let mut out = Vec::new();
            format.push((7, 1), &event(data), &mut out);
            (format.number(), String::from_utf8(out).unwrap())
        };
        let (topic, message) = (Events::Topic, Events::Message);
        let encoded = |number, text: &str| (number, text.to_owned());
        assert_eq!(encode(topic, false, "5"), encoded(0, "id: 7.1\nevent: t\ndata: 5\n\n"));
        assert_eq!(encode(topic, true, "5"), encoded(1, "id: 7.1\nevent: t\ndata: \"5\"\n\n"));
        let data = r#"{"service":"a","topic":"t","data":5}"#;
        assert_eq!(encode(message, false, "5"), encoded(2, &format!("id: 7.1\ndata: {data}\n\n")));
        assert_eq!(encode(message, true, "[]").0, 3);
        assert_eq!(encode(topic, false, "[\n]").1, "id: 7.1\nevent: t\ndata: [\ndata: ]\n\n");
    }
}
