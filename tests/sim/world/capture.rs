//! Captures the traffic on a node's connections: logs each protocol request and its reply, and injects faults
//! into replies and notifications.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};

use redfence_proto::Request;
use redfence_proto::node::lua::Script;
use redfence_proto::redlock::batch::{self, DECLINED};
use redfence_proto::redlock::{Operation, Reply};
use redfence_testing::call::{self, NodeCall, ParsedCall};
use redfence_testing::resp::{Frame, FrameDecoder};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::clock::HostClock;
use super::log::{Log, LogEvent};
use super::{Host, LastJoiner, NodeVotes, node_millis};

/// A request that a node has read, and therefore executed. Each member of a batch is a separate request, with
/// the reply that it would have had if sent singly.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct ServedRequest {
    /// The node's clock, milliseconds since 1970.
    pub(crate) millis: u64,
    /// The lock key; empty for requests about the node itself.
    pub(crate) lock_name: String,
    pub(crate) call: NodeCall,
    /// `None` for a plain command.
    pub(crate) script: Option<Script>,
    /// Whether it was sent with `EVALSHA`, which fails if the node has not loaded the script.
    pub(crate) by_digest: bool,
    /// Whether the node refused it because of its wait list, which the node specification does not model.
    pub(crate) deferred: bool,
    /// `None` when the request is read. A later log entry with the same `id` has the reply.
    pub(crate) reply: Option<Frame>,
    /// The connection number and the sequence number on that connection. Unique within a node.
    pub(crate) id: (u64, u64),
    /// The sender, if known.
    pub(crate) from: Option<Host>,
}

impl ServedRequest {
    /// Whether it is a member of a batch.
    pub(crate) fn is_batched(&self) -> bool {
        self.script.and_then(Script::member).is_some()
    }

    /// The epoch in which the node executed an operation on a lock, if its reply has one.
    pub(crate) fn epoch(&self) -> Option<u64> {
        let Some(Frame::Bulk(vote)) = &self.reply else { return None };
        str::from_utf8(vote).ok()?.split_once(' ')?.1.parse().ok().filter(|epoch| *epoch != 0)
    }
}

impl fmt::Display for ServedRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.reply {
            None => write!(f, "reads {:?} on {:?}", self.call, self.lock_name),
            Some(reply) => write!(f, "answers {reply:?} to {:?}", self.call),
        }
    }
}

/// Whether this reply is a refusal by the wait list.
pub(crate) fn is_deferral(reply: &Frame) -> bool {
    matches!(reply, Frame::Array(parts) if matches!(parts[..], [Frame::Int(0), Frame::Int(0), Frame::Int(0..), Frame::Int(0)]))
}

/// Pairs the requests of one command with their replies.
fn pair_replies(requests: &[ServedRequest], reply: Frame) -> Vec<(&ServedRequest, Frame)> {
    let (true, Frame::Array(parts)) = (requests.iter().any(|request| request.is_batched()), &reply) else {
        return requests.iter().map(|served| (served, reply.clone())).collect();
    };
    let [Frame::Bulk(epoch), listed @ ..] = &parts[..] else { panic!("a batch is answered with {reply:?}") };
    let epoch = String::from_utf8_lossy(epoch).parse().expect("an epoch");
    let mut listed = listed.chunks(2).peekable();
    let member_reply = |(index, served): (i64, &ServedRequest)| {
        let NodeCall::Operation(operation) = served.call else { unreachable!("a member is an operation") };
        match (listed.next_if(|pair| pair[0] == Frame::Int(index)), batch::usual(operation, epoch)) {
            (Some(pair), _) => pair[1].clone(),
            (None, Some(Reply::Vote(vote))) => Frame::Bulk(format!("{} {epoch}", vote.counter).into_bytes()),
            (None, Some(Reply::Held { remaining_ttl, .. })) => {
                Frame::Bulk(format!("{remaining_ttl} {epoch}").into_bytes())
            }
            (None, _) => Frame::Int(1),
        }
    };
    let replies = requests.iter().zip((1..).zip(requests).map(member_reply)).collect();
    assert!(listed.next().is_none(), "indexes out of order or range: {reply:?}");
    replies
}

/// The node's epoch as a reply reports it, or `Some(None)` for a non-voting node. A refused grant yields
/// `None`, because a voter in quarantine refuses in the same way as a non-voting node.
fn reported_epoch(served: &ServedRequest) -> Option<Option<u64>> {
    match (served.script?, served.reply.as_ref()?) {
        (Script::Join, Frame::Array(parts)) => match parts.first()? {
            Frame::Bulk(epoch) => Some(str::from_utf8(epoch).ok()?.parse().ok()),
            _ => Some(None),
        },
        _ => served.epoch().map(Some),
    }
}

