//! Parses requests, which are arrays of bulk strings.
//!
//! `redis-protocol` decodes only the elements. The array is read here, one element at a time, so that a
//! nested request cannot overflow the stack, and a long one is never parsed twice.

use bytes::{Buf, Bytes, BytesMut};
use redis_protocol::resp2::decode::decode_bytes_mut;
use redis_protocol::resp2::types::BytesFrame;

/// Elements of one request, and bytes of one element: what Redis accepts by default.
const MAX_ELEMENTS: i64 = 1024 * 1024;
const MAX_ELEMENT_BYTES: i64 = 512 * 1024 * 1024;
/// The maximum length of an array's header line.
const MAX_LINE: usize = 64 * 1024;

/// The bytes are not a request. The connection cannot go on.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct ProtocolError(pub(crate) String);

fn refuse<T>(text: impl Into<String>) -> Result<T, ProtocolError> {
    Err(ProtocolError(text.into()))
}

/// Keeps the elements of a partly received request.
#[derive(Default, Debug)]
pub(crate) struct RequestParser {
    parsed: Vec<Bytes>,
    missing: usize,
}

impl RequestParser {
    /// Takes the next whole request out of `input`; `None` if more bytes are needed.
    pub(crate) fn next(&mut self, input: &mut BytesMut) -> Result<Option<Vec<Bytes>>, ProtocolError> {
        loop {
            if self.missing > 0 {
                return self.elements(input);
            }
            let Some(line) = count(input)? else {
                return Ok(None);
            };
            match number(&line) {
                Some(count @ ..=MAX_ELEMENTS) => self.missing = usize::try_from(count).unwrap_or(0),
                _ => return refuse("invalid multibulk length"),
            }
        }
    }

    fn elements(&mut self, input: &mut BytesMut) -> Result<Option<Vec<Bytes>>, ProtocolError> {
        while self.missing > 0 {
            let Some(element) = element(input)? else {
                return Ok(None);
            };
            self.parsed.push(element);
            self.missing -= 1;
        }
        Ok(Some(std::mem::take(&mut self.parsed)))
    }
}

/// One bulk string.
fn element(input: &mut BytesMut) -> Result<Option<Bytes>, ProtocolError> {
    let Some(&first) = input.first() else {
        return Ok(None);
    };
    if first != b'$' {
        return refuse(format!("expected '$', got '{}'", char::from(first)));
    }
    let head = &input[1..input.len().min(32)];
    let Some(end) = head.iter().position(|&byte| byte == b'\r') else {
        return if head.len() < 31 { Ok(None) } else { refuse("invalid bulk length") };
    };
    if !number(&head[..end]).is_some_and(|length| (0..=MAX_ELEMENT_BYTES).contains(&length)) {
        return refuse("invalid bulk length");
    }
    match decode_bytes_mut(input) {
        Ok(None) => Ok(None),
        Ok(Some((BytesFrame::BulkString(data), ..))) => Ok(Some(data)),
        Ok(Some(_)) | Err(_) => refuse("invalid bulk length"),
    }
}

fn number(digits: &[u8]) -> Option<i64> {
    std::str::from_utf8(digits).ok()?.parse().ok()
}

/// Consumes an array's header, and returns the text of its length.
fn count(input: &mut BytesMut) -> Result<Option<Bytes>, ProtocolError> {
    let Some(&first) = input.first() else {
        return Ok(None);
    };
    if first != b'*' {
        return refuse(format!("expected '*', got '{}'", char::from(first)));
    }
    let Some(end) = input.iter().position(|&byte| byte == b'\n') else {
        return if input.len() <= MAX_LINE { Ok(None) } else { refuse("too big mbulk count string") };
    };
    let mut line = input.split_to(end).freeze();
    input.advance(1);
    if line.last() == Some(&b'\r') {
        line.truncate(line.len() - 1);
    }
    Ok(Some(line.slice(1..)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses `bytes` in chunks of `step`. Returns the requests, and the protocol error if there is one.
    fn read(bytes: &[u8], step: usize) -> (Vec<Vec<String>>, Option<String>) {
        let (mut requests, mut input, mut found) = (RequestParser::default(), BytesMut::new(), Vec::new());
        for piece in bytes.chunks(step) {
            input.extend_from_slice(piece);
            loop {
                match requests.next(&mut input) {
                    Ok(None) => break,
                    Ok(Some(args)) => {
                        found
                            .push(args.iter().map(|arg| String::from_utf8_lossy(arg).into_owned()).collect());
                    }
                    Err(ProtocolError(text)) => return (found, Some(text)),
                }
            }
        }
        (found, None)
    }

    fn check(bytes: &[u8], requests: &[&[&str]], error: Option<&str>) {
        for step in [1, 2, 7, bytes.len()] {
            let (found, stopped) = read(bytes, step);
            assert_eq!(
                (found, stopped.as_deref()),
                (requests.iter().map(|r| r.iter().map(|s| (*s).to_owned()).collect()).collect(), error),
                "pieces of {step}"
            );
        }
    }

    #[test]
    fn pipelined_requests_come_out_one_by_one_however_the_bytes_are_cut() {
        check(b"*1\r\n$4\r\nPING\r\n*2\r\n$3\r\nGET\r\n$0\r\n\r\n", &[&["PING"], &["GET", ""]], None);
        check(b"*-1\r\n*0\r\n*1\r\n$4\r\nPING\r\n", &[&["PING"]], None);
    }

    #[test]
    fn invalid_requests_get_the_error_messages_of_redis() {
        check(b"*1\r\n*1\r\n", &[], Some("expected '$', got '*'"));
        check(b"PING\r\n", &[], Some("expected '*', got 'P'"));
        check(b"*x\r\n", &[], Some("invalid multibulk length"));
        check(b"*9999999\r\n", &[], Some("invalid multibulk length"));
        check(b"*1\r\n$-1\r\n", &[], Some("invalid bulk length"));
        check(b"*1\r\n$x\r\n", &[], Some("invalid bulk length"));
        check(b"*1\r\n$999999999999\r\n", &[], Some("invalid bulk length"));
    }
}
