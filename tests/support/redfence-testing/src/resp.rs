//! A minimal parser of the Redis protocol (RESP), for captured traffic.

/// One frame of a request or a reply.
#[derive(Clone, PartialEq, Eq, Hash)]
pub enum Frame {
    Bulk(Vec<u8>),
    Int(i64),
    Simple(String),
    Error(String),
    Null,
    /// An array, a set, or the keys and values of a map.
    Array(Vec<Frame>),
    /// An out-of-band frame: a pub/sub message, or the reply to a subscription.
    Push(Vec<Frame>),
}

impl std::fmt::Debug for Frame {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Bulk(bytes) => write!(f, "{:?}", String::from_utf8_lossy(bytes)),
            Self::Int(number) => write!(f, "{number}"),
            Self::Simple(text) => write!(f, "+{text}"),
            Self::Error(text) => write!(f, "-{text}"),
            Self::Null => f.write_str("nil"),
            Self::Array(items) => write!(f, "{items:?}"),
            Self::Push(items) => write!(f, ">{items:?}"),
        }
    }
}

impl Frame {
    /// Returns the first frame and its length, or `None` if it is incomplete.
    pub fn parse(bytes: &[u8]) -> Option<(Self, usize)> {
        let end = bytes.windows(2).position(|pair| pair == b"\r\n")?;
        let line = std::str::from_utf8(&bytes[1..end]).ok()?;
        let rest = end + 2;
        let number = || line.parse::<i64>().ok();
        let count = || number().and_then(|number| usize::try_from(number).ok());
        let frame = match bytes[0] {
            b'+' | b',' | b'#' | b'(' => Self::Simple(line.to_owned()),
            b'-' => Self::Error(line.to_owned()),
            b':' => Self::Int(number()?),
            b'_' => Self::Null,
            b'$' | b'*' if line == "-1" => Self::Null,
            b'$' | b'=' | b'!' => {
                let length = count()?;
                let data = bytes.get(rest..rest + length)?.to_vec();
                bytes.get(rest + length..rest + length + 2)?;
                return Some((Self::Bulk(data), rest + length + 2));
            }
            kind @ (b'*' | b'~' | b'>' | b'%') => {
                let items = if kind == b'%' { count()? * 2 } else { count()? };
                let (items, used) = Self::parse_many(bytes, rest, items)?;
                let frame = if kind == b'>' { Self::Push(items) } else { Self::Array(items) };
                return Some((frame, used));
            }
            other => panic!("a frame that begins with {other:#x}"),
        };
        Some((frame, rest))
    }

    fn parse_many(bytes: &[u8], mut from: usize, number: usize) -> Option<(Vec<Self>, usize)> {
        let mut items = Vec::with_capacity(number);
        for _ in 0..number {
            let (item, used) = Self::parse(bytes.get(from..)?)?;
            items.push(item);
            from += used;
        }
        Some((items, from))
    }

    /// The command name and the arguments of a request.
    pub fn words(self) -> Vec<String> {
        let Self::Array(items) = self else { return Vec::new() };
        let word = |item| match item {
            Self::Bulk(bytes) => String::from_utf8_lossy_owned(bytes),
            other => format!("{other:?}"),
        };
        items.into_iter().map(word).collect()
    }
}

/// Splits a byte stream into frames.
#[derive(Default)]
pub struct FrameDecoder(Vec<u8>);

impl FrameDecoder {
    pub fn feed(&mut self, bytes: &[u8]) -> Vec<Frame> {
        self.0.extend_from_slice(bytes);
        let (mut frames, mut used) = (Vec::new(), 0);
        while used < self.0.len()
            && let Some((frame, length)) = Frame::parse(&self.0[used..])
        {
            frames.push(frame);
            used += length;
        }
        self.0.drain(..used);
        frames
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_are_reassembled_wherever_the_bytes_are_split() {
        let bytes = b"*2\r\n$3\r\nGET\r\n$1\r\nk\r\n>2\r\n+a\r\n:7\r\n%1\r\n+x\r\n_\r\n$-1\r\n-ERR no\r\n";
        let mut whole = FrameDecoder::default();
        let expected = whole.feed(bytes);
        assert_eq!(expected.len(), 5);
        assert_eq!(expected[0].clone().words(), ["GET", "k"]);
        for split in 1..bytes.len() {
            let mut frames = FrameDecoder::default();
            let mut got = frames.feed(&bytes[..split]);
            got.extend(frames.feed(&bytes[split..]));
            assert_eq!(got, expected, "cut at {split}");
        }
    }
}