/// A fault in the delivery of a node's pub/sub notifications.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) enum NotificationFault {
    Lost,
    /// Notifications are delivered with the first reply after the fault ends.
    Late,
}

/// The current notification fault of one node. Clones share it.
#[derive(Clone, Default)]
pub(super) struct NotificationSwitch(Arc<AtomicU8>);

impl NotificationSwitch {
    pub(super) fn set(&self, fault: Option<NotificationFault>) {
        let code = match fault {
            None => 0,
            Some(NotificationFault::Lost) => 1,
            Some(NotificationFault::Late) => 2,
        };
        self.0.store(code, Ordering::Relaxed);
    }

    fn get(&self) -> Option<NotificationFault> {
        match self.0.load(Ordering::Relaxed) {
            0 => None,
            1 => Some(NotificationFault::Lost),
            _ => Some(NotificationFault::Late),
        }
    }
}

/// Splits a sequence of complete frames into the bytes of notifications and all other bytes.
fn split_notifications(bytes: &[u8]) -> (Vec<u8>, Vec<u8>) {
    let (mut messages, mut rest, mut at) = (Vec::new(), Vec::new(), 0);
    while let Some((frame, length)) =
        bytes.get(at..).filter(|remaining| !remaining.is_empty()).and_then(Frame::parse)
    {
        let is_message = |parts: &[Frame]| parts.first() == Some(&Frame::Bulk(b"message".to_vec()));
        let to =
            if matches!(&frame, Frame::Push(parts) if is_message(parts)) { &mut messages } else { &mut rest };
        to.extend_from_slice(&bytes[at..at + length]);
        at += length;
    }
    rest.extend_from_slice(&bytes[at..]);
    (messages, rest)
}

/// The log's text for each answer to a roll call that a node keeps back.
pub(crate) const LATE_ROLL_CALL: &str = "answers a roll call late";

/// For each node: an error that replaces the reply to its next grant.
pub(super) type GrantErrors = Arc<Mutex<BTreeMap<Host, &'static str>>>;

/// The nodes whose handshakes report a memory limit and an evicting policy.
pub(super) type Evicting = Arc<Mutex<Vec<Host>>>;

/// The state that all captured connections of one node share.
#[derive(Clone)]
pub(super) struct CaptureContext {
    pub(super) node: Host,
    pub(super) clock: HostClock,
    pub(super) log: Log,
    pub(super) votes: NodeVotes,
    pub(super) notification_fault: NotificationSwitch,
    pub(super) joiner: LastJoiner,
    pub(super) grant_errors: GrantErrors,
    pub(super) evicting: Evicting,
    pub(super) delays_roll_calls: Arc<AtomicBool>,
}

/// The node's end of a connection, with its traffic logged.
pub(crate) struct CapturedStream<S> {
    stream: S,
    context: CaptureContext,
    connection: u64,
    from: Option<Host>,
    sequence: u64,
    request_frames: FrameDecoder,
    reply_frames: FrameDecoder,
    /// Commands that await their reply, each with the protocol requests that it carries.
    pending: VecDeque<Vec<ServedRequest>>,
    delayed_notifications: Vec<u8>,
    /// Whether the latest command is a roll call whose answer is to be late.
    delays_last_reply: bool,
    delayed_reply: Vec<u8>,
}

impl<S> CapturedStream<S> {
    pub(super) fn new(stream: S, context: &CaptureContext, connection: u64, from: Option<Host>) -> Self {
        let (context, request_frames, reply_frames) =
            (context.clone(), FrameDecoder::default(), FrameDecoder::default());
        let (pending, delayed_notifications) = (VecDeque::new(), Vec::new());
        Self {
            stream,
            context,
            connection,
            from,
            sequence: 0,
            request_frames,
            reply_frames,
            pending,
            delayed_notifications,
            delays_last_reply: false,
            delayed_reply: Vec::new(),
        }
    }

