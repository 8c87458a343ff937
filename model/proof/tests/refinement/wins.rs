//! The leases and tokens that sessions have won in a trace, as rounds of `rules/seats.rules`.
//!
//! The rounds are inferred. A wrong inference cannot hide a fault, because the replay checks every
//! reply and win.

use std::collections::BTreeMap;

use redfence_proto::redlock::{Event, Reply};
use redfence_proto::{Owner, Quorum, Round};

use crate::rounds::{InferredRound, infer_rounds};
use crate::trace::{Exchange, ExecutedRequest, Role, Sender, TraceEvent};

/// A round that a session has reported as won. Positions are indices into the trace.
#[derive(Debug)]
pub(crate) struct Win {
    pub(crate) owner: Owner,
    /// The token, if this is the win of a token. `None` for the win of a lease, which is a separate round.
    pub(crate) token: Option<u64>,
    pub(crate) ttl: u64,
    pub(crate) start: usize,
    pub(crate) end: usize,
    pub(crate) replies: Vec<usize>,
}

pub(crate) fn wins(trace: &[TraceEvent], quorum: Quorum) -> Vec<Win> {
    let mut wins = Vec::new();
    for InferredRound { client, role, owner, ttl, start, win, replies, .. } in infer_rounds(trace, quorum) {
        if role == Role::End {
            continue;
        }
        let Some(end) = win else { continue };
        wins.push(Win { owner, token: None, ttl, start, end, replies });
        if let TraceEvent::Reported { event: Event::Acquired { token: Some(token), .. }, .. } = trace[end] {
            let replies = votes(&trace[..end], client, token.get());
            wins.push(Win { owner, token: Some(token.get()), ttl, start, end, replies });
        }
    }
    wins
}

/// The votes for this token, in the epoch that has the most.
fn votes(trace: &[TraceEvent], client: usize, token: u64) -> Vec<usize> {
    let mut votes: BTreeMap<u64, BTreeMap<usize, usize>> = BTreeMap::new();
    for (at, trace_event) in trace.iter().enumerate() {
        if let TraceEvent::Executed(ExecutedRequest {
            node,
            from,
            exchange: Exchange::Operation(_, Ok(Reply::Vote(vote))),
            ..
        }) = *trace_event
            && matches!(from, Sender::Client(sender, Round::Grant | Round::Confirm) if sender == client)
            && vote.counter == token
        {
            votes.entry(vote.epoch).or_default().insert(node, at);
        }
    }
    votes.into_values().max_by_key(BTreeMap::len).unwrap_or_default().into_values().collect()
}
