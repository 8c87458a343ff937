//! The outcome of a release or an extension by owner value, from the answers of the nodes.

use redfence::lock::report::{NodeAnswer, NodeError, NodeReport, Report};
use redfence_proto::Quorum;
use serde::Serialize;

use crate::exit::Exit;
use crate::failure::Failure;
use crate::remedy;

/// One node and its answer.
#[derive(Debug, Serialize)]
pub(super) struct NodeReply {
    node: String,
    answer: String,
}

pub(super) fn node_replies(report: &Report) -> Vec<NodeReply> {
    let line = |node: &NodeReport| NodeReply { node: node.address.clone(), answer: node.answer.to_string() };
    report.iter().map(line).collect()
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Outcome {
    Done,
    /// This owner cannot have a quorum.
    NotHeld,
    /// The key holds data of another kind.
    NotALock,
    /// Too many nodes returned a permanent error.
    Refused,
    /// Too few nodes answered.
    Unknown,
}

impl Outcome {
    pub(super) fn of(report: &Report, quorum: Quorum, done: &NodeAnswer) -> Self {
        let too_many = |test: fn(&NodeAnswer) -> bool| report.count(test) > quorum.spare();
        if report.count(|answer| answer == done) >= quorum.needed() {
            Self::Done
        } else if too_many(|answer| matches!(answer, NodeAnswer::Failed(NodeError::NotALock(_)))) {
            Self::NotALock
        } else if too_many(is_not_ours) {
            Self::NotHeld
        } else if too_many(|answer| matches!(answer, NodeAnswer::Failed(error) if error.is_permanent())) {
            Self::Refused
        } else {
            Self::Unknown
        }
    }

    /// The outcome in JSON; `done` is the command's word for success.
    pub(super) fn as_str(self, done: &'static str) -> &'static str {
        match self {
            Self::Done => done,
            Self::NotHeld => "not held",
            Self::NotALock => "not a lock",
            Self::Refused => "refused",
            Self::Unknown => "unknown",
        }
    }

    /// The command's result. `not_held` and `unknown` are the message and the next step for those outcomes.
    pub(super) fn into_result(
        self,
        lock_name: &str,
        report: &Report,
        not_held: (&str, &str),
        unknown: (&str, &str),
    ) -> Result<Exit, Failure> {
        let (exit, what, next) = match self {
            Self::Done => return Ok(Exit::Ok),
            Self::NotHeld => {
                let what = format!("this owner does not hold {lock_name:?}: {}", not_held.0);
                (Exit::Lost, what, not_held.1)
            }
            Self::NotALock => {
                let what = format!("{lock_name:?} is not a lock; its data was left unchanged");
                (Exit::Configuration, what, "use another resource name")
            }
            Self::Refused => {
                let what = format!("the nodes cannot serve {lock_name:?} with their configuration");
                (
                    Exit::Configuration,
                    what,
                    remedy::of_report(report).unwrap_or("fix what the nodes report, then try again"),
                )
            }
            Self::Unknown => (Exit::NoQuorum, format!("{} {lock_name:?}", unknown.0), unknown.1),
        };
        Err(Failure::new(exit, format!("{what} [{report}]")).next(next))
    }
}

/// Whether the node lacks this owner's key. A key that is not a lock counts too.
fn is_not_ours(answer: &NodeAnswer) -> bool {
    matches!(answer, NodeAnswer::NotMine | NodeAnswer::Failed(NodeError::NotALock(_)))
}

#[cfg(test)]
mod tests {
    use redfence_proto::NodeId;

    use super::*;

    #[test]
    fn replies_are_classified_by_quorum() {
        let outcome = |answers: [NodeAnswer; 3]| {
            let line =
                |(index, answer)| NodeReport { node: NodeId::new(index), address: String::new(), answer };
            let report: Report = answers.into_iter().enumerate().map(line).collect();
            Outcome::of(&report, Quorum::of(3), &NodeAnswer::Released)
        };
        let (done, not_mine) = (NodeAnswer::Released, NodeAnswer::NotMine);
        let failed = |error: fn(String) -> NodeError| NodeAnswer::Failed(error(String::new()));
        let (other, unreachable) = (failed(NodeError::NotALock), failed(NodeError::NoAnswer));
        let denied = failed(NodeError::Denied);
        assert_eq!(outcome([done.clone(), unreachable.clone(), done.clone()]), Outcome::Done);
        assert_eq!(outcome([not_mine.clone(), done.clone(), not_mine.clone()]), Outcome::NotHeld);
        assert_eq!(outcome([not_mine.clone(), other.clone(), unreachable.clone()]), Outcome::NotHeld);
        assert_eq!(outcome([other.clone(), other.clone(), not_mine.clone()]), Outcome::NotALock);
        assert_eq!(outcome([denied.clone(), done.clone(), denied.clone()]), Outcome::Refused);
        assert_eq!(outcome([denied, other, unreachable.clone()]), Outcome::Refused);
        assert_eq!(outcome([unreachable.clone(), done, unreachable]), Outcome::Unknown);
    }
}
