//! A store of fenced counters on its own host, whose replies can be delayed or lost.
//!
//! Each request and reply is a line of text. It starts with a sequence number, by which the client recognizes
//! late replies.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use redfence::lock::clock::Clock;
use redfence::memory::{Guarded, Operation, Read, Written};
use redfence_proto::FencingToken;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::io::{ReadHalf, WriteHalf};
use turmoil::net::{TcpListener, TcpStream};

use super::clock::WorkerClock;
use super::log::{Log, LogEvent};
use super::pause::{PausableStream, PauseSwitch};
use super::{Host, PORT};

/// How long a worker waits for a reply before it resends the request.
const REPLY_TIMEOUT: Duration = Duration::from_millis(300);
const RETRY_DELAY: Duration = Duration::from_millis(25);

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) enum StoreRequest {
    Read,
    Write {
        value: u64,
        /// The version that the writer read. Only the checker uses it; the store does not compare it.
        base: u64,
        operation_id: u128,
    },
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) enum StoreReply {
    Value { value: u64, version: u64 },
    Applied,
    Fenced,
}

/// One request and its reply, as the store saw them.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct StoreAccess {
    /// The sender, if known.
    pub(crate) from: Option<Host>,
    pub(crate) key: String,
    pub(crate) request: StoreRequest,
    pub(crate) token: Option<u64>,
    pub(crate) reply: StoreReply,
    /// The counter's version before the request.
    pub(crate) version: u64,
    /// A write that had been applied before.
    pub(crate) repeated: bool,
}

impl fmt::Display for StoreAccess {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let again = if self.repeated { " (again)" } else { "" };
        let Self { key, request, token, reply, version, .. } = self;
        if let Some(from) = self.from {
            write!(f, "{from}: ")?;
        }
        write!(f, "{key} at version {version}: {request:?} with token {token:?} -> {reply:?}{again}")
    }
}

/// Whether the store checks the tokens that it receives, or ignores them.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum TokenCheck {
    #[default]
    On,
    #[allow(dead_code, reason = "for `three_thousand_needs_fencing.rs`")]
    Off,
}

/// The counters by name. They survive a crash of the store's host.
#[derive(Clone, Default)]
pub(crate) struct CounterStore(Arc<Mutex<StoreState>>);

#[derive(Default)]
struct StoreState {
    counters: BTreeMap<String, Guarded<u64>>,
    token_check: TokenCheck,
}

impl CounterStore {
    /// The sum of all counters.
    pub(crate) fn total(&self) -> u64 {
        self.state().counters.values().filter_map(Guarded::value).sum()
    }

    #[allow(dead_code, reason = "for `three_thousand_needs_fencing.rs`")]
    pub(crate) fn set_token_check(&self, token_check: TokenCheck) {
        self.state().token_check = token_check;
    }

    fn state(&self) -> MutexGuard<'_, StoreState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn execute(
        &self,
        from: Option<Host>,
        key: &str,
        token: Option<u64>,
        request: StoreRequest,
    ) -> StoreAccess {
        let mut store = self.state();
        let fence = token.filter(|_| store.token_check == TokenCheck::On).map(FencingToken::from_wire);
        let counter = store.counters.entry(key.to_owned()).or_insert_with(|| Guarded::starting_at(0));
        let version = counter.version();
        let mut repeated = false;
        let reply = match request {
            StoreRequest::Read => match counter.read(fence) {
                Read::Value { value, version } => StoreReply::Value { value, version },
                Read::Missing { version } => StoreReply::Value { value: 0, version },
                Read::Fenced { .. } => StoreReply::Fenced,
            },
            StoreRequest::Write { value, operation_id, .. } => {
                repeated = counter.has_applied(Operation(operation_id));
                // Only the token is checked, because a version check would hide a broken fence.
                match counter.write(value, fence, None, Operation(operation_id)) {
                    Written::Applied { .. } => StoreReply::Applied,
                    Written::Fenced { .. } => StoreReply::Fenced,
                    other => unreachable!("no version was expected, and yet {other:?}"),
                }
            }
        };
        StoreAccess { from, key: key.to_owned(), request, token, reply, version, repeated }
    }
}

/// Runs the store's server until its host crashes.
pub(super) async fn serve(store: CounterStore, log: Log) -> turmoil::Result {
    let listener = TcpListener::bind(("0.0.0.0", PORT)).await?;
    super::serve_all(&listener, |stream| serve_connection(stream, store.clone(), log.clone())).await
}

