//! The documents that the agents add: generated ones, or the user's with their own vectors.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::embedding::embed;
use super::error::AgentsError;
use crate::range::OutOfRange;
use redfence::memory::MAX_DIMENSION;

/// The largest number of documents in one run.
pub const MAX_DOCUMENTS: u32 = 100_000;

/// Longest key of a document, in bytes: it is part of longer keys.
const MAX_KEY_BYTES: usize = 400;

/// The topics of generated documents. The store has a list of documents for each, which the agents
/// update by version.
const TOPICS: [(&str, [&str; 6]); 5] = [
    ("locks", ["quorum", "lease", "owner", "majority", "validity", "release"]),
    ("fencing", ["token", "stale", "write", "rejected", "larger", "counter"]),
    ("queues", ["task", "claim", "worker", "once", "retry", "order"]),
    ("budgets", ["tokens", "spend", "reserve", "settle", "limit", "account"]),
    ("search", ["vector", "embedding", "nearest", "distance", "index", "neighbour"]),
];

/// The text to search for at the end, unless the user gives another.
pub const DEFAULT_QUERY: &str = "fencing: a stale write is refused, its token is no longer the larger one";

/// One task: a document that must be in the store once.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Document {
    /// The key, without the prefix of the store.
    pub key: String,
    /// The topic whose list it belongs to.
    pub topic: String,
    /// The text.
    pub text: String,
    /// The user's vector. Without one, [`embed`] computes it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub embedding: Option<Vec<f32>>,
}

impl Document {
    /// The vector of the document.
    pub fn vector(&self) -> Vec<f32> {
        self.embedding.clone().unwrap_or_else(|| embed(&self.text))
    }
}

/// All documents of one run, and the vector to search for at the end.
#[derive(Clone, PartialEq, Debug)]
pub struct Corpus {
    documents: Vec<Document>,
    query: Vec<f32>,
}

/// A line of the user's file, as JSON.
#[derive(Debug, Deserialize)]
struct VectorLine {
    key: String,
    text: String,
    embedding: Vec<f32>,
}

impl Corpus {
    /// Generates `documents` documents, which the agents search for the text `query`.
    ///
    /// # Errors
    /// [`AgentsError::OutOfRange`].
    pub fn generated(documents: u32, query: &str) -> Result<Self, AgentsError> {
        OutOfRange::check("documents", u64::from(documents), u64::from(MAX_DOCUMENTS))?;
        Ok(Self { documents: (1..=documents).map(document).collect(), query: embed(query) })
    }

    /// Reads the user's documents: JSON objects `{"key": .., "text": .., "embedding": [..]}`, one
    /// per line or in one array. Other fields are ignored. The search is for the first vector.
    ///
    /// # Errors
    /// [`AgentsError::Vectors`] names the line.
    pub fn from_lines(lines: &str) -> Result<Self, AgentsError> {
        let mut documents = Vec::new();
        let mut keys = BTreeSet::new();
        let mut dimension = None;
        for (number, record) in records(lines)? {
            let invalid = |problem: String| AgentsError::Vectors { line: number, problem };
            let given: VectorLine = serde_json::from_str(record).map_err(|error| invalid(message(&error)))?;
            check(&given, *dimension.get_or_insert(given.embedding.len())).map_err(invalid)?;
            if documents.len() == MAX_DOCUMENTS as usize {
                return Err(invalid(format!("a run adds at most {MAX_DOCUMENTS} documents")));
            }
            if !keys.insert(given.key.clone()) {
                return Err(invalid(format!("key {:?} occurs twice", given.key)));
            }
            let topic = TOPICS[documents.len() % TOPICS.len()].0.to_owned();
            let embedding = Some(given.embedding);
            documents.push(Document { key: given.key, topic, text: given.text, embedding });
        }
        let Some(first) = documents.first() else {
            return Err(AgentsError::Vectors { line: 1, problem: "no documents".to_owned() });
        };
        let query = first.vector();
        Ok(Self { documents, query })
    }

    /// The documents.
    pub fn documents(&self) -> &[Document] {
        &self.documents
    }

    /// The vector to search for.
    pub fn query(&self) -> &[f32] {
        &self.query
    }
}

/// Splits a file into JSON values, each with the line on which it starts.
fn records(file: &str) -> Result<Vec<(usize, &str)>, AgentsError> {
    let mut line = 1;
    let mut counted = 0;
    let mut line_of = |part: &str| {
        let start = part.as_ptr().addr() - file.as_ptr().addr();
        line += file[counted..start].matches('\n').count();
        counted = start;
        line
    };
    let invalid = |line, error| AgentsError::Vectors { line, problem: message(&error) };
    let values: Vec<&RawValue> = if file.trim_start().starts_with('[') {
        serde_json::from_str(file).map_err(|error| invalid(error.line(), error))?
    } else {
        let mut stream = serde_json::Deserializer::from_str(file).into_iter();
        let values: Result<_, _> = stream.by_ref().collect();
        values.map_err(|error| invalid(line_of(file[stream.byte_offset()..].trim_start()), error))?
    };
    Ok(values.into_iter().map(|value| (line_of(value.get()), value.get())).collect())
}

