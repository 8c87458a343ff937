//! Several operations of one kind as one script call. [`crate::proto::redlock::batch`] defines the format.

use std::sync::Arc;

use redis::{Cmd, Value};

use super::precedence::Precedence;
use super::reply::{Answer, granted, text};
use super::request::{DisplayArg, SessionRequest};
use crate::lease::report::NodeAnswer;
use crate::proto::node::lua::Script;
use crate::proto::redlock::batch::{DECLINED, usual};
use crate::proto::redlock::{Operation, Reply};
use crate::proto::{Ttl, Vote};

/// What the members of a batch have in common.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Kind {
    /// Releases, with the epoch in which they need no tombstone.
    Release(Option<u64>),
    Renew(Ttl),
    Acquire(Ttl),
}

/// What the reply to a batch says of one member.
pub(super) enum Outcome<'a> {
    /// Plain success, which the reply omits.
    Usual(Answer),
    /// The reply of the single script.
    Reply(&'a Value),
    Declined,
}

impl Kind {
    /// `None` if the request is always sent singly.
    pub(super) fn of(request: &SessionRequest) -> Option<Self> {
        match (request.operation, &request.precedence) {
            (Operation::Acquire { ttl, .. }, Precedence::Newcomer) => Some(Self::Acquire(ttl)),
            (Operation::Renew { ttl, .. }, _) if ttl > Ttl::MIN => Some(Self::Renew(ttl)),
            (Operation::Release { .. }, _) if !request.keys.shares_channel => Some(Self::Release(None)),
            (Operation::End { tombstone, .. }, _) if !request.keys.shares_channel => {
                tombstone.unless.map(|epoch| Self::Release(Some(epoch)))
            }
            _ => None,
        }
    }

    /// The call, with the script's text if the node lacks it.
    pub(super) fn command(self, members: &[Arc<SessionRequest>], with_text: bool) -> Cmd {
        let layout = &members[0].keys.layout;
        let script = layout.get(match self {
            Self::Release(_) => Script::ReleaseMany,
            Self::Renew(_) => Script::RenewMany,
            Self::Acquire(_) => Script::AcquireMany,
        });
        let record = (self != Self::Release(None)).then_some(&layout.record);
        let mut cmd = Cmd::with_capacity(5 + 4 * members.len(), 128 + 96 * members.len());
        cmd.arg(script.name(with_text)).arg(members.len() + record.iter().len());
        members.iter().fold(&mut cmd, |cmd, member| cmd.arg(&member.keys.lock)).arg(record);
        members.iter().fold(&mut cmd, |cmd, member| cmd.arg(DisplayArg(member.operation.owner())));
        match self {
            Self::Release(epoch) => {
                cmd.arg(members.iter().map(|member| member.notice).max().map(DisplayArg));
                cmd.arg(epoch.map(|epoch| ("epoch", epoch)))
            }
            Self::Renew(ttl) => cmd.arg(ttl.as_millis()),
            Self::Acquire(ttl) => {
                members.iter().fold(&mut cmd, |cmd, member| cmd.arg(DisplayArg(member.keys.slot)));
                cmd.arg((hint(members), ttl.as_millis()))
            }
        };
        cmd
    }
}

/// The outcome of each member. `None` if this is not the reply of a batch that ran.
pub(super) fn outcomes<'a>(
    members: &'a [Arc<SessionRequest>],
    reply: &'a Value,
) -> Option<impl Iterator<Item = Outcome<'a>>> {
    let (epoch, listed) = reply.as_sequence()?.split_first()?;
    let epoch = text(epoch)?.parse().ok()?;
    let (mut listed, rest) = listed.as_chunks::<2>();
    // Reject the whole reply if an index is malformed or out of order. Otherwise a member that failed could
    // be taken for a success.
    let in_order = |before, [index, _]: &[Value; 2]| match index {
        Value::Int(index) if before < *index => Some(*index),
        _ => None,
    };
    let last = usize::try_from(listed.iter().try_fold(0, in_order)?).ok()?;
    let counter = hint(members);
    let outcome = move |(index, member): (i64, &Arc<SessionRequest>)| match listed {
        [[Value::Int(at), reply], later @ ..] if *at == index => {
            listed = later;
            if *reply == Value::Int(DECLINED) { Outcome::Declined } else { Outcome::Reply(reply) }
        }
        _ => Outcome::Usual(match usual(member.operation, epoch) {
            _ if member.is_acquisition() => granted(Vote { counter, epoch }),
            Some(reply @ Reply::Held { .. }) => Answer::new(reply, NodeAnswer::Extended),
            _ => Answer::new(Reply::Released, NodeAnswer::Released),
        }),
    };
    (rest.is_empty() && last <= members.len()).then(|| (1..).zip(members).map(outcome))
}

/// The largest hint of the members.
fn hint(members: &[Arc<SessionRequest>]) -> u64 {
    let own = |member: &Arc<SessionRequest>| match member.operation {
        Operation::Acquire { hint, .. } => hint,
        _ => 0,
    };
    members.iter().map(own).fold(0, u64::max)
}

#[cfg(test)]
mod tests {
    use super::super::layout::Layout;
    use super::super::precedence::ReleaseNotice;
    use super::super::request::RequestId;
    use super::*;
    use crate::proto::Owner;
    use crate::proto::node::namespace::Namespace;

    #[test]
    fn a_reply_with_a_misplaced_exception_grants_nothing() {
        let keys = Arc::new(Arc::new(Layout::new(Namespace::default(), false, 3)).keys("", "lock"));
        let operation = Operation::Acquire { owner: Owner::from_bits(1), ttl: Ttl::MIN, hint: 5 };
        let id = RequestId { session: 0, serial: 0 };
        let member =
            SessionRequest::new(id, &keys, operation, ReleaseNotice::default(), Precedence::Newcomer, None);
        let members: Vec<_> = std::iter::repeat_n(Arc::new(member), 3).collect();
        let granted = |listed: &[i64]| {
            let epoch = Value::BulkString(b"7".to_vec());
            let reply =
                Value::Array([epoch].into_iter().chain(listed.iter().copied().map(Value::Int)).collect());
            let mine = Reply::Vote(Vote { counter: 5, epoch: 7 });
            let is_granted = |outcome| matches!(outcome, Outcome::Usual(answer) if answer.reply == mine);
            outcomes(&members, &reply).map(|outcomes| outcomes.map(is_granted).collect::<Vec<_>>())
        };
        assert_eq!(granted(&[]), Some(vec![true; 3]));
        assert_eq!(granted(&[1, DECLINED, 3, 0]), Some(vec![false, true, false]));
        for listed in [&[0, DECLINED][..], &[4, DECLINED], &[2, 0, 1, 0], &[2, 0, 2, 0], &[2]] {
            assert_eq!(granted(listed), None, "{listed:?}");
        }
    }
}
