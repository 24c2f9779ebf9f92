//! Decodes batches whose commands are all for one service, in a single pass.
//!
//! Other batches need two passes: the first one finds the service of each item and the text of its
//! command, and the second one decodes the command. Most batches are for one service, and decoding
//! is a large part of the cost of large batches.

use std::borrow::Cow;
use std::fmt;
use std::marker::PhantomData;

use quorate_service::Service;
use quorate_service::codec::{self, CodecError};
use serde::Deserialize;
use serde::de::{DeserializeSeed, Deserializer, Error as _, IgnoredAny, MapAccess, SeqAccess, Visitor};

use super::strict::StrictSeed;

/// Several encoded commands in one buffer.
#[derive(Debug, Default)]
pub struct EncodedCommands {
    /// The encoded commands, one after the other.
    pub bytes: Vec<u8>,
    /// The end of each command in `bytes`.
    pub ends: Vec<usize>,
}

/// Reads `[{"<service>":<command>}, …]` with at most `most` items. `None` if the text is anything
/// else.
pub(super) fn read<S: Service>(batch: &str, most: usize) -> Option<EncodedCommands> {
    let mut commands = EncodedCommands { bytes: Vec::with_capacity(batch.len() / 2), ends: Vec::new() };
    let mut json = serde_json::Deserializer::from_str(batch);
    let items = Items::<S> { commands: &mut commands, most, service: PhantomData };
    items.deserialize(&mut json).and_then(|()| json.end()).is_ok().then_some(commands)
}

/// Appends an encoded command to `out`, and checks that it can be decoded again. With serde's
/// `untagged`, `flatten` and `skip_serializing_if`, it cannot, and such a command in the log would
/// stop every server.
pub(super) fn encode_command<S: Service>(command: &S::Command, out: &mut Vec<u8>) -> Result<(), CodecError> {
    let start = out.len();
    codec::encode_into(command, out);
    if S::COMMANDS_ALWAYS_DECODE && !cfg!(debug_assertions) {
        return Ok(());
    }
    codec::decode::<S::Command>(&out[start..]).map(drop)
}

struct Items<'c, S> {
    commands: &'c mut EncodedCommands,
    most: usize,
    service: PhantomData<S>,
}

impl<'de, S: Service> DeserializeSeed<'de> for Items<'_, S> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_seq(self)
    }
}

impl<'de, S: Service> Visitor<'de> for Items<'_, S> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an array")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<(), A::Error> {
        while let Some(command) = seq.next_element::<Item<S>>()? {
            if self.commands.ends.len() == self.most {
                return Err(A::Error::invalid_length(self.most + 1, &self));
            }
            encode_command::<S>(&command.0, &mut self.commands.bytes).map_err(A::Error::custom)?;
            self.commands.ends.push(self.commands.bytes.len());
        }
        Ok(())
    }
}

struct Item<S: Service>(S::Command);

impl<'de, S: Service> Deserialize<'de> for Item<S> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(ItemVisitor(PhantomData))
    }
}

struct ItemVisitor<S>(PhantomData<S>);

impl<'de, S: Service> Visitor<'de> for ItemVisitor<S> {
    type Value = Item<S>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "an object with the single key {}", S::NAME)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Item<S>, A::Error> {
        let own = map.next_key::<Name<'de>>()?.is_some_and(|name| name.0 == S::NAME);
        if !own {
            return Err(A::Error::custom("the command is for another service"));
        }
        let command = map.next_value_seed(StrictSeed(PhantomData))?;
        match map.next_key::<IgnoredAny>()? {
            None => Ok(Item(command)),
            Some(_) => Err(A::Error::invalid_length(2, &self)),
        }
    }
}

/// A key. Borrowed unless it has escapes.
#[derive(Deserialize)]
struct Name<'a>(#[serde(borrow)] Cow<'a, str>);
