//! A node's connection, listened to: which requests of ours it has read, when, and what it
//! answered.

use std::collections::VecDeque;
use std::fmt;
use std::pin::Pin;
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, PoisonError};
use std::task::{Context, Poll};

use redfence_proto::lua::Script;
use redfence_proto::{Owner, Request};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::call::{self, Call, Parsed};
use super::clock::HostClock;
use super::log::{Log, What};
use super::resp::{Frame, Frames};
use super::{Host, Joiner, Votes, node_millis};

/// What a node has done about one request. A node does a request in the moment in which it reads
/// it.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Served {
    /// The node's clock, milliseconds since 1970.
    pub(crate) millis: u64,
    /// The lock key; empty for requests about the node itself.
    pub(crate) resource: String,
    pub(crate) call: Call,
    /// `None` for a plain command.
    pub(crate) script: Option<Script>,
    /// By the digest of its script, which the node may not know.
    pub(crate) by_digest: bool,
    /// The node refused it because of its wait list, which the reference of one node does not have.
    pub(crate) deferred: bool,
    /// `None`: it is not yet answered; a later entry of the same number has the answer.
    pub(crate) answer: Option<Frame>,
    /// Names the request among all of its node.
    pub(crate) number: (u64, u64),
    /// Who asks; `None` if that cannot be told.
    pub(crate) from: Option<Host>,
}

impl Served {
    /// Who signs the request; `None` if it is about the node itself.
    pub(crate) fn owner(&self) -> Option<Owner> {
        self.call.request()?.owner()
    }

    /// The epoch in which the node executed an operation on a lock, if its answer names one.
    pub(crate) fn epoch(&self) -> Option<u64> {
        let Some(Frame::Bulk(stand)) = &self.answer else { return None };
        str::from_utf8(stand).ok()?.split_once(' ')?.1.parse().ok().filter(|epoch| *epoch != 0)
    }
}

impl fmt::Display for Served {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.answer {
            None => write!(f, "reads {:?} on {:?}", self.call, self.resource),
            Some(answer) => write!(f, "answers {answer:?} to {:?}", self.call),
        }
    }
}

/// Whether this is how a wait list refuses a request.
pub(crate) fn is_deferral(answer: &Frame) -> bool {
    matches!(answer, Frame::Array(parts) if matches!(parts[..], [Frame::Int(0), Frame::Int(0), Frame::Int(0..), Frame::Int(0)]))
}

/// What an answer shows of the node's vote, if anything. A refused grant shows nothing, because a voter in
/// quarantine refuses in the same way.
fn vote(served: &Served) -> Option<Option<u64>> {
    match (served.script?, served.answer.as_ref()?) {
        (Script::Join, Frame::Array(parts)) => match parts.first()? {
            Frame::Bulk(epoch) => Some(str::from_utf8(epoch).ok()?.parse().ok()),
            _ => Some(None),
        },
        _ => served.epoch().map(Some),
    }
}

/// What can become of a notification.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) enum Muffled {
    Lost,
    /// It comes with the next answer after the trouble.
    Late,
}

/// What becomes of the notifications of one node. Clones are the same.
#[derive(Clone, Default)]
pub(super) struct Muffle(Arc<AtomicU8>);

impl Muffle {
    pub(super) fn set(&self, muffled: Option<Muffled>) {
        let code = match muffled {
            None => 0,
            Some(Muffled::Lost) => 1,
            Some(Muffled::Late) => 2,
        };
        self.0.store(code, Ordering::Relaxed);
    }

    fn get(&self) -> Option<Muffled> {
        match self.0.load(Ordering::Relaxed) {
            0 => None,
            1 => Some(Muffled::Lost),
            _ => Some(Muffled::Late),
        }
    }
}

/// The bytes of the notifications among whole frames, and the other bytes.
fn notifications(bytes: &[u8]) -> (Vec<u8>, Vec<u8>) {
    let (mut messages, mut rest, mut at) = (Vec::new(), Vec::new(), 0);
    while let Some((frame, length)) = bytes.get(at..).filter(|left| !left.is_empty()).and_then(Frame::parse) {
        let is_message = |parts: &[Frame]| parts.first() == Some(&Frame::Bulk(b"message".to_vec()));
        let to =
            if matches!(&frame, Frame::Push(parts) if is_message(parts)) { &mut messages } else { &mut rest };
        to.extend_from_slice(&bytes[at..at + length]);
        at += length;
    }
    rest.extend_from_slice(&bytes[at..]);
    (messages, rest)
}

/// What listens to all connections of one node.
#[derive(Clone)]
pub(super) struct Tap {
    pub(super) node: Host,
    pub(super) clock: HostClock,
    pub(super) log: Log,
    pub(super) votes: Votes,
    pub(super) muffle: Muffle,
    pub(super) joiner: Joiner,
}

