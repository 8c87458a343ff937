//! The text of a value.

/// How many pieces of a value are embedded. The rest is stored without embeddings.
pub(super) const MAX_PIECES: usize = 64;

/// `None` for binary data, and for a value without a letter, such as a counter.
pub(super) fn text_of(value: &[u8]) -> Option<String> {
    let raw = str::from_utf8(value).ok()?;
    let decoded = serde_json::from_str::<String>(raw).ok().or_else(|| without_escapes(raw));
    let text = decoded.unwrap_or_else(|| raw.to_owned());
    text.contains(char::is_alphabetic).then_some(text)
}

/// Decodes the escapes that Python writes for all letters outside ASCII. `None` unless the text is JSON.
fn without_escapes(json: &str) -> Option<String> {
    let mut input = serde_json::Deserializer::from_str(json);
    let mut output = serde_json::Serializer::new(Vec::new());
    serde_transcode::transcode(&mut input, &mut output).ok()?;
    input.end().ok()?;
    String::from_utf8(output.into_inner()).ok()
}
