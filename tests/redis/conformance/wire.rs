//! A minimal Redis client that preserves the exact type of each reply.

use std::assert_matches;
use std::fmt;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};

use redis_protocol::resp2::{decode as resp2, types::OwnedFrame as Frame2};
use redis_protocol::resp3::decode::complete as resp3;
use redis_protocol::resp3::types::OwnedFrame as Frame3;

use crate::support::DEADLINE;

/// A reply in RESP2 or RESP3.
#[derive(Clone, PartialEq)]
pub(crate) enum RedisReply {
    Status(String),
    Error(String),
    Int(i64),
    Bulk(Vec<u8>),
    /// A verbatim string of RESP3.
    Text(String),
    Null,
    Array(Vec<RedisReply>),
    Set(Vec<RedisReply>),
    Push(Vec<RedisReply>),
    Map(Vec<(RedisReply, RedisReply)>),
    Other(String),
}

impl fmt::Debug for RedisReply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Status(text) => write!(f, "+{text}"),
            Self::Error(text) => write!(f, "-{text}"),
            Self::Int(number) => write!(f, "{number}"),
            Self::Bulk(bytes) => write!(f, "{:?}", String::from_utf8_lossy(bytes)),
            Self::Text(text) => write!(f, "text {text:?}"),
            Self::Null => f.write_str("null"),
            Self::Array(items) => f.debug_list().entries(items).finish(),
            Self::Set(items) => f.debug_set().entries(items).finish(),
            Self::Push(items) => write!(f, "push {items:?}"),
            Self::Map(pairs) => f.debug_map().entries(pairs.iter().map(|(k, v)| (k, v))).finish(),
            Self::Other(text) => f.write_str(text),
        }
    }
}

impl RedisReply {
    /// Sorts sets, maps and key lists, whose order Redis does not specify.
    pub(crate) fn sorted(mut self) -> Self {
        let key = |reply: &Self| format!("{reply:?}");
        match &mut self {
            Self::Array(items) | Self::Set(items) => items.sort_by_key(key),
            Self::Map(pairs) => pairs.sort_by_key(|(name, _)| key(name)),
            _ => {}
        }
        self
    }
}

impl From<Frame2> for RedisReply {
    fn from(frame: Frame2) -> Self {
        match frame {
            Frame2::SimpleString(text) => Self::Status(String::from_utf8_lossy(&text).into_owned()),
            Frame2::Error(text) => Self::Error(text),
            Frame2::Integer(number) => Self::Int(number),
            Frame2::BulkString(bytes) => Self::Bulk(bytes),
            Frame2::Array(items) => Self::Array(items.into_iter().map(Self::from).collect()),
            Frame2::Null => Self::Null,
        }
    }
}

impl From<Frame3> for RedisReply {
    fn from(frame: Frame3) -> Self {
        let all = |items: Vec<Frame3>| items.into_iter().map(Self::from).collect();
        match frame {
            Frame3::SimpleString { data, .. } => Self::Status(String::from_utf8_lossy(&data).into_owned()),
            Frame3::SimpleError { data, .. } => Self::Error(data),
            Frame3::Number { data, .. } => Self::Int(data),
            Frame3::BlobString { data, .. } => Self::Bulk(data),
            Frame3::VerbatimString { data, .. } => Self::Text(String::from_utf8_lossy(&data).into_owned()),
            Frame3::Null => Self::Null,
            Frame3::Array { data, .. } => Self::Array(all(data)),
            Frame3::Push { data, .. } => Self::Push(all(data)),
            Frame3::Set { data, .. } => Self::Set(data.into_iter().map(Self::from).collect()),
            Frame3::Map { data, .. } => {
                Self::Map(data.into_iter().map(|(name, value)| (name.into(), value.into())).collect())
            }
            other => Self::Other(format!("{other:?}")),
        }
    }
}

/// The version of the protocol.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Resp {
    V2,
    V3,
}