/// A stream into a node, listened to.
pub(crate) struct Capture<S> {
    stream: S,
    tap: Tap,
    connection: u64,
    from: Option<Host>,
    seen: u64,
    requests: Frames,
    answers: Frames,
    /// Commands that are not answered; those of ours with what was asked.
    open: VecDeque<Option<Served>>,
    /// Notifications that are late.
    late: Vec<u8>,
}

impl<S> Capture<S> {
    pub(super) fn new(stream: S, tap: &Tap, connection: u64, from: Option<Host>) -> Self {
        let (tap, requests, answers) = (tap.clone(), Frames::default(), Frames::default());
        let (open, late) = (VecDeque::new(), Vec::new());
        Self { stream, tap, connection, from, seen: 0, requests, answers, open, late }
    }

    fn heard(&mut self, bytes: &[u8]) {
        for frame in self.requests.feed(bytes) {
            let words = frame.words();
            // Answered by pushes, outside the order; but the node looks at its clock for them as
            // for all commands.
            if matches!(words.first().map(String::as_str), Some("SUBSCRIBE" | "UNSUBSCRIBE")) {
                self.tap.log.add(self.tap.node, What::Touched(node_millis(&self.tap.clock)));
                continue;
            }
            self.seen += 1;
            let served = call::parse(&words).map(|Parsed { resource, script, call }| Served {
                millis: node_millis(&self.tap.clock),
                resource,
                call,
                script,
                by_digest: words[0] == "EVALSHA",
                deferred: false,
                answer: None,
                number: (self.connection, self.seen),
                from: self.from,
            });
            self.tap.log.add(
                self.tap.node,
                match &served {
                    Some(served) => What::Served(Box::new(served.clone())),
                    None => What::Touched(node_millis(&self.tap.clock)),
                },
            );
            self.open.push_back(served);
        }
    }

    /// Notes the deferrals among answers that the node offers, even if they are never delivered.
    fn offered(&self, bytes: &[u8]) {
        let answers =
            Frames::default().feed(bytes).into_iter().filter(|frame| !matches!(frame, Frame::Push(_)));
        for (answer, served) in answers.zip(&self.open) {
            if let Some(served) = served.as_ref().filter(|_| is_deferral(&answer)) {
                self.tap.log.defer(self.tap.node, served.number);
            }
        }
    }

    fn answered(&mut self, bytes: &[u8]) {
        for frame in self.answers.feed(bytes) {
            if matches!(frame, Frame::Push(_)) {
                continue;
            }
            if let Some(Some(mut served)) = self.open.pop_front() {
                served.answer = Some(frame);
                if let Some(epoch) = vote(&served) {
                    self.tap.votes.told(self.tap.node, epoch);
                }
                if matches!(served.call, Call::Read { .. } | Call::Write { .. })
                    || matches!(
                        served.call.request(),
                        Some(Request::Claim { .. } | Request::Begin { .. } | Request::Raise { .. })
                    )
                {
                    *self.tap.joiner.lock().unwrap_or_else(PoisonError::into_inner) = served.from;
                }
                self.tap.log.add(self.tap.node, What::Served(Box::new(served)));
            }
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Capture<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<std::io::Result<()>> {
        let this = self.get_mut();
        let before = buf.filled().len();
        let polled = Pin::new(&mut this.stream).poll_read(cx, buf);
        if matches!(polled, Poll::Ready(Ok(()))) {
            this.heard(&buf.filled()[before..]);
        }
        polled
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Capture<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<std::io::Result<usize>> {
        let this = self.get_mut();
        if buf.windows(12).any(|bytes| bytes == b"*4\r\n:0\r\n:0\r\n") {
            this.offered(buf);
        }
        let muffled = this.tap.muffle.get();
        if muffled.is_none() && this.late.is_empty() {
            let polled = Pin::new(&mut this.stream).poll_write(cx, buf);
            if let Poll::Ready(Ok(written)) = polled {
                this.answered(&buf[..written]);
            }
            return polled;
        }
        // A simulated stream takes all or nothing, so that whole frames come here.
        let (messages, mut rest) =
            if muffled.is_some() { notifications(buf) } else { (Vec::new(), buf.to_vec()) };
        if muffled.is_none() {
            rest.extend_from_slice(&this.late);
        }
        if !rest.is_empty() {
            let written = std::task::ready!(Pin::new(&mut this.stream).poll_write(cx, &rest))?;
            assert_eq!(written, rest.len(), "a simulated stream takes all or nothing");
        }
        match muffled {
            None => this.late.clear(),
            Some(how) if !messages.is_empty() => {
                this.tap.log.add(this.tap.node, What::Muffled(how));
                if how == Muffled::Late {
                    this.late.extend(messages);
                }
            }
            Some(_) => {}
        }
        this.answered(buf);
        Poll::Ready(Ok(buf.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_shutdown(cx)
    }
}
