//! Keeps apart the integers of a document that are too long for its type, and round to one float.
//!
//! The function could remove either of two equal floats, and its result would not tell which. So it receives the next
//! free float in place of each such integer but the first, and the digits are restored afterwards.

use std::collections::{HashMap, HashSet};
use std::ops::Range;

use super::json_layout::canonical_float;

/// The text of a float for the text of each integer that it stands for.
pub(super) struct Substitutes(HashMap<String, String>);

impl Substitutes {
    /// `written` returns what the type writes for the document, and so shows which integers it holds exactly.
    pub(super) fn of(document: &str, written: impl FnOnce() -> Option<String>) -> Self {
        let mut substitutes = HashMap::new();
        if !numbers_in(document).any(is_long_integer) {
            return Self(substitutes);
        }
        let written = written().unwrap_or_default();
        let mut seen: HashSet<&str> = numbers_in(&written).collect();
        let float_of = |number: &str| number.parse().ok().filter(|float: &f64| float.is_finite());
        let mut taken: HashSet<u64> = numbers_in(document).filter_map(float_of).map(f64::to_bits).collect();
        // For each float that stands for a number already, the last substitute that was given out.
        let others = numbers_in(document).filter(|number| !is_long_integer(number)).filter_map(float_of);
        let mut latest: HashMap<u64, f64> = others.map(|float| (float.to_bits(), float)).collect();
        for integer in numbers_in(document).filter(|number| is_long_integer(number) && seen.insert(number)) {
            let Some(rounded) = float_of(integer) else { continue };
            let Some(float) = latest.get_mut(&rounded.to_bits()) else {
                latest.insert(rounded.to_bits(), rounded);
                continue;
            };
            while !taken.insert(float.to_bits()) {
                // This moves toward zero, and so stays finite.
                *float = f64::from_bits(float.to_bits() - 1);
            }
            substitutes.insert(integer.to_owned(), canonical_float(*float));
        }
        Self(substitutes)
    }

    pub(super) fn apply(&self, document: &str) -> String {
        replace_numbers(document, &self.0.iter().map(|(integer, float)| (&**integer, &**float)).collect())
    }

    pub(super) fn restore(&self, document: &str) -> String {
        replace_numbers(document, &self.0.iter().map(|(integer, float)| (&**float, &**integer)).collect())
    }
}

fn is_long_integer(number: &str) -> bool {
    !number.contains(['.', 'e', 'E']) && number.parse::<i64>().is_err() && number.parse::<u64>().is_err()
}

fn replace_numbers(document: &str, replacements: &HashMap<&str, &str>) -> String {
    if replacements.is_empty() {
        return document.to_owned();
    }
    let mut replaced = String::with_capacity(document.len());
    let mut copied = 0;
    for span in number_spans(document) {
        if let Some(replacement) = replacements.get(&document[span.clone()]) {
            replaced += &document[copied..span.start];
            replaced += replacement;
            copied = span.end;
        }
    }
    replaced + &document[copied..]
}

fn numbers_in(document: &str) -> impl Iterator<Item = &str> {
    number_spans(document).map(|span| &document[span])
}

fn number_spans(document: &str) -> impl Iterator<Item = Range<usize>> {
    let mut bytes = document.bytes().enumerate().peekable();
    std::iter::from_fn(move || {
        loop {
            match bytes.next()? {
                (_, b'"') => loop {
                    match bytes.next()?.1 {
                        b'"' => break,
                        b'\\' => drop(bytes.next()),
                        _ => {}
                    }
                },
                (start, b'-' | b'0'..=b'9') => {
                    let mut end = start + 1;
                    while bytes.next_if(|(_, byte)| b"0123456789+-.eE".contains(byte)).is_some() {
                        end += 1;
                    }
                    return Some(start..end);
                }
                _ => {}
            }
        }
    })
}
