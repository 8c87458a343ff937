//! The encoding and the line ends of a text file. Python's `_files.text_format` has the same rules.

use encoding_rs::{Encoding, UTF_8, UTF_16BE, UTF_16LE};

const BYTE_ORDER_MARK: char = '\u{feff}';

/// For the command line: how a text was saved.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TextFormat {
    encoding: &'static Encoding,
    has_mark: bool,
    /// `None` for `\n`, and for mixed line ends, which are left as they are.
    line_end: Option<&'static str>,
}

impl TextFormat {
    /// The text without a byte order mark, and with `\n` for uniform line ends.
    ///
    /// # Errors
    /// Why the bytes are no text.
    pub fn decode(bytes: &[u8]) -> Result<(String, Self), String> {
        let (text, encoding, has_errors) = UTF_8.decode(bytes);
        if has_errors || text.contains('\0') {
            let why = "not a text without NUL in UTF-8, or in UTF-16 with a byte order mark; convert it, or update it as bytes";
            return Err(why.to_owned());
        }
        let line_end = uniform_line_end(&text);
        let format = Self { encoding, has_mark: Encoding::for_bom(bytes).is_some(), line_end };
        match line_end {
            Some(end) => Ok((text.replace(end, "\n"), format)),
            None => Ok((text.into_owned(), format)),
        }
    }

    /// Reverses [`decode`](Self::decode).
    pub fn encode(self, text: &str) -> Vec<u8> {
        let mut text = match self.line_end {
            Some(end) => text.replace("\r\n", "\n").replace('\n', end),
            None => text.to_owned(),
        };
        if self.has_mark {
            text.insert(0, BYTE_ORDER_MARK);
        }
        // encoding_rs does not write UTF-16.
        if self.encoding == UTF_16LE {
            text.encode_utf16().flat_map(u16::to_le_bytes).collect()
        } else if self.encoding == UTF_16BE {
            text.encode_utf16().flat_map(u16::to_be_bytes).collect()
        } else {
            text.into_bytes()
        }
    }
}

fn uniform_line_end(text: &str) -> Option<&'static str> {
    match ["\r", "\n", "\r\n"].map(|end| text.matches(end).count()) {
        [0, ..] => None,
        [_, 0, _] => Some("\r"),
        [returns, feeds, pairs] => (returns == pairs && feeds == pairs).then_some("\r\n"),
    }
}
