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
    second: Option<Box<Second<R, A>>>,
    /// The reply of an early release that removed the key. The repetition can only find it missing.
    removed: Option<Box<A>>,
    waiting: VecDeque<R>,
}

/// A release that was sent behind an unanswered request.
#[derive(Debug)]
struct Second<R, A> {
    release: R,
    /// The reply to the release, once it has arrived.
    answer: Option<A>,
    /// The connection on which the request before it was executed, once that is answered.
    behind: Option<u64>,
}

impl<R, A> Default for Lane<R, A> {
    fn default() -> Self {
        Self { first: None, second: None, removed: None, waiting: VecDeque::new() }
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
        self.first.is_none() && self.second.is_none()
    }

    /// Drops the extensions that are still queued behind a slow request.
    pub fn forget_extensions(&mut self) {
        self.waiting.retain(|request| !matches!(request.round(), Round::Extend(_)));
    }

    /// Adds a request. Returns the one to send now, if any. With `pipelines`, a release may be sent behind an
    /// unanswered request.
    pub fn push(&mut self, request: R, follows: bool) -> Option<&mut R> {
        if !self.waiting.is_empty() && matches!(request.round(), Round::Extend(_) | Round::Release) {
            self.forget_extensions();
        }
        if self.waiting.is_empty() && self.admits(&request, follows) {
            return Some(self.start(request));
        }
        self.waiting.push_back(request);
        self.next(follows)
    }

    /// The request to send after a reply, if any.
    pub fn next(&mut self, follows: bool) -> Option<&mut R> {
        let is_due = self.admits(self.waiting.front()?, follows);
        let request = self.waiting.pop_front_if(|_| is_due)?;
        Some(self.start(request))
    }

    /// Takes the reply to the request for which `matches` is true. Returns that request if the reply counts
    /// now. If an earlier copy of a release removed the key, its reply replaces this one. Call
    /// [`early_release`](Self::early_release) next.
    pub fn answer(&mut self, is_it: impl Fn(&R) -> bool, answer: &mut A) -> Option<R> {
        let Some(first) = self.first.take_if(|first| is_it(first)) else {
            self.second.as_mut().filter(|second| is_it(&second.release))?.answer = Some(answer.clone());
            return None;
        };
        self.second.iter_mut().for_each(|second| second.behind = first.connection());
        if let Some(removed) = self.removed.take().filter(|_| answer.effect() == Effect::Absent) {
            *answer = *removed;
        }
        Some(first)
    }

    /// Returns a release that was sent behind another request, with its reply, once both are answered. If
    /// that reply does not count, queues the release again instead.
    pub fn early_release(&mut self) -> Option<Box<(R, A)>> {
        let second = self.second.take_if(|second| self.first.is_none() && second.answer.is_some())?;
        let Second { release, answer, behind } = *second;
        let answer = answer?;
        if behind.is_some() && behind == release.connection() && answer.effect() != Effect::Failed {
            return Some(Box::new((release, answer)));
        }
        // The release may have been executed too early, or not at all.
        self.removed = (answer.effect() == Effect::Removed).then(|| Box::new(answer));
        self.waiting.push_front(release);
        None
    }

    fn admits(&self, request: &R, follows: bool) -> bool {
        let may_follow =
            |first: &R| follows && request.round() == Round::Release && first.connection().is_some();
        self.second.is_none() && self.first.as_ref().is_none_or(may_follow)
    }

    fn start(&mut self, request: R) -> &mut R {
        match self.first {
            None => self.first.insert(request),
            Some(_) => {
                &mut self
                    .second
                    .insert(Box::new(Second { release: request, answer: None, behind: None }))
                    .release
            }
        }
    }
}

#[cfg(test)]
mod tests;
