//! A node's connection, listened to: which requests of ours it has read, when, and what it
//! answered.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::pin::Pin;
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};

use redfence_proto::batch::{self, DECLINED};
use redfence_proto::lua::Script;
use redfence_proto::{Owner, Reply, Request};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::call::{self, Call, Parsed};
use super::clock::HostClock;
use super::log::{Log, What};
use super::resp::{Frame, Frames};
use super::{Host, Joiner, Votes, node_millis};

/// What a node has done about one request. A node does a request in the moment in which it reads
/// it. Each member of a batch is a request of its own, with the answer that it would have had alone.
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

    /// Whether it is a member of a batch.
    pub(crate) fn is_batched(&self) -> bool {
        self.script.and_then(Script::member).is_some()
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

/// Pairs the requests of one command with their answers.
fn answers(requests: &[Served], reply: Frame) -> Vec<(&Served, Frame)> {
    let (true, Frame::Array(parts)) = (requests.iter().any(|one| one.is_batched()), &reply) else {
        return requests.iter().map(|served| (served, reply.clone())).collect();
    };
    let [Frame::Bulk(epoch), listed @ ..] = &parts[..] else { panic!("a batch is answered with {reply:?}") };
    let epoch = String::from_utf8_lossy(epoch).parse().expect("an epoch");
    let mut listed = listed.chunks(2).peekable();
    let answer = |(index, served): (i64, &Served)| {
        let Call::Operation(operation) = served.call else { unreachable!("a member is an operation") };
        match (listed.next_if(|pair| pair[0] == Frame::Int(index)), batch::usual(operation, epoch)) {
            (Some(pair), _) => pair[1].clone(),
            (None, Some(Reply::Mine(stand))) => Frame::Bulk(format!("{} {epoch}", stand.number).into_bytes()),
            (None, _) => Frame::Int(1),
        }
    };
    let answers = requests.iter().zip((1..).zip(requests).map(answer)).collect();
    assert!(listed.next().is_none(), "indexes out of order or range: {reply:?}");
    answers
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

/// For each node: an error that replaces the reply to its next grant.
pub(super) type GrantErrors = Arc<Mutex<BTreeMap<Host, &'static str>>>;

/// What listens to all connections of one node.
#[derive(Clone)]
pub(super) struct Tap {
    pub(super) node: Host,
    pub(super) clock: HostClock,
    pub(super) log: Log,
    pub(super) votes: Votes,
    pub(super) muffle: Muffle,
    pub(super) joiner: Joiner,
    pub(super) grant_errors: GrantErrors,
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
    /// Commands that are not answered, each with the requests of ours that it carries.
    open: VecDeque<Vec<Served>>,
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
            let (millis, mut requests) = (node_millis(&self.tap.clock), Vec::new());
            for Parsed { resource, script, call } in call::parse(&words).unwrap_or_default() {
                self.seen += 1;
                let served = Served {
                    millis,
                    resource,
                    call,
                    script,
                    by_digest: words[0] == "EVALSHA",
                    deferred: false,
                    answer: None,
                    number: (self.connection, self.seen),
                    from: self.from,
                };
                self.tap.log.add(self.tap.node, What::Served(Box::new(served.clone())));
                requests.push(served);
            }
            if requests.is_empty() {
                self.seen += 1;
                self.tap.log.add(self.tap.node, What::Touched(millis));
            }
            self.open.push_back(requests);
        }
    }

    /// Notes the deferred and the declined requests among answers that the node offers, even if those are
    /// never delivered.
    fn offered(&self, bytes: &[u8]) {
        let replies =
            Frames::default().feed(bytes).into_iter().filter(|frame| !matches!(frame, Frame::Push(_)));
        for (served, answer) in replies.zip(&self.open).flat_map(|(reply, open)| answers(open, reply)) {
            if is_deferral(&answer) {
                self.tap.log.defer(self.tap.node, served.number);
            } else if answer == Frame::Int(DECLINED) {
                self.tap.log.decline(self.tap.node, served.number);
            }
        }
    }

    /// These replies with an injected error in place of the first, if one is due.
    fn with_error(&self, replies: &[u8]) -> Option<Vec<u8>> {
        let request = self.open.front()?.first()?.call.request()?;
        if !matches!(request, Request::Acquire { .. }) || !matches!(replies.first(), Some(b'$' | b'*')) {
            return None;
        }
        let error =
            self.tap.grant_errors.lock().unwrap_or_else(PoisonError::into_inner).remove(&self.tap.node)?;
        Some([format!("-{error}\r\n").as_bytes(), &replies[Frame::parse(replies)?.1..]].concat())
    }

    fn answered(&mut self, bytes: &[u8]) {
        for frame in self.answers.feed(bytes) {
            if matches!(frame, Frame::Push(_)) {
                continue;
            }
            let requests = self.open.pop_front().unwrap_or_default();
            for (served, answer) in answers(&requests, frame) {
                if answer == Frame::Int(DECLINED) {
                    continue;
                }
                let served = Served { answer: Some(answer), ..served.clone() };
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
        if buf.windows(12).any(|bytes| bytes == b"*4\r\n:0\r\n:0\r\n")
            || buf.windows(5).any(|bytes| bytes == b":-3\r\n")
        {
            this.offered(buf);
        }
        if let Some(bytes) = this.with_error(buf) {
            let written = Pin::new(&mut this.stream).poll_write(cx, &bytes)?;
            assert_eq!(written, Poll::Ready(bytes.len()), "the stream has room for the error");
            this.answered(buf);
            return Poll::Ready(Ok(buf.len()));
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

#[cfg(test)]
mod tests {
    use super::super::clock::TrueTime;
    use super::*;

    #[test]
    fn each_member_of_a_batch_gets_its_own_answer() {
        let owner = Owner::from_bits(7).to_string();
        let line = format!("4 x y z record {owner} {owner} {owner} n1 n2 n3 6 900");
        let words = ["EVAL", Script::AcquireMany.text()].into_iter().chain(line.split(' '));
        let members = call::parse(&words.map(str::to_owned).collect::<Vec<_>>()).expect("a batch");
        let served = |(at, Parsed { resource, script, call })| Served {
            millis: 0,
            resource,
            call,
            script,
            by_digest: false,
            deferred: false,
            answer: None,
            number: (0, at),
            from: None,
        };
        let requests: Vec<_> = (0..).zip(members).map(served).collect();
        let split = |reply: &[u8]| {
            let answers = answers(&requests, Frame::parse(reply).expect("a frame").0);
            answers
                .iter()
                .map(|(served, answer)| format!("{} {answer:?}", served.resource))
                .collect::<Vec<_>>()
        };
        let reply = b"*5\r\n$1\r\n3\r\n:1\r\n:-3\r\n:3\r\n$3\r\n9 3\r\n";
        assert_eq!(split(reply), ["x -3", "y \"6 3\"", "z \"9 3\""]);
        assert_eq!(split(b":-3\r\n"), ["x -3", "y -3", "z -3"]);

        // The judge must not run a declined member, even if the node offers its answer twice.
        let (log, node) = (Log::new(&TrueTime::default()), Host::Node(0));
        requests.iter().for_each(|served| log.add(node, What::Served(Box::new(served.clone()))));
        (0..2).for_each(|_| log.decline(node, (0, 1)));
        let declined: Vec<_> =
            log.take().iter().map(|entry| matches!(entry.what, What::Declined(_))).collect();
        assert_eq!(declined, [false, true, false]);
    }
}
