//! The types in which a function receives and returns a file's content.

use std::ops::{Deref, DerefMut};

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::json_integers::Substitutes;
use super::json_layout;
use super::text::TextFormat;
use crate::json_fields::dropped_field;

/// The content of a file: `Vec<u8>` for its bytes, `String` for its text, or [`Json`].
///
/// A text is UTF-8, or UTF-16 with a byte order mark. The function sees neither that mark nor uniform line ends other
/// than `\n`, and both are restored.
pub trait Content: sealed::Codec {}

impl Content for Vec<u8> {}
impl Content for String {}
impl<T: Serialize + DeserializeOwned> Content for Json<T> {}

/// A file's JSON as a `T`. A blank file counts as missing.
///
/// What the function does not change keeps its text and its order. A file with a field that `T` would drop is refused;
/// use `#[serde(flatten)]` or `serde_json::Value` for those. A null field may be dropped, and so may an empty
/// one that `T` reads but omits, as with `skip_serializing_if`. An alias is written under the field's own name.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[allow(clippy::exhaustive_structs, reason = "only a wrapper")]
pub struct Json<T>(pub T);

impl<T> Deref for Json<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

impl<T> DerefMut for Json<T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.0
    }
}

mod sealed {
    /// An error is a sentence about the file.
    pub trait Codec: Sized {
        fn decode(bytes: &[u8]) -> Result<Option<Self>, String>;

        /// Follows the conventions of the `old` content.
        fn encode(&self, old: &[u8]) -> Result<Vec<u8>, String>;
    }
}

impl sealed::Codec for Vec<u8> {
    fn decode(bytes: &[u8]) -> Result<Option<Self>, String> {
        Ok(Some(bytes.to_vec()))
    }

    fn encode(&self, _: &[u8]) -> Result<Vec<u8>, String> {
        Ok(self.clone())
    }
}

impl sealed::Codec for String {
    fn decode(bytes: &[u8]) -> Result<Option<Self>, String> {
        Ok(Some(TextFormat::decode(bytes)?.0))
    }

    fn encode(&self, old: &[u8]) -> Result<Vec<u8>, String> {
        if self.contains('\0') {
            return Err("the new text has a NUL character; update the file as bytes".to_owned());
        }
        Ok(TextFormat::decode(old)?.1.encode(self))
    }
}

impl<T: Serialize + DeserializeOwned> sealed::Codec for Json<T> {
    fn decode(bytes: &[u8]) -> Result<Option<Self>, String> {
        let (text, _) = TextFormat::decode(bytes)?;
        if text.trim_ascii().is_empty() {
            return Ok(None);
        }
        let invalid = |error| format!("invalid JSON: {error}");
        let (text, _) = substituted::<T>(&text);
        let value: T = serde_json::from_str(&text).map_err(invalid)?;
        let written = serde_json::to_string(&value).map_err(invalid)?;
        let stored = serde_json::from_str(&text).map_err(invalid)?;
        let kept = serde_json::from_str(&written).map_err(invalid)?;
        match dropped_field::<T>(stored, kept) {
            Some(field) => Err(format!("the type would drop the field {field}")),
            None => Ok(Some(Self(value))),
        }
    }

    fn encode(&self, old: &[u8]) -> Result<Vec<u8>, String> {
        let (old, format) = TextFormat::decode(old)?;
        let invalid = |error| format!("the new value cannot be stored as JSON: {error}");
        let new = serde_json::to_string(&self.0).map_err(invalid)?;
        // Refuse a value that no later update could decode, such as a NaN, which encodes as `null`.
        serde_json::from_str::<T>(&new).map_err(invalid)?;
        let (old, substitutes) = substituted::<T>(&old);
        let text = json_layout::rewrite(&old, &new).map_err(|error| format!("invalid JSON: {error}"))?;
        Ok(format.encode(&substitutes.restore(&text)))
    }
}

/// The document with its substitutes for long integers.
fn substituted<T: Serialize + DeserializeOwned>(document: &str) -> (String, Substitutes) {
    let written = || serde_json::to_string(&serde_json::from_str::<T>(document).ok()?).ok();
    let substitutes = Substitutes::of(document, written);
    (substitutes.apply(document), substitutes)
}
