//! Splits the body of a batch into its items, without parsing their commands.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;

use quorate_api::batch::{ATOMIC_KEY, FENCE_KEY, FailedCommand};
use quorate_api::problem::code;
use quorate_machine::delta::MAX_DELTAS_PER_ENTRY;
use quorate_machine::registry::BadRequest;
use quorate_machine::secrets;
use quorate_ports::ErrorResponse;
use serde::de::{Error as _, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use super::fences::Fences;

/// The keys of a longer command, in bytes, would take too much memory.
const MAX_EXPLAINED: usize = 64 << 10;

/// An item of a batch: `{"SERVICE":{…}}`, perhaps with fences.
pub(super) struct Item<'a> {
    pub(super) service: Cow<'a, str>,
    pub(super) command: &'a RawValue,
    pub(super) fences: Fences,
    /// Whether it must only run in an atomic batch.
    pub(super) is_atomic: bool,
}

impl Item<'_> {
    /// Explains a field that stands beside the command's name. serde would call that invalid JSON.
    pub(super) fn misplaced_field(&self) -> Option<BadRequest> {
        let text = Some(self.command.get()).filter(|text| text.len() <= MAX_EXPLAINED)?;
        let keys: BTreeMap<&str, IgnoredAny> = serde_json::from_str(text).ok()?;
        let (one, other) = keys.keys().next().zip(keys.keys().nth(1))?;
        Some(BadRequest::Fields(format!("expected one command, but found `{one:.64}` and `{other:.64}`")))
    }

    /// Names the item in an error. It may be malformed.
    pub(super) fn name(&self, index: usize) -> FailedCommand {
        let shown = |name: &str| format!("{:.64}", secrets::redact(name));
        // The command's name is the first string, in `{"add":{…}}` as in `"reset"`.
        let command = self.command.get().split('"').nth(1).unwrap_or_default();
        FailedCommand::new(index, shown(&self.service), shown(command))
    }

    /// Fails if the item and the request's header have different fences, because neither may be ignored.
    pub(super) fn check_fences(&self, header: &[u64]) -> Result<(), ErrorResponse> {
        let own = &*self.fences;
        if own.is_empty() || header.is_empty() || own == header {
            return Ok(());
        }
        Err(ErrorResponse::bad_request(format!(
            "a command has the fences {own:?}, but the header Quorate-Fence has {header:?}; leave out the header"
        )))
    }
}

/// Returns the items of a batch.
pub(super) fn parse(text: &str) -> Result<Vec<Item<'_>>, ErrorResponse> {
    let Items(items) = serde_json::from_str(text).map_err(|e| {
        ErrorResponse::bad_request(format!("the batch is not an array of {{\"SERVICE\":{{…}}}}: {e}"))
    })?;
    items.ok_or_else(|| {
        let text = format!(
            "a batch may have at most {MAX_DELTAS_PER_ENTRY} commands; send the rest in another batch"
        );
        ErrorResponse::new(413, code::TOO_LARGE, text)
    })
}

/// Returns the first key of a batch's first item, which is usually its service. Reads nothing else, and undoes no
/// escapes.
pub(super) fn first_key(text: &str) -> Option<&str> {
    text.split('"').nth(1)
}

/// Returns the first item of a batch, if others follow it. Reads nothing of them.
pub(super) fn first_of_several(body: &[u8]) -> Option<Item<'_>> {
    let items = body.trim_ascii_start().strip_prefix(b"[")?;
    let mut stream = serde_json::Deserializer::from_slice(items).into_iter();
    let first = stream.next()?.ok()?;
    items[stream.byte_offset()..].trim_ascii_start().starts_with(b",").then_some(first)
}

/// The items of a batch, or `None` if there are too many. Items beyond the limit are skipped and not
/// stored, because an item needs more memory than bytes on the wire.
struct Items<'a>(Option<Vec<Item<'a>>>);

impl<'de> Deserialize<'de> for Items<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_seq(ItemsVisitor)
    }
}

struct ItemsVisitor;

