//! Reads `Quorate-Fence`, as a header and as a key in an item of a batch.

use std::fmt;
use std::ops::Deref;

use axum::http::HeaderValue;
use quorate_api::service::MAX_FENCES;
use quorate_machine::number::whole;
use quorate_ports::ErrorResponse;
use serde::de::{Error, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};

/// At most [`MAX_FENCES`] fencing tokens. They are distinct and ascending, so that a session recognises
/// a retry that lists them in another order.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Fences(Vec<u64>);

impl Fences {
    /// Reads a header such as `5` or `5,9`.
    pub(super) fn from_header(value: &HeaderValue) -> Result<Self, ErrorResponse> {
        let mut fences = Self::default();
        for token in value.to_str().unwrap_or_default().split(',') {
            let token: u64 = whole(token.trim_ascii()).ok_or_else(|| {
                ErrorResponse::bad_request(format!(
                    "the header quorate-fence is not a whole number from 0 to {}, or a list such as 5,9",
                    u64::MAX
                ))
            })?;
            fences.unite(&[token])?;
        }
        Ok(fences)
    }

    /// Adds the tokens that are missing.
    pub(super) fn unite(&mut self, tokens: &[u64]) -> Result<(), ErrorResponse> {
        for token in tokens {
            let Err(place) = self.0.binary_search(token) else { continue };
            if self.0.len() == MAX_FENCES {
                let text = format!("a command or an atomic batch may have at most {MAX_FENCES} fences");
                return Err(ErrorResponse::bad_request(text));
            }
            self.0.insert(place, *token);
        }
        Ok(())
    }
}

impl Deref for Fences {
    type Target = [u64];

    fn deref(&self) -> &[u64] {
        &self.0
    }
}

impl<'de> Deserialize<'de> for Fences {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(FencesVisitor)
    }
}

struct FencesVisitor;

impl<'de> Visitor<'de> for FencesVisitor {
    type Value = Fences;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a fencing token, or a list of 1 to {MAX_FENCES}")
    }

    fn visit_u64<E: Error>(self, token: u64) -> Result<Fences, E> {
        Ok(Fences(vec![token]))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Fences, A::Error> {
        let mut fences = Fences::default();
        while let Some(token) = seq.next_element::<u64>()? {
            fences.unite(&[token]).map_err(|error| A::Error::custom(error.detail()))?;
        }
        // A script that has lost its tokens must not write without a fence.
        if fences.is_empty() { Err(A::Error::invalid_length(0, &self)) } else { Ok(fences) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_and_items_take_the_same_lists() {
        let read = |text: &str| {
            let header = Fences::from_header(&text.parse().unwrap()).ok();
            assert_eq!(header, serde_json::from_str::<Fences>(&format!("[{text}]")).ok(), "{text}");
            header.map(|fences| fences.0)
        };
        let list = |count: usize| Vec::from_iter((0..count).map(|token| token.to_string())).join(",");
        assert_eq!(read("9, 5,9"), Some(vec![5, 9]));
        assert!(read(&list(MAX_FENCES)).is_some());
        for bad in ["", ",", "5,", "5 9", "-1", "5,x", "1.5", "18446744073709551616", &list(MAX_FENCES + 1)] {
            assert_eq!(read(bad), None, "{bad}");
        }
    }
}
