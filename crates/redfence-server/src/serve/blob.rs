//! Bytes inside JSON.

use base64::prelude::BASE64_STANDARD;
use base64::{DecodeError, Engine as _};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Bytes, encoded as a string if they are valid UTF-8 and as `{"base64": ".."}` otherwise. Text over 64 KiB
/// is also returned as base64 if more than a sixteenth of it is control characters, which JSON would expand
/// sixfold.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(untagged)]
#[serde(expecting = "expected a string or an object with `base64`; encode a JSON value as a string")]
pub(crate) enum Blob {
    Text(String),
    Binary { base64: String },
}

impl From<Vec<u8>> for Blob {
    fn from(bytes: Vec<u8>) -> Self {
        match String::from_utf8(bytes) {
            Ok(text) if expands_in_json(&text) => Self::Binary { base64: BASE64_STANDARD.encode(text) },
            Ok(text) => Self::Text(text),
            Err(error) => Self::Binary { base64: BASE64_STANDARD.encode(error.as_bytes()) },
        }
    }
}

impl TryFrom<Blob> for Vec<u8> {
    type Error = DecodeError;

    fn try_from(blob: Blob) -> Result<Self, DecodeError> {
        match blob {
            Blob::Text(text) => Ok(text.into_bytes()),
            Blob::Binary { base64 } => BASE64_STANDARD.decode(base64),
        }
    }
}

fn expands_in_json(text: &str) -> bool {
    let escaped = text.bytes().filter(|byte| *byte < b' ' && !byte.is_ascii_whitespace());
    text.len() > 64 << 10 && escaped.count() > text.len() / 16
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_round_trip_and_text_stays_readable() {
        for (bytes, json) in [(&b"a \"b\""[..], r#""a \"b\"""#), (&[0xff, 0][..], r#"{"base64":"/wA="}"#)] {
            let blob = Blob::from(bytes.to_vec());
            assert_eq!(serde_json::to_string(&blob).unwrap(), json);
            let read: Blob = serde_json::from_str(json).unwrap();
            assert_eq!(Vec::try_from(read).unwrap(), bytes);
        }
        assert!(Vec::try_from(Blob::Binary { base64: "?".to_owned() }).is_err());
    }
}