    fn log_requests(&mut self, bytes: &[u8]) {
        for frame in self.request_frames.feed(bytes) {
            let words = frame.words();
            // These get push replies, outside the request order. The node still reads its clock for them.
            if matches!(words.first().map(String::as_str), Some("SUBSCRIBE" | "UNSUBSCRIBE")) {
                self.context
                    .log
                    .add(self.context.node, LogEvent::ClockRead(node_millis(&self.context.clock)));
                continue;
            }
            let is_roll_call = words.first().is_some_and(|name| name == "PUBLISH");
            self.delays_last_reply = is_roll_call && self.context.delays_roll_calls.load(Ordering::Relaxed);
            let (millis, mut requests) = (node_millis(&self.context.clock), Vec::new());
            for ParsedCall { lock_name, script, call } in call::parse(&words).unwrap_or_default() {
                self.sequence += 1;
                let served = ServedRequest {
                    millis,
                    lock_name,
                    call,
                    script,
                    by_digest: words[0] == "EVALSHA",
                    deferred: false,
                    reply: None,
                    id: (self.connection, self.sequence),
                    from: self.from,
                };
                self.context.log.add(self.context.node, LogEvent::Served(Box::new(served.clone())));
                requests.push(served);
            }
            if requests.is_empty() {
                self.sequence += 1;
                self.context.log.add(self.context.node, LogEvent::ClockRead(millis));
            }
            self.pending.push_back(requests);
        }
    }

    /// Marks deferred and declined requests in the log, even if their replies are never delivered.
    fn mark_unexecuted(&self, bytes: &[u8]) {
        let replies =
            FrameDecoder::default().feed(bytes).into_iter().filter(|frame| !matches!(frame, Frame::Push(_)));
        for (served, reply) in
            replies.zip(&self.pending).flat_map(|(frame, pending)| pair_replies(pending, frame))
        {
            if is_deferral(&reply) {
                self.context.log.defer(self.context.node, served.id);
            } else if reply == Frame::Int(DECLINED) {
                self.context.log.decline(self.context.node, served.id);
            }
        }
    }

    /// Replaces the first of these replies with the injected error, if there is one and the request is a
    /// grant.
    fn inject_grant_error(&self, replies: &[u8]) -> Option<Vec<u8>> {
        let operation = self.pending.front()?.first()?.call.operation()?;
        if !matches!(operation, Operation::Acquire { .. } | Operation::Restore { .. })
            || !matches!(replies.first(), Some(b'$' | b'*'))
        {
            return None;
        }
        let error = self
            .context
            .grant_errors
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .remove(&self.context.node)?;
        Some([format!("-{error}\r\n").as_bytes(), &replies[Frame::parse(replies)?.1..]].concat())
    }

    /// Adds the settings of an evicting server to each handshake among these replies. The embedded node has none.
    fn inject_eviction(&self, replies: &[u8]) -> Option<Vec<u8>> {
        const SETTINGS: &str = "maxmemory:1 maxmemory_policy:volatile-lru";
        if !self.context.evicting.lock().unwrap_or_else(PoisonError::into_inner).contains(&self.context.node)
        {
            return None;
        }
        let with_settings = format!(":0\r\n${}\r\n{SETTINGS}\r\n", SETTINGS.len());
        Some(str::from_utf8(replies).ok()?.replace(":0\r\n$0\r\n\r\n", &with_settings).into_bytes())
    }

    /// Takes the answer to a roll call off the end of these replies, and puts the one taken before at their start.
    fn delay_roll_call(&mut self, replies: &[u8]) -> Option<Vec<u8>> {
        let delays =
            self.delays_last_reply && FrameDecoder::default().feed(replies).len() == self.pending.len();
        if !delays && self.delayed_reply.is_empty() {
            return None;
        }
        // The answer is an integer, which begins with a colon.
        let end = if delays { replies.iter().rposition(|&byte| byte == b':')? } else { replies.len() };
        if delays {
            self.context.log.add(self.context.node, LogEvent::Fault(LATE_ROLL_CALL.to_owned()));
        }
        let earlier = std::mem::replace(&mut self.delayed_reply, replies[end..].to_vec());
        Some([&earlier, &replies[..end]].concat())
    }

