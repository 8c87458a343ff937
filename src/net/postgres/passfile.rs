//! libpq's password file, `~/.pgpass`.

use std::path::Path;

/// The password of the first line that matches host, port, database and user.
pub(super) fn password(file: &Path, wanted: [&str; 4]) -> Option<Vec<u8>> {
    let metadata = file.metadata().ok()?;
    #[cfg(unix)]
    let is_private = std::os::unix::fs::MetadataExt::mode(&metadata) & 0o077 == 0;
    #[cfg(not(unix))]
    let is_private = true;
    if !metadata.is_file() || !is_private {
        let file = file.display();
        tracing::warn!(
            %file,
            "ignoring the password file: it must be a plain file with mode 0600 or less"
        );
        return None;
    }
    find(&std::fs::read(file).ok()?, wanted)
}

fn find(content: &[u8], wanted: [&str; 4]) -> Option<Vec<u8>> {
    let mut lines = content.split(|byte| *byte == b'\n').filter(|line| !line.starts_with(b"#"));
    lines.find_map(|line| {
        let mut rest = line.trim_suffix(b"\r");
        for value in wanted {
            let (text, after) = field(rest);
            // Look for the wildcard in the raw line, because an escaped `*` matches only itself.
            let is_match = rest.starts_with(b"*:") || text == value.as_bytes();
            if !is_match {
                return None;
            }
            rest = after?;
        }
        Some(field(rest).0)
    })
}

/// The first field without its escapes, and what follows its colon.
fn field(line: &[u8]) -> (Vec<u8>, Option<&[u8]>) {
    let mut bytes = line.iter();
    let mut text = Vec::new();
    while let Some(byte) = bytes.next() {
        match byte {
            b':' => return (text, Some(bytes.as_slice())),
            b'\\' => text.push(*bytes.next().unwrap_or(byte)),
            _ => text.push(*byte),
        }
    }
    (text, None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_matching_line_gives_the_password() {
        let content = b"#h:*:*:*:comment\nh:1:d:u\n\\*:*:*:*:star\nh:2:*:u:a\\:b\\\\:c\r\n\\:\\:1:*:*:*:six\nh:*:d:*:any";
        let found = |wanted| find(content, wanted).map(|password| String::from_utf8(password).unwrap());
        assert_eq!(found(["h", "2", "d", "u"]).as_deref(), Some("a:b\\"));
        assert_eq!(found(["h", "1", "d", "u"]).as_deref(), Some("any"));
        assert_eq!(found(["::1", "1", "d", "u"]).as_deref(), Some("six"));
        assert_eq!(found(["#h", "1", "e", "u"]), None);
    }
}