impl<'de> Visitor<'de> for ItemsVisitor {
    type Value = Items<'de>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an array")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Items<'de>, A::Error> {
        let mut items = Vec::new();
        while items.len() < MAX_DELTAS_PER_ENTRY {
            let Some(item) = seq.next_element()? else { return Ok(Items(Some(items))) };
            items.push(item);
        }
        let mut too_many = false;
        while seq.next_element::<IgnoredAny>()?.is_some() {
            too_many = true;
        }
        Ok(Items((!too_many).then_some(items)))
    }
}

impl<'de> Deserialize<'de> for Item<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(ItemVisitor)
    }
}

struct ItemVisitor;

impl<'de> Visitor<'de> for ItemVisitor {
    type Value = Item<'de>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object that names exactly one service")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Item<'de>, A::Error> {
        let (mut named, mut fences, mut is_atomic) = (None, None, false);
        while let Some(Key(key)) = map.next_key::<Key<'de>>()? {
            if key == FENCE_KEY {
                if fences.replace(map.next_value::<Fences>()?).is_some() {
                    return Err(A::Error::duplicate_field(FENCE_KEY));
                }
            } else if key == ATOMIC_KEY {
                is_atomic |= map.next_value::<bool>()?;
            } else if named.is_none() {
                named = Some((key, map.next_value::<&RawValue>()?));
            } else {
                let text =
                    format!("an item has one service, and may have {FENCE_KEY}, but not `{key:.64}` too");
                return Err(A::Error::custom(text));
            }
        }
        let (service, command) = named.ok_or_else(|| A::Error::invalid_length(0, &self))?;
        Ok(Item { service, command, fences: fences.unwrap_or_default(), is_atomic })
    }
}

/// A JSON string, which is borrowed unless it contains escapes.
#[derive(Deserialize)]
struct Key<'a>(#[serde(borrow)] Cow<'a, str>);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_item_is_found_only_if_another_follows() {
        let first = |body: &str| first_of_several(body.as_bytes()).map(|item| item.command.get().to_owned());
        assert_eq!(first(" [ {\"a\":{\"b\":[1,2]}}\n, nonsense").as_deref(), Some(r#"{"b":[1,2]}"#));
        for body in ["", "[", "[]", "[7,8]", r#"[{"a":{}}]"#, r#"[{"a":{}}"#, r#"{"a":{}},"#] {
            assert_eq!(first(body), None, "{body}");
        }
    }

    #[test]
    fn an_error_names_a_misplaced_field() {
        let items = parse(r#"[{"a":{"add":{},"hue":1}},{"a":{"add":{}}}]"#).unwrap();
        assert!(items[0].misplaced_field().unwrap().to_string().contains("hue"));
        assert_eq!(items[1].misplaced_field(), None);
        assert!(format!("{:?}", parse(r#"[{"a":{},"hue":7}]"#).err()).contains("hue"));
    }

    #[test]
    fn an_item_has_one_service_and_no_other_fences_than_the_header() {
        let fences = |item: &str, header: &[u64]| {
            let batch = format!("[{{{item}}}]");
            let item = parse(&batch).ok()?.remove(0);
            item.check_fences(header).is_ok().then(|| item.fences.to_vec())
        };
        assert_eq!(fences(r#""a":{}"#, &[7]), Some(vec![]));
        assert_eq!(fences(r#""a":{},"Quorate-Fence":7"#, &[]), Some(vec![7]));
        assert_eq!(fences(r#""Quorate-Fence":[9,7],"a":{}"#, &[7, 9]), Some(vec![7, 9]));
        for bad in [
            r#""Quorate-Fence":7"#,
            r#""a":{},"Quorate-Fence":8"#,
            r#""a":{},"Quorate-Fence":null"#,
            r#""a":{},"quorate-fence":7"#,
            r#""a":{},"Quorate-Fence":7,"Quorate-Fence":7"#,
        ] {
            assert_eq!(fences(bad, &[7]), None, "{bad}");
        }
    }
}
