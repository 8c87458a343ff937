//! Answers of a node whose replicas can be promoted.

use crate::backend::redlock::transport::connection::Connection;
use crate::backend::redlock::wire::layout::Layout;
use crate::backend::redlock::wire::question::{Answer, Question, explain};
use crate::lease::report::NodeError;
use crate::proto::Reply;
use crate::proto::scripts::NODE_RECORD;

/// A grant, an extension, a check or a tombstone counts once it survives a failover, or is known to precede
/// any (`R19`).
pub(crate) async fn replicated(
    connection: &Connection,
    layout: &Layout,
    question: &Question,
    answer: Answer,
) -> Answer {
    let Some(replicas) = connection.replicas() else { return answer };
    if !matches!(answer.reply, Reply::Mine(_) | Reply::Extended) && question.others().is_empty() {
        return answer;
    }
    let acknowledged = async {
        let lived_longer = matches!((answer.reply, question.ttl()), (Reply::Mine(key), Some(ttl)) if key.number > ttl.as_millis());
        if question.is_extension() && (lived_longer || !question.others().is_empty()) {
            write(connection, layout).await?;
        }
        replicas.acknowledge(&mut connection.clone()).await
    };
    match acknowledged.await {
        Ok(()) => answer,
        Err(error) => {
            question.void_others();
            // The key is there, and has to be released.
            Answer { reply: Reply::Unknown, ..Answer::failed(error) }
        }
    }
}

/// A check relies on a life that another connection wrote, and `WAIT` covers only this one's writes and what
/// precedes them.
async fn write(connection: &Connection, layout: &Layout) -> Result<(), NodeError> {
    let key = layout.own(format_args!("replicated:{{{NODE_RECORD}}}"));
    let mut set = redis::cmd("SET");
    set.arg(key)
        .arg(1)
        .arg("PX")
        .arg(1_000)
        .exec_async(&mut connection.clone())
        .await
        .map_err(|error| explain(&error, true))
}
