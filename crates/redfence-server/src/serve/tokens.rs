//! Parses the token file. Errors give a line and quote nothing, since any text may be a misplaced token.

use std::collections::BTreeSet;
use std::path::Path;

use serde::Deserialize;
use serde_json::value::RawValue;

use super::error::StartError;
use crate::service::client::Right;

/// Shorter tokens can be guessed.
const MIN_TOKEN_BYTES: usize = 16;

/// One client's entry in the token file.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with name, token and rights")]
pub(super) struct ClientConfig {
    pub(super) name: String,
    token: Tokens,
    #[serde(default)]
    pub(super) prefix: String,
    pub(super) rights: BTreeSet<Right>,
}

/// A client has several tokens during a rotation.
#[derive(Deserialize)]
#[serde(untagged, expecting = "the token must be a string or a list of strings")]
enum Tokens {
    One(String),
    Several(Vec<String>),
}

impl ClientConfig {
    /// The client's tokens, without surrounding whitespace, which an HTTP header cannot carry.
    pub(super) fn tokens(&self) -> Vec<&str> {
        match &self.token {
            Tokens::One(token) => vec![token.trim_ascii()],
            Tokens::Several(tokens) => tokens.iter().map(|token| token.trim_ascii()).collect(),
        }
    }
}

pub(super) fn read(file: &Path) -> Result<Vec<ClientConfig>, StartError> {
    let text = redfence::text::read(file).map_err(|error| error.to_string());
    text.and_then(|text| parse(&text)).map_err(|why| StartError::Tokens { file: file.to_owned(), why })
}

fn parse(text: &str) -> Result<Vec<ClientConfig>, String> {
    let entries: Vec<ClientConfig> = serde_json::from_str(text).map_err(redacted)?;
    let sources: Vec<&RawValue> = serde_json::from_str(text).map_err(redacted)?;
    if entries.is_empty() {
        return Err("it names no client".to_owned());
    }
    let mut names = BTreeSet::new();
    let mut tokens = BTreeSet::new();
    for (entry, source) in entries.iter().zip(sources) {
        let own = entry.tokens();
        let problem = if own.is_empty() {
            "has no token"
        } else if own.iter().any(|token| token.len() < MIN_TOKEN_BYTES) {
            &format!("has a token that is too short: use at least {MIN_TOKEN_BYTES} bytes")
        } else if !names.insert(&entry.name) {
            "repeats a name; to give a client several tokens, make \"token\" a list"
        } else if !own.into_iter().all(|token| tokens.insert(token)) {
            "repeats a token"
        } else {
            continue;
        };
        let offset = source.get().as_ptr().addr() - text.as_ptr().addr();
        return Err(format!("the client at line {} {problem}", text[..offset].split('\n').count()));
    }
    Ok(entries)
}

/// Removes the input from serde's messages, which have the form "KIND INPUT, expected .. at line ..".
fn redacted(error: serde_json::Error) -> String {
    let message = error.to_string();
    match message.rsplit_once(", expected ") {
        Some((found, expected)) if found.starts_with("unknown field") => {
            format!("unknown field, expected {expected}")
        }
        Some((_, expected)) => format!("invalid value, expected {expected}"),
        None => message,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_invalid_file_is_reported_by_line_and_never_quoted() {
        let first = r#"{"name": "a", "token": "7777777777777777", "rights": ["lock"]}"#;
        let file = |second: &str| parse(&format!("[{first},\n{second}]")).map(|entries| entries.len());
        let valid =
            r#"{"name": "b", "token": ["7777777777777778", "7777777777777779"], "rights": ["spend"]}"#;
        assert_eq!(file(valid), Ok(2));
        for (second, expected) in [
            (first, "repeats a name"),
            (r#"{"name": "b", "token": "7777777777777777 ", "rights": []}"#, "repeats a token"),
            (r#"{"name": "7777777777777778", "token": "b", "rights": []}"#, "too short"),
            (r#"{"name": "b", "token": [], "rights": []}"#, "no token"),
            (r#"{"name": "b", "token": 7777777777777778, "rights": []}"#, "must be a string"),
            (r#"{"name": "b", "token": "7777777777777778", "right": []}"#, "unknown field"),
            (r#"{"name": "b", "token": "7777777777777778"}"#, "missing field `rights`"),
            (r#"{"rights": ["7777777777777778"]}"#, "`spend`"),
            (r#"{"7777777777777778": "b"}"#, "unknown field"),
            (r#""7777, expected 7777""#, "an object"),
            ("", "trailing comma"),
        ] {
            let error = file(second).unwrap_err();
            assert!(
                error.contains(expected) && error.contains("line 2") && !error.contains("777"),
                "{error}"
            );
        }
        assert!(parse("").is_err() && parse("[]").is_err());
    }
}
