//! Extensions that begin at one moment go to a node in one message.
//!
//! A process may hold thousands of locks, whose extensions begin together (see
//! [`extend_slack`](crate::proto::session::Config::extend_slack)). One message for many of them costs
//! client and node a fraction of what one message for each does.

use std::sync::{Arc, Mutex, PoisonError};

use tokio::sync::oneshot;

use super::node::{Asking, Node};
use crate::backend::redlock::wire::question::{Answer, Question};
use crate::lease::report::NodeError;

/// An extension, and who waits for its answer.
type Waiting = (Arc<Question>, oneshot::Sender<Answer>);

/// The extensions that leave for one node next.
#[derive(Debug, Default)]
pub(crate) struct Extensions(Mutex<Vec<Waiting>>);

impl Extensions {
    /// Adds one; whether it is the first.
    fn add(&self, extension: Waiting) -> bool {
        let mut waiting = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        waiting.push(extension);
        waiting.len() == 1
    }

    fn take(&self) -> Vec<Waiting> {
        std::mem::take(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// The task that sends the waiting extensions. If its runtime ends first, the next extension starts another.
struct Batch(Option<Arc<Node>>);

impl Batch {
    fn take(&mut self) -> Option<Arc<Node>> {
        self.0.take()
    }
}

impl Drop for Batch {
    fn drop(&mut self) {
        self.0.iter().for_each(|node| drop(node.extensions.take()));
    }
}

impl Node {
    /// Asks for an extension, together with all others that begin now.
    pub(crate) fn extend(self: Arc<Self>, question: Arc<Question>) -> Asking {
        let (told, answer) = oneshot::channel();
        if self.extensions.add((question, told)) {
            let mut batch = Batch(Some(self));
            tokio::spawn(async move {
                // Whoever is awake already has its turn before this task goes on.
                tokio::task::yield_now().await;
                if let Some(node) = batch.take() {
                    node.extend_all(node.extensions.take()).await;
                }
            });
        }
        let over = |_| Answer::failed(NodeError::NoAnswer("the runtime has ended".into()));
        Box::pin(async move { answer.await.unwrap_or_else(over) })
    }

    async fn extend_all(&self, mut waiting: Vec<Waiting>) {
        // The client remembers the TTL of the message's own question.
        let longest = (0..waiting.len()).max_by_key(|at| waiting[*at].0.ttl());
        let Some((first, told)) = longest.map(|at| waiting.swap_remove(at)) else { return };
        if waiting.is_empty() {
            let _ = told.send(self.answer_to(&first, None).await);
            return;
        }
        let message = first.with(waiting.iter().map(|(question, _)| Arc::clone(question)));
        let answer = self.answer_to(&message, None).await;
        for (other, (_, told)) in message.others().iter().zip(waiting) {
            // Without an answer of its own it shares the fate of the message.
            let _ = told.send(other.answer().unwrap_or_else(|| answer.clone()));
        }
        let _ = told.send(answer);
    }
}
