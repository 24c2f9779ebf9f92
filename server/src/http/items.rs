//! Splits the body of a batch into its items, without parsing their commands.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;

use quorate_api::batch::FENCE_KEY;
use quorate_api::problem::code;
use quorate_machine::delta::MAX_DELTAS_PER_ENTRY;
use quorate_machine::registry::BadRequest;
use quorate_ports::ErrorResponse;
use serde::de::{Error as _, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

/// The keys of a longer command, in bytes, would take too much memory.
const MAX_EXPLAINED: usize = 64 << 10;

/// An item of a batch: `{"SERVICE":{…}}`, perhaps with a fence.
pub(super) struct Item<'a> {
    pub(super) service: Cow<'a, str>,
    pub(super) command: &'a RawValue,
    fence: Option<u64>,
}

impl Item<'_> {
    /// Explains a field that stands beside the command's name. serde would call that invalid JSON.
    pub(super) fn misplaced_field(&self) -> Option<BadRequest> {
        let text = Some(self.command.get()).filter(|text| text.len() <= MAX_EXPLAINED)?;
        let keys: BTreeMap<&str, IgnoredAny> = serde_json::from_str(text).ok()?;
        let (one, other) = keys.keys().next().zip(keys.keys().nth(1))?;
        Some(BadRequest::Fields(format!("expected one command, but found `{one:.64}` and `{other:.64}`")))
    }

    /// Returns the fence of the command: its own, or that of the request's header.
    ///
    /// # Errors
    /// If they differ. A command has one fence, and neither may be ignored.
    pub(super) fn fence(&self, header: Option<u64>) -> Result<Option<u64>, ErrorResponse> {
        match (self.fence, header) {
            (Some(own), Some(header)) if own != header => Err(ErrorResponse::bad_request(format!(
                "a command has the fence {own}, but the header Quorate-Fence is {header}; leave out the header"
            ))),
            (own, header) => Ok(own.or(header)),
        }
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
        let (mut named, mut fence) = (None, None);
        while let Some(Key(key)) = map.next_key::<Key<'de>>()? {
            if key == FENCE_KEY {
                if fence.replace(map.next_value::<u64>()?).is_some() {
                    return Err(A::Error::duplicate_field(FENCE_KEY));
                }
            } else if named.is_none() {
                named = Some((key, map.next_value::<&RawValue>()?));
            } else {
                let text =
                    format!("an item has one service, and may have {FENCE_KEY}, but not `{key:.64}` too");
                return Err(A::Error::custom(text));
            }
        }
        let (service, command) = named.ok_or_else(|| A::Error::invalid_length(0, &self))?;
        Ok(Item { service, command, fence })
    }
}

/// A JSON string, which is borrowed unless it contains escapes.
#[derive(Deserialize)]
struct Key<'a>(#[serde(borrow)] Cow<'a, str>);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_names_a_misplaced_field() {
        let items = parse(r#"[{"a":{"add":{},"hue":1}},{"a":{"add":{}}}]"#).unwrap();
        assert!(items[0].misplaced_field().unwrap().to_string().contains("hue"));
        assert_eq!(items[1].misplaced_field(), None);
        assert!(format!("{:?}", parse(r#"[{"a":{},"hue":7}]"#).err()).contains("hue"));
    }

    #[test]
    fn an_item_has_one_service_and_at_most_one_fence() {
        let fence = |item: &str, header| {
            let batch = format!("[{{{item}}}]");
            parse(&batch).and_then(|items| items[0].fence(header)).ok()
        };
        assert_eq!(fence(r#""a":{}"#, None), Some(None));
        assert_eq!(fence(r#""a":{}"#, Some(7)), Some(Some(7)));
        assert_eq!(fence(r#""a":{},"Quorate-Fence":7"#, None), Some(Some(7)));
        assert_eq!(fence(r#""Quorate-Fence":7,"a":{}"#, Some(7)), Some(Some(7)));
        for bad in [
            r#""Quorate-Fence":7"#,
            r#""a":{},"Quorate-Fence":8"#,
            r#""a":{},"Quorate-Fence":null"#,
            r#""a":{},"quorate-fence":7"#,
            r#""a":{},"Quorate-Fence":7,"Quorate-Fence":7"#,
        ] {
            assert_eq!(fence(bad, Some(7)), None, "{bad}");
        }
    }
}
