//! Enums that are written as words in JSON.

/// Declares an enum that later versions may extend. `Other` keeps a word that this version does not
/// know, so it can be written again without a change. A new enum is `Name: non_exhaustive { … }`.
macro_rules! words {
    ($(#[doc = $about:literal])* $name:ident $(: $attribute:ident)? { $($(#[doc = $doc:literal])* $variant:ident = $word:literal,)* }) => {
        $(#[doc = $about])*
        #[derive(Debug, Clone, PartialEq, Eq)]
        $(#[$attribute])?
        pub enum $name {
            $($(#[doc = $doc])* $variant,)*
            /// A word that this version does not know.
            Other(String),
        }

        impl $name {
            /// The word for this value in JSON.
            pub fn as_str(&self) -> &str {
                match self {
                    $(Self::$variant => $word,)*
                    Self::Other(word) => word,
                }
            }
        }

        impl From<String> for $name {
            fn from(word: String) -> Self {
                match word.as_str() {
                    $($word => Self::$variant,)*
                    _ => Self::Other(word),
                }
            }
        }

        impl serde::Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.serialize_str(self.as_str())
            }
        }

        impl<'de> serde::Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                String::deserialize(deserializer).map(Self::from)
            }
        }

        $crate::words::word_schema!($name, [$($about)*], $([$word, $($doc)*])*);
    };
}

/// Like [`words`], for an enum that no version extends. Code decides on it, so another word is an error.
macro_rules! fixed_words {
    ($(#[doc = $about:literal])* $name:ident { $($(#[doc = $doc:literal])* $variant:ident = $word:literal,)* }) => {
        $(#[doc = $about])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
        pub enum $name {
            $($(#[doc = $doc])* #[serde(rename = $word)] $variant,)*
        }

        impl $name {
            /// The word for this value in JSON.
            pub fn as_str(self) -> &'static str {
                match self {
                    $(Self::$variant => $word,)*
                }
            }

            /// The value for this word.
            pub fn parse(word: &str) -> Option<Self> {
                match word {
                    $($word => Some(Self::$variant),)*
                    _ => None,
                }
            }
        }

        $crate::words::word_schema!($name, [$($about)*], $([$word, $($doc)*])*);
    };
}

macro_rules! word_schema {
    ($name:ident, [$($about:literal)*], $([$word:literal, $($doc:literal)*])*) => {
        #[cfg(feature = "schemas")]
        impl schemars::JsonSchema for $name {
            fn schema_name() -> std::borrow::Cow<'static, str> {
                stringify!($name).into()
            }

            fn schema_id() -> std::borrow::Cow<'static, str> {
                concat!(module_path!(), "::", stringify!($name)).into()
            }

            fn json_schema(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
                let description = concat!($($about,)* "\n", $("\n- `", $word, "`:", $($doc,)*)*);
                schemars::json_schema!({"description": description.trim(), "type": "string", "enum": [$($word),*]})
            }
        }
    };
}

pub(crate) use {fixed_words, word_schema, words};
