//! Reads configuration files, and abridges text for messages. Shared with the server and the CLI; not part of the
//! stable API.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// A larger file is the wrong file, or a device that never ends.
const MAX_BYTES: u64 = 16 << 20;

/// Leaves out the middle of a text of over 4 KiB, so that a message does not repeat an oversized input.
pub fn abridged(text: &str) -> String {
    const END_BYTES: usize = 2 << 10;
    if text.len() <= 2 * END_BYTES {
        return text.to_owned();
    }
    let head = &text[..text.floor_char_boundary(END_BYTES)];
    let tail = &text[text.ceil_char_boundary(text.len() - END_BYTES)..];
    format!("{head}...{tail}")
}

/// Reads a file in UTF-8, with LF for every line ending. Removes all byte order marks, because concatenated files, such
/// as a certificate chain, have one in each part.
///
/// # Errors
/// The file is unreadable, too large, or not UTF-8. The error does not name the file.
pub fn read(path: &Path) -> io::Result<String> {
    let mut bytes = Vec::new();
    if File::open(path)?.take(MAX_BYTES + 1).read_to_end(&mut bytes)? as u64 > MAX_BYTES {
        return Err(invalid(format!("the file is larger than {} MiB", MAX_BYTES >> 20)));
    }
    let Ok(text) = String::from_utf8(bytes) else {
        return Err(invalid("the file is not in UTF-8; save it as UTF-8".into()));
    };
    Ok(text.replace('\u{feff}', "").replace("\r\n", "\n").replace('\r', "\n"))
}

/// Refuses a PEM text of which a parser has `found` fewer certificates than begin in it. Parsers skip a certificate
/// whose first line has anything before it.
///
/// # Errors
/// The cause, as the end of a sentence about the text.
pub fn check_certificate_count(pem: &[u8], found: usize) -> Result<(), &'static str> {
    let pem = String::from_utf8_lossy(pem);
    let begins = |line: &&str| !line.starts_with('#') && line.contains("-----BEGIN CERTIFICATE-----");
    if pem.lines().filter(begins).count() > found {
        return Err(
            "has a BEGIN CERTIFICATE that does not start its line; remove the spaces or the byte order mark \
                    before it, or add a line break",
        );
    }
    Ok(())
}

fn invalid(why: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn byte_order_marks_and_line_endings_do_not_change_the_text() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let read_back = |bytes: &[u8]| {
            std::fs::write(&file, bytes).unwrap();
            read(file.path())
        };
        assert_eq!(read_back("\u{feff}ä\r\n\u{feff}b\rc\n".as_bytes()).unwrap(), "ä\nb\nc\n");
        for other in [&b"a\n\xe4"[..], b"\xff\xfea\0"] {
            assert!(read_back(other).unwrap_err().to_string().contains("save it as UTF-8"));
        }
    }
}