/// Appends one request.
pub(crate) fn encode<'a>(words: impl ExactSizeIterator<Item = &'a [u8]>, bytes: &mut Vec<u8>) {
    bytes.extend(format!("*{}\r\n", words.len()).as_bytes());
    for word in words {
        bytes.extend(format!("${}\r\n", word.len()).as_bytes());
        bytes.extend(word);
        bytes.extend(b"\r\n");
    }
}

/// One connection.
pub(crate) struct Client {
    stream: TcpStream,
    buffer: Vec<u8>,
    pub(crate) resp: Resp,
}

impl Client {
    pub(crate) fn connect(address: SocketAddr) -> Self {
        let stream = TcpStream::connect(address).expect("a connection");
        stream.set_nodelay(true).expect("a socket option");
        stream.set_read_timeout(Some(DEADLINE)).expect("a socket option");
        Self { stream, buffer: Vec::new(), resp: Resp::V2 }
    }

    /// Switches the connection to RESP3 if `resp` asks for it.
    pub(crate) fn upgrade(mut self, resp: Resp) -> Self {
        if resp == Resp::V3 {
            self.send(&["HELLO", "3"]);
            self.resp = Resp::V3;
            assert_matches!(self.read(), RedisReply::Map(_), "HELLO 3 is understood");
        }
        self
    }

    pub(crate) fn send_bytes(&mut self, bytes: &[u8]) {
        self.stream.write_all(bytes).expect("bytes can be sent");
    }

    pub(crate) fn send<W: AsRef<[u8]>>(&mut self, words: &[W]) {
        let mut bytes = Vec::new();
        encode(words.iter().map(AsRef::as_ref), &mut bytes);
        self.send_bytes(&bytes);
    }

    /// Reads the next reply.
    pub(crate) fn read(&mut self) -> RedisReply {
        loop {
            if let Some((reply, used)) = self.decode() {
                self.buffer.drain(..used);
                return reply;
            }
            let mut chunk = [0; 4096];
            match self.stream.read(&mut chunk) {
                Ok(0) => {
                    return RedisReply::Other(format!(
                        "closed after {:?}",
                        String::from_utf8_lossy(&self.buffer)
                    ));
                }
                Ok(got) => self.buffer.extend(&chunk[..got]),
                Err(error) => {
                    return RedisReply::Other(format!(
                        "no answer: {error}, after {:?}",
                        String::from_utf8_lossy(&self.buffer)
                    ));
                }
            }
        }
    }

    fn decode(&self) -> Option<(RedisReply, usize)> {
        match self.resp {
            Resp::V2 => {
                resp2::decode(&self.buffer).expect("an answer").map(|(frame, used)| (frame.into(), used))
            }
            Resp::V3 => {
                resp3::decode(&self.buffer).expect("an answer").map(|(frame, used)| (frame.into(), used))
            }
        }
    }

    pub(crate) fn request<W: AsRef<[u8]>>(&mut self, words: &[W]) -> RedisReply {
        self.send(words);
        self.read()
    }

    /// Sends raw requests and a final PING. Returns all bytes up to its reply, or until the peer closes.
    pub(crate) fn exchange_raw(&mut self, requests: &str) -> String {
        const LAST: &str = "$8\r\nthe last\r\n";
        self.send_bytes(format!("{requests}*2\r\n$4\r\nPING\r\n{LAST}").as_bytes());
        let mut chunk = [0; 4096];
        let end = loop {
            if self.buffer.ends_with(LAST.as_bytes()) {
                break "";
            }
            match self.stream.read(&mut chunk) {
                Ok(0) => break "<end>",
                Ok(got) => self.buffer.extend(&chunk[..got]),
                Err(error) if error.kind() == std::io::ErrorKind::ConnectionReset => break "<end>",
                Err(error) => panic!("no reply to {requests:?}: {error}"),
            }
        };
        String::from_utf8_lossy(&std::mem::take(&mut self.buffer)).into_owned() + end
    }
}