async fn serve_connection(stream: TcpStream, store: CounterStore, log: Log) -> std::io::Result<()> {
    let from = super::peer(&stream);
    let (read, mut write) = tokio::io::split(stream);
    let mut lines = BufReader::new(read).lines();
    while let Some(line) = lines.next_line().await? {
        let Some((sequence, key, token, request)) = parse(&line) else {
            return Err(std::io::Error::other(format!("not understood: {line}")));
        };
        let access = store.execute(from, key, token, request);
        let reply = match access.reply {
            StoreReply::Value { value, version } => format!("{sequence} value {value} {version}\n"),
            StoreReply::Applied => format!("{sequence} applied\n"),
            StoreReply::Fenced => format!("{sequence} fenced\n"),
        };
        log.add(Host::Store, LogEvent::StoreAccess(access));
        write.write_all(reply.as_bytes()).await?;
    }
    Ok(())
}

/// Whether these bytes, which a worker has sent to the store, are a write.
pub(super) fn is_write(bytes: &[u8]) -> bool {
    let line = String::from_utf8_lossy(bytes);
    matches!(parse(line.trim_end()), Some((.., StoreRequest::Write { .. })))
}

fn parse(line: &str) -> Option<(u64, &str, Option<u64>, StoreRequest)> {
    let words: Vec<&str> = line.split(' ').collect();
    let (sequence, key, token, rest) = match words[..] {
        [sequence, key, token, ref rest @ ..] => (sequence.parse().ok()?, key, token, rest),
        _ => return None,
    };
    let token = if token == "-" { None } else { Some(token.parse().ok()?) };
    let request = match rest {
        ["read"] => StoreRequest::Read,
        [value, base, operation_id] => StoreRequest::Write {
            value: value.parse().ok()?,
            base: base.parse().ok()?,
            operation_id: operation_id.parse().ok()?,
        },
        _ => return None,
    };
    Some((sequence, key, token, request))
}

type Stream = PausableStream<TcpStream>;
type ReplyLines = Lines<BufReader<ReadHalf<Stream>>>;

/// A worker's connection to the counter store.
pub(crate) struct StoreClient {
    switch: PauseSwitch,
    clock: Arc<WorkerClock>,
    connection: Option<(ReplyLines, WriteHalf<Stream>)>,
    sequence: u64,
    /// The number of requests that got no reply.
    pub(crate) unanswered: u64,
}

impl StoreClient {
    pub(super) fn new(clock: &Arc<WorkerClock>) -> Self {
        Self {
            switch: clock.switch.clone(),
            clock: Arc::clone(clock),
            connection: None,
            sequence: 0,
            unanswered: 0,
        }
    }

    /// Resends the request until it gets a reply. A resent write keeps its operation ID, so it is applied
    /// once.
    pub(crate) async fn send(
        &mut self,
        key: &str,
        token: Option<FencingToken>,
        request: &StoreRequest,
    ) -> StoreReply {
        let token = token.map_or("-".to_owned(), |token| token.to_string());
        let body = match request {
            StoreRequest::Read => "read".to_owned(),
            StoreRequest::Write { value, base, operation_id } => format!("{value} {base} {operation_id}"),
        };
        loop {
            self.switch.wait_until_resumed().await;
            self.sequence += 1;
            let line = format!("{} {key} {token} {body}\n", self.sequence);
            let timeout = self.clock.sleep(REPLY_TIMEOUT);
            let reply = tokio::select! {
                biased;
                reply = self.send_once(&line) => reply.ok(),
                () = timeout => None,
            };
            if let Some(reply) = reply {
                return reply;
            }
            self.unanswered += 1;
            self.connection = None;
            self.clock.sleep(RETRY_DELAY).await;
        }
    }

    async fn send_once(&mut self, line: &str) -> std::io::Result<StoreReply> {
        if self.connection.is_none() {
            let stream = TcpStream::connect((Host::Store.to_string(), PORT)).await?;
            let (read, write) = tokio::io::split(PausableStream::new(stream, &self.switch));
            self.connection = Some((BufReader::new(read).lines(), write));
        }
        let Some((lines, write)) = &mut self.connection else {
            return Err(std::io::ErrorKind::NotConnected.into());
        };
        write.write_all(line.as_bytes()).await?;
        loop {
            let reply = lines.next_line().await?.ok_or(std::io::ErrorKind::UnexpectedEof)?;
            let words: Vec<&str> = reply.split(' ').collect();
            if words[0] != self.sequence.to_string() {
                continue;
            }
            let parse_number = |word: &str| word.parse().map_err(std::io::Error::other);
            return match words[1..] {
                ["value", value, version] => {
                    Ok(StoreReply::Value { value: parse_number(value)?, version: parse_number(version)? })
                }
                ["applied"] => Ok(StoreReply::Applied),
                ["fenced"] => Ok(StoreReply::Fenced),
                _ => Err(std::io::Error::other(reply)),
            };
        }
    }
}
