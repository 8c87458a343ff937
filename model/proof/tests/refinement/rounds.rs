//! The rounds of a trace, with what the exclusion rules fix in advance: quorum, epoch and TTL.
//!
//! These values are known only once a round has ended, so a first pass infers them before the replay. A wrong
//! inference cannot hide a fault, because the replay checks every reply and every win against the rules.

use std::collections::BTreeMap;

use redfence_proto::redlock::{Event, Operation, ReleaseOutcome, Reply};
use redfence_proto::values::TOMBSTONE_MARGIN;
use redfence_proto::{Owner, Quorum, Round};

use crate::trace::{Exchange, ExecutedRequest, Role, Sender, TraceEvent};

/// A grant, extension, check or break. Positions are indices into the trace.
#[derive(Debug)]
pub(crate) struct InferredRound {
    pub(crate) client: usize,
    pub(crate) round: Round,
    pub(crate) role: Role,
    pub(crate) owner: Owner,
    pub(crate) ttl: u64,
    pub(crate) start: usize,
    /// The position at which the session reports that the round has won.
    pub(crate) win: Option<usize>,
    /// The epoch, if any voter has accepted.
    pub(crate) epoch: Option<u64>,
    /// Bit n is node n.
    pub(crate) quorum: i64,
    /// The positions at which the nodes of the quorum accept the round.
    pub(crate) replies: Vec<usize>,
}

pub(crate) fn infer_rounds(trace: &[TraceEvent], quorum: Quorum) -> Vec<InferredRound> {
    let mut roles = Vec::new();
    let mut rounds = Vec::<InferredRound>::new();
    for (at, trace_event) in trace.iter().enumerate() {
        let find = |rounds: &[InferredRound], client, round| {
            rounds.iter().position(|one| (one.client, one.round) == (client, round))
        };
        match *trace_event {
            TraceEvent::SessionStarted { role, .. } => roles.push(role),
            TraceEvent::Sent { client, round, operation } if find(&rounds, client, round).is_none() => {
                let role = roles[client];
                let start = at;
                let (owner, ttl) = match operation {
                    Operation::Acquire { owner, ttl, .. } | Operation::Renew { owner, ttl } => {
                        (owner, ttl.as_millis())
                    }
                    // `choose_quorum` replaces this TTL if the check wins.
                    Operation::Check { owner } => (owner, 1),
                    Operation::End { owner, tombstone } if role == Role::End && owner != Owner::CONFLICT => {
                        (owner, tombstone.ttl.as_millis() + TOMBSTONE_MARGIN)
                    }
                    _ => continue,
                };
                let quorum = (1 << quorum.nodes()) - 1;
                let replies = Vec::new();
                rounds.push(InferredRound {
                    client,
                    round,
                    role,
                    owner,
                    ttl,
                    start,
                    win: None,
                    epoch: None,
                    quorum,
                    replies,
                });
            }
            TraceEvent::Reported { client, event, .. } => {
                let round = match event {
                    Event::Acquired { .. } => Round::Grant,
                    Event::Extended { round, .. } => Round::Extend(round),
                    Event::Released(ReleaseOutcome::Released) => Round::Release,
                    _ => continue,
                };
                if let Some(index) = find(&rounds, client, round) {
                    rounds[index].win = Some(at);
                }
            }
            _ => {}
        }
    }
    rounds.iter_mut().for_each(|round| round.choose_quorum(trace, quorum));
    rounds
}

/// The counter or the remaining TTL with which a voter accepted a round, and its epoch.
fn acceptance(reply: Reply) -> Option<(u64, u64)> {
    match reply {
        Reply::Vote(vote) => Some((vote.counter, vote.epoch)),
        Reply::Held { remaining_ttl, epoch } => Some((remaining_ttl, epoch?)),
        Reply::Ended { remaining_ttl, epoch } => Some((remaining_ttl.unwrap_or(0), epoch?)),
        _ => None,
    }
}

impl InferredRound {
    /// Sets the round's epoch, preferring one in which a quorum accepted it. If the session won, the
    /// accepting nodes become the round's quorum; otherwise that remains all nodes. Replies to a confirm
    /// round concern only the token, and are ignored.
    fn choose_quorum(&mut self, trace: &[TraceEvent], quorum: Quorum) {
        let mut accepted: BTreeMap<u64, BTreeMap<usize, (usize, u64)>> = BTreeMap::new();
        for (at, trace_event) in
            trace.iter().enumerate().take(self.win.unwrap_or(usize::MAX)).skip(self.start)
        {
            if let TraceEvent::Executed(ExecutedRequest {
                node,
                from,
                exchange: Exchange::Operation(_, Ok(reply)),
                ..
            }) = *trace_event
                && from == Sender::Client(self.client, self.round)
                && let Some((number, epoch)) = acceptance(reply)
            {
                let first = accepted.entry(epoch).or_default().entry(node).or_insert((at, number));
                // If a check was executed twice, use the longer TTL, since the session may have
                // received either.
                if self.role == Role::Check && number > first.1 {
                    *first = (at, number);
                }
            }
        }
        let ranked = accepted.into_iter().map(|(epoch, nodes)| {
            let mut nodes: Vec<_> = nodes.into_iter().collect();
            nodes.sort_by_key(|(_, (_, number))| u64::MAX - number);
            (nodes.get(quorum.needed() - 1).map(|(_, (_, number))| *number), nodes.len(), epoch, nodes)
        });
        let Some((shortest, _, epoch, mut nodes)) = ranked.max() else { return };
        if let Some(shortest) = shortest
            && self.win.is_some()
        {
            // A check is a round whose TTL is the shortest remaining TTL that its quorum reported.
            if self.role == Role::Check {
                nodes.truncate(quorum.needed());
                self.ttl = shortest;
            }
            self.quorum = nodes.iter().map(|(node, _)| 1 << node).sum();
        }
        self.epoch = Some(epoch);
        self.replies = nodes.iter().map(|(_, (at, _))| *at).collect();
    }
}
