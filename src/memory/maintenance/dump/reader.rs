//! Reads the records of a dump one at a time, and checks its markers.

use std::io::{self, BufRead, Read};

use super::error::DumpError;
use super::record::{DecodedRecord, Marker};

/// The size limit of a record: enough for the largest value with every byte escaped, and all its embeddings.
const MAX_RECORD_BYTES: usize = 160 << 20;

pub(super) struct Reader<R> {
    input: R,
    /// The line of the next byte.
    line: usize,
    syntax: Syntax,
    section: Section,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Syntax {
    Lines,
    Array,
    /// After the array's closing bracket.
    Closed,
}

impl<R: BufRead> Reader<R> {
    pub(super) fn new(input: R) -> Result<Self, DumpError> {
        let mut reader = Self { input, line: 1, syntax: Syntax::Lines, section: Section::default() };
        while let Some(0xef | 0x1f | 0xfe | 0xff) = reader.input.fill_buf()?.first() {
            let mut start = Vec::new();
            reader.input.by_ref().take(3).read_to_end(&mut start)?;
            match start[..] {
                [0xef, 0xbb, 0xbf] => {}
                [0x1f, 0x8b, ..] => {
                    return Err(reader.invalid_record("the dump is compressed with gzip; decompress it"));
                }
                [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => {
                    return Err(reader.invalid_record("the dump is in UTF-16; convert it to UTF-8"));
                }
                _ => return Err(reader.invalid_record("expected a JSON object")),
            }
        }
        if reader.skip_space()? == Some(b'[') {
            reader.input.consume(1);
            reader.syntax = Syntax::Array;
            if reader.skip_space()? == Some(b']') {
                reader.input.consume(1);
                reader.syntax = Syntax::Closed;
            }
        }
        Ok(reader)
    }

    /// The next record, or `None` at the end of a complete dump.
    pub(super) fn next(&mut self) -> Result<Option<DecodedRecord>, DumpError> {
        loop {
            let first = self.skip_space()?;
            let line = self.line;
            let mut bytes = Vec::new();
            match (self.syntax, first) {
                (Syntax::Array, None) => {
                    return Err(self.invalid_record("the array is truncated: it has no closing `]`"));
                }
                (_, None) => return self.section.check_closed().map(|()| None),
                (Syntax::Closed, _) => return Err(self.invalid_record("unexpected text after the array")),
                (Syntax::Array, _) => self.read_element(&mut bytes)?,
                (Syntax::Lines, _) => {
                    self.input.by_ref().take(MAX_RECORD_BYTES as u64 + 1).read_until(b'\n', &mut bytes)?;
                }
            }
            self.line += newlines(&bytes);
            if bytes.len() > MAX_RECORD_BYTES {
                let problem = format!("the record has no end within {} MiB", MAX_RECORD_BYTES >> 20);
                return Err(DumpError::Record { line, problem });
            }
            let json = str::from_utf8(bytes.trim_ascii_end()).map_err(|error| DumpError::Record {
                line: line + newlines(&bytes[..error.valid_up_to()]),
                problem: "invalid UTF-8".to_owned(),
            })?;
            if self.syntax == Syntax::Lines && json.trim().is_empty() {
                continue;
            }
            match DecodedRecord::decode(line, json) {
                Ok(item) => {
                    self.section.records += 1;
                    return Ok(Some(item));
                }
                Err(error) => {
                    self.section.apply_marker(line, serde_json::from_str(json).map_err(|_| error)?)?
                }
            }
        }
    }

    /// Returns the first byte that is not white space, without consuming it.
    fn skip_space(&mut self) -> io::Result<Option<u8>> {
        loop {
            match self.input.fill_buf()?.first().copied() {
                Some(byte) if byte.is_ascii_whitespace() => self.line += usize::from(byte == b'\n'),
                other => return Ok(other),
            }
            self.input.consume(1);
        }
    }

    /// Reads up to the comma or bracket after an array element, and consumes that too. It only finds the
    /// end: the JSON parser validates the element.
    fn read_element(&mut self, element: &mut Vec<u8>) -> io::Result<()> {
        let mut depth = 0_usize;
        let mut quoted = false;
        let mut escaped = false;
        for byte in self.input.by_ref().take(MAX_RECORD_BYTES as u64 + 1).bytes() {
            let byte = byte?;
            match byte {
                // A string cannot span lines, so a quote is missing.
                b'\n' if quoted => break,
                _ if escaped => escaped = false,
                b'\\' => escaped = quoted,
                b'"' => quoted = !quoted,
                _ if quoted => {}
                b',' if depth == 0 => break,
                b']' if depth == 0 => {
                    self.syntax = Syntax::Closed;
                    break;
                }
                b'{' | b'[' => depth += 1,
                b'}' | b']' => depth = depth.saturating_sub(1),
                _ => {}
            }
            element.push(byte);
        }
        Ok(())
    }

    fn invalid_record(&self, problem: &str) -> DumpError {
        DumpError::Record { line: self.line, problem: problem.to_owned() }
    }
}

fn newlines(bytes: &[u8]) -> usize {
    bytes.iter().filter(|byte| **byte == b'\n').count()
}

/// The input since the last marker.
#[derive(Default)]
struct Section {
    /// The line of a begin marker that has had no end marker yet.
    begin_line: Option<usize>,
    records: u64,
}

impl Section {
    fn apply_marker(&mut self, line: usize, marker: Marker) -> Result<(), DumpError> {
        let begin_line = match marker {
            Marker::Begin => self.check_closed().map(|()| Some(line))?,
            Marker::End { records } if records == self.records => None,
            Marker::End { records } => {
                let problem = format!(
                    "{records} records were exported, but the dump has {} (if you edited it, remove its `redfence_dump` lines)",
                    self.records
                );
                return Err(DumpError::Record { line, problem });
            }
        };
        *self = Self { begin_line, records: 0 };
        Ok(())
    }

    fn check_closed(&self) -> Result<(), DumpError> {
        let Some(line) = self.begin_line else { return Ok(()) };
        let problem =
            format!("the dump that begins here is truncated: no end marker after {} records", self.records);
        Err(DumpError::Record { line, problem })
    }
}
