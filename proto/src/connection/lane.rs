//! The order of one session's requests to one node (`R12`).
//!
//! A request starts when the one before it has been answered, so none overtakes another. A release may
//! follow an unanswered request, so that the next client does not find the old key at a slow node. Its reply
//! counts only if the node executed both in order, on one connection. Otherwise the release is sent again.

use std::collections::VecDeque;

use crate::Round;

/// What a lane must know of a request.
pub trait Ordered {
    /// The request's round.
    fn round(&self) -> Round;

    /// The connection on which the node executes the request. `None` unless it has been sent exactly once.
    fn connection(&self) -> Option<u64>;
}

/// What a lane must know of a reply.
pub trait Outcome: Clone {
    /// The request's effect on the owner's key, according to the reply.
    fn effect(&self) -> Effect;
}

/// The request's effect on the owner's key, according to the reply.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Effect {
    /// The node has removed the key.
    Removed,
    /// The node did not have the key.
    Absent,
    /// The request failed, and may or may not have been executed.
    Failed,
    /// Anything else, such as a grant.
    Other,
}

/// The requests `R` of one session to one node, whose replies are `A`.
#[derive(Debug)]
pub struct Lane<R, A> {
    /// The earliest request in flight.
    first: Option<R>,
    pipelined: Option<Box<PipelinedRelease<R, A>>>,
    /// The reply to a pipelined release that may have removed the key, but must be resent. It replaces a second
    /// reply that reports a missing key (`R31`).
    removal_reply: Option<Box<A>>,
    waiting: VecDeque<R>,
}

/// A release that was sent behind an unanswered request.
#[derive(Debug)]
struct PipelinedRelease<R, A> {
    release: R,
    /// The reply to the release, once it has arrived.
    reply: Option<A>,
    /// The connection on which the preceding request was executed. Set when that request is answered.
    previous_connection: Option<u64>,
}

impl<R, A> Default for Lane<R, A> {
    fn default() -> Self {
        Self { first: None, pipelined: None, removal_reply: None, waiting: VecDeque::new() }
    }
}

impl<R: Ordered, A: Outcome> Lane<R, A> {
    /// The earliest request in flight.
    pub const fn first(&self) -> Option<&R> {
        self.first.as_ref()
    }

    /// Whether the earliest request in flight is a release.
    pub fn is_releasing(&self) -> bool {
        self.first.as_ref().is_some_and(|first| first.round() == Round::Release)
    }

    /// Whether no request is in flight.
    pub fn is_idle(&self) -> bool {
        self.first.is_none() && self.pipelined.is_none()
    }

    /// Drops the extensions that are still queued behind a slow request.
    pub fn forget_extensions(&mut self) {
        self.waiting.retain(|request| !matches!(request.round(), Round::Extend(_)));
    }

    /// Adds a request. Returns the one to send now, if any. With `pipelines`, a release may be sent behind an
    /// unanswered request.
    pub fn push(&mut self, request: R, pipelines: bool) -> Option<&mut R> {
        if !self.waiting.is_empty() && matches!(request.round(), Round::Extend(_) | Round::Release) {
            self.forget_extensions();
        }
        if self.waiting.is_empty() && self.can_send(&request, pipelines) {
            return Some(self.start(request));
        }
        self.waiting.push_back(request);
        self.next(pipelines)
    }

    /// The request to send after a reply, if any.
    pub fn next(&mut self, pipelines: bool) -> Option<&mut R> {
        if !self.can_send(self.waiting.front()?, pipelines) {
            return None;
        }
        let request = self.waiting.pop_front()?;
        Some(self.start(request))
    }

    /// Takes the reply to the request for which `matches` is true. Returns that request if the reply counts
    /// now. If an earlier copy of a release may have removed the key, its reply replaces this one. Call
    /// [`early_release`](Self::early_release) next.
    pub fn answer(&mut self, matches: impl Fn(&R) -> bool, reply: &mut A) -> Option<R> {
        let Some(first) = self.first.take_if(|first| matches(first)) else {
            // Only `early_release` can tell whether the reply to a pipelined release counts.
            if let Some(pipelined) = &mut self.pipelined
                && matches(&pipelined.release)
            {
                pipelined.reply = Some(reply.clone());
            }
            return None;
        };
        if let Some(pipelined) = &mut self.pipelined {
            pipelined.previous_connection = first.connection();
        }
        if let Some(earlier_reply) = self.removal_reply.take() {
            match reply.effect() {
                // The key may be missing only because the earlier copy has removed it (R31).
                Effect::Absent => *reply = *earlier_reply,
                // After a failure, keep the earlier reply for the next repetition.
                Effect::Failed => self.removal_reply = Some(earlier_reply),
                Effect::Removed | Effect::Other => {}
            }
        }
        Some(first)
    }

    /// Returns a release that was sent behind another request, with its reply, once both are answered. If
    /// that reply does not count, queues the release again instead.
    pub fn early_release(&mut self) -> Option<Box<(R, A)>> {
        if self.first.is_some() {
            return None;
        }
        let pipelined = self.pipelined.take_if(|pipelined| pipelined.reply.is_some())?;
        let PipelinedRelease { release, reply, previous_connection } = *pipelined;
        let reply = reply?;
        let was_in_order = previous_connection.is_some() && previous_connection == release.connection();
        if was_in_order && reply.effect() != Effect::Failed {
            return Some(Box::new((release, reply)));
        }
        // Resend the release, because it may have been executed before the preceding request, or not at all.
        let may_have_removed_key = reply.effect() != Effect::Absent;
        self.removal_reply = if may_have_removed_key { Some(Box::new(reply)) } else { None };
        self.waiting.push_front(release);
        None
    }

    fn can_send(&self, request: &R, pipelines: bool) -> bool {
        if self.pipelined.is_some() {
            return false;
        }
        let Some(first) = &self.first else { return true };
        // A release can be ordered only behind a request whose connection is known (R12).
        pipelines && request.round() == Round::Release && first.connection().is_some()
    }

    fn start(&mut self, request: R) -> &mut R {
        if self.first.is_none() {
            return self.first.insert(request);
        }
        let pipelined = PipelinedRelease { release: request, reply: None, previous_connection: None };
        &mut self.pipelined.insert(Box::new(pipelined)).release
    }
}

#[cfg(test)]
mod tests;