/// The parser's message without its position, which may be relative to one record.
fn message(error: &serde_json::Error) -> String {
    error.to_string().replace(&format!(" at line {} column {}", error.line(), error.column()), "")
}

fn check(given: &VectorLine, dimension: usize) -> Result<(), String> {
    let bytes = given.key.len();
    let numbers = given.embedding.len();
    if bytes == 0 || bytes > MAX_KEY_BYTES || given.key.contains('\0') {
        return Err(format!("key of {bytes} bytes; use 1 to {MAX_KEY_BYTES} bytes, none of them zero"));
    }
    if numbers == 0 || numbers > MAX_DIMENSION {
        return Err(format!("embedding of {numbers} numbers; use 1 to {MAX_DIMENSION}"));
    }
    if numbers != dimension {
        return Err(format!(
            "embedding of {numbers} numbers, but the first line has {dimension}; all must have the same length"
        ));
    }
    match given.embedding.iter().all(|number| number.is_finite()) {
        true => Ok(()),
        false => Err("the embedding has a number that is too large".to_owned()),
    }
}

/// Generates a document deterministically from its number.
fn document(number: u32) -> Document {
    let index = number as usize;
    let (topic, words) = TOPICS[index % TOPICS.len()];
    let word = |step: usize| words[(index / TOPICS.len() + step) % words.len()];
    let text = format!(
        "Note {number} about {topic}. What an agent learnt of {} and {}: {} comes before {}.",
        word(0),
        word(1),
        word([2, 4, 5][index / 30 % 3]),
        word(3),
    );
    Document { key: format!("{number:05}"), topic: topic.to_owned(), text, embedding: None }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn error_of(lines: &str) -> String {
        Corpus::from_lines(lines).unwrap_err().to_string()
    }

    #[test]
    fn generated_documents_are_distinct_and_deterministic() {
        let corpus = Corpus::generated(300, DEFAULT_QUERY).unwrap();
        let keys: BTreeSet<_> = corpus.documents().iter().map(|document| &document.key).collect();
        let texts: BTreeSet<_> = corpus.documents().iter().map(|document| &document.text).collect();
        assert_eq!((keys.len(), texts.len()), (300, 300));
        assert_eq!(corpus, Corpus::generated(300, DEFAULT_QUERY).unwrap());
        for invalid in [0, MAX_DOCUMENTS + 1] {
            assert_matches!(Corpus::generated(invalid, ""), Err(AgentsError::OutOfRange(_)));
        }
    }

    #[test]
    fn the_users_vectors_are_used_as_they_are() {
        let lines = "{\"key\":\"a\",\"text\":\"x\",\"embedding\":[1,0]}\n\n{\"key\":\"b\",\"text\":\"y\",\"embedding\":[0,0.5]}\n";
        let corpus = Corpus::from_lines(lines).unwrap();
        assert_eq!(corpus.documents()[1].vector(), [0.0, 0.5]);
        assert_eq!(corpus.query(), [1.0, 0.0]);
    }

    #[test]
    fn an_invalid_vector_is_reported_with_its_line() {
        assert_eq!(error_of(""), "--vectors, line 1: no documents");
        let good = r#"{"key":"a","text":"x","embedding":[1,0]}"#;
        assert!(error_of(&format!("{good}\nx")).starts_with("--vectors, line 2: expected"));
        assert!(error_of(&format!("{good}\n{good}")).contains(r#"line 2: key "a" occurs twice"#));
        assert!(error_of(r#"{"key":"","text":"","embedding":[1]}"#).contains("key of 0 bytes"));
        assert!(error_of(r#"{"key":"a","text":"","embedding":[]}"#).contains("embedding of 0 numbers"));
        assert!(error_of(r#"{"key":"a","text":"","embedding":[1e39]}"#).contains("line 1:"));
        assert!(
            error_of(&format!("{good}\n{}", r#"{"key":"b","text":"","embedding":[1]}"#))
                .contains("line 2: embedding of 1 numbers, but the first line has 2")
        );
        assert!(error_of(r#"{"key":"a","text":"","vector":[1]}"#).contains("missing field `embedding`"));
        assert!(error_of(&format!("[\n{good},\n{{}}]")).ends_with("line 3: missing field `key`"));
        assert!(error_of(&format!("{good}\n{{\"key\":\"b\"\n{good}")).contains("line 2:"));
    }

    #[test]
    fn extra_fields_arrays_and_a_byte_order_mark_are_accepted() {
        let plain = Corpus::from_lines(r#"{"key":"a","text":"x","embedding":[1,0]}"#).unwrap();
        let extra = r#"{"key":"a","text":"x","embedding":[1,0],"metadata":{"page":3}}"#;
        for file in [format!("{extra}\r\n"), format!(" [\n{extra}\n]"), extra.replace(',', ",\n")] {
            assert_eq!(Corpus::from_lines(&file).unwrap(), plain, "{file}");
        }
    }
}
