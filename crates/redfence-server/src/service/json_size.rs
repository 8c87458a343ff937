//! Estimates the memory for the tree of a JSON text, which can be a hundred times its length.

/// The estimate for the text that has been scanned so far.
#[derive(Default)]
pub(crate) struct JsonTreeSize {
    pub(crate) bytes: usize,
    quoted: bool,
    escaped: bool,
}

impl JsonTreeSize {
    pub(crate) fn scan(&mut self, chunk: &[u8]) {
        for byte in chunk {
            match byte {
                _ if self.escaped => self.escaped = false,
                b'\\' => self.escaped = true,
                b'"' => self.quoted = !self.quoted,
                b',' | b':' if !self.quoted => self.bytes += 64,
                b'[' | b'{' if !self.quoted => self.bytes += 512,
                _ => {}
            }
        }
    }
}