    fn log_replies(&mut self, bytes: &[u8]) {
        for frame in self.reply_frames.feed(bytes) {
            if matches!(frame, Frame::Push(_)) {
                continue;
            }
            let requests = self.pending.pop_front().unwrap_or_default();
            for (served, reply) in pair_replies(&requests, frame) {
                if reply == Frame::Int(DECLINED) {
                    continue;
                }
                let served = ServedRequest { reply: Some(reply), ..served.clone() };
                if let Some(epoch) = reported_epoch(&served) {
                    self.context.votes.record_epoch(self.context.node, epoch);
                }
                if matches!(served.call, NodeCall::Read { .. } | NodeCall::Write { .. })
                    || matches!(
                        served.call,
                        NodeCall::Join(Request::Claim { .. } | Request::Begin { .. } | Request::Raise { .. })
                    )
                {
                    *self.context.joiner.lock().unwrap_or_else(PoisonError::into_inner) = served.from;
                }
                self.context.log.add(self.context.node, LogEvent::Served(Box::new(served)));
            }
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for CapturedStream<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<std::io::Result<()>> {
        let this = self.get_mut();
        let before = buf.filled().len();
        let polled = Pin::new(&mut this.stream).poll_read(cx, buf);
        if matches!(polled, Poll::Ready(Ok(()))) {
            this.log_requests(&buf.filled()[before..]);
        }
        polled
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for CapturedStream<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<std::io::Result<usize>> {
        let this = self.get_mut();
        if buf.windows(12).any(|bytes| bytes == b"*4\r\n:0\r\n:0\r\n")
            || buf.windows(5).any(|bytes| bytes == b":-3\r\n")
        {
            this.mark_unexecuted(buf);
        }
        let altered = this.inject_grant_error(buf).or_else(|| this.inject_eviction(buf));
        if let Some(bytes) = altered.or_else(|| this.delay_roll_call(buf)) {
            let written = Pin::new(&mut this.stream).poll_write(cx, &bytes)?;
            assert_eq!(written, Poll::Ready(bytes.len()), "the stream has room for the replies");
            this.log_replies(buf);
            return Poll::Ready(Ok(buf.len()));
        }
        let fault = this.context.notification_fault.get();
        if fault.is_none() && this.delayed_notifications.is_empty() {
            let polled = Pin::new(&mut this.stream).poll_write(cx, buf);
            if let Poll::Ready(Ok(written)) = polled {
                this.log_replies(&buf[..written]);
            }
            return polled;
        }
        // A simulated stream never accepts part of a write, so `buf` holds complete frames.
        let (messages, mut rest) =
            if fault.is_some() { split_notifications(buf) } else { (Vec::new(), buf.to_vec()) };
        if fault.is_none() {
            rest.extend_from_slice(&this.delayed_notifications);
        }
        if !rest.is_empty() {
            let written = std::task::ready!(Pin::new(&mut this.stream).poll_write(cx, &rest))?;
            assert_eq!(written, rest.len(), "a simulated stream takes all or nothing");
        }
        match fault {
            None => this.delayed_notifications.clear(),
            Some(kind) if !messages.is_empty() => {
                this.context.log.add(this.context.node, LogEvent::NotificationFault(kind));
                if kind == NotificationFault::Late {
                    this.delayed_notifications.extend(messages);
                }
            }
            Some(_) => {}
        }
        this.log_replies(buf);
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
    fn each_member_of_a_batch_gets_its_own_reply() {
        let owner = redfence_proto::Owner::from_bits(7).to_string();
        let line = format!("4 x y z record {owner} {owner} {owner} n1 n2 n3 6 900");
        let words = ["EVAL", Script::AcquireMany.text()].into_iter().chain(line.split(' '));
        let members = call::parse(&words.map(str::to_owned).collect::<Vec<_>>()).expect("a batch");
        let served = |(at, ParsedCall { lock_name, script, call })| ServedRequest {
            millis: 0,
            lock_name,
            call,
            script,
            by_digest: false,
            deferred: false,
            reply: None,
            id: (0, at),
            from: None,
        };
        let requests: Vec<_> = (0..).zip(members).map(served).collect();
        let split = |reply: &[u8]| {
            let replies = pair_replies(&requests, Frame::parse(reply).expect("a frame").0);
            replies
                .iter()
                .map(|(served, reply)| format!("{} {reply:?}", served.lock_name))
                .collect::<Vec<_>>()
        };
        let reply = b"*5\r\n$1\r\n3\r\n:1\r\n:-3\r\n:3\r\n$3\r\n9 3\r\n";
        assert_eq!(split(reply), ["x -3", "y \"6 3\"", "z \"9 3\""]);
        assert_eq!(split(b":-3\r\n"), ["x -3", "y -3", "z -3"]);

        // The checker must skip a declined member, even if the node tries to write its reply twice.
        let (log, node) = (Log::new(&TrueTime::default()), Host::Node(0));
        requests.iter().for_each(|served| log.add(node, LogEvent::Served(Box::new(served.clone()))));
        (0..2).for_each(|_| log.decline(node, (0, 1)));
        let declined: Vec<_> =
            log.take().iter().map(|entry| matches!(entry.event, LogEvent::Declined(_))).collect();
        assert_eq!(declined, [false, true, false]);
    }
}
