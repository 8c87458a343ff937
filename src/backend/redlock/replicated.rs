//! Answers of a node whose replicas can be promoted.

use super::connection::Connection;
use super::wire::{Answer, Question};
use crate::proto::Reply;

/// A grant or an extension counts once it survives a failover, or is known to precede any (`R19`).
pub(super) async fn replicated(connection: &Connection, question: &Question, answer: Answer) -> Answer {
    let Some(replicas) = connection.replicas() else { return answer };
    let promises = matches!(answer.reply, Reply::Mine(_) | Reply::Extended);
    if (!promises || question.is_release() || question.is_check()) && question.others().is_empty() {
        return answer;
    }
    match replicas.acknowledge(&mut connection.clone()).await {
        Ok(()) => answer,
        Err(error) => {
            question.void_others();
            // The key is there, and has to be released.
            Answer { reply: Reply::Unknown, ..Answer::failed(error) }
        }
    }
}
