//! The tasks that this process is about to claim, so that concurrent claims choose different ones.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use crate::sync::Mutex;

/// The chosen tasks of each queue.
#[derive(Default)]
pub(in super::super) struct Choices(Arc<Mutex<HashMap<String, HashSet<String>>>>);

/// Keeps other claims of this process from choosing a task, until it is dropped.
pub(super) struct Choice {
    choices: Choices,
    queue: String,
    task: String,
}

impl Choices {
    pub(super) fn count(&self, queue: &str) -> usize {
        self.0.lock().get(queue).map_or(0, HashSet::len)
    }

    /// `None` if another claim has chosen the task.
    pub(super) fn choose(&self, queue: &str, task: &str) -> Option<Choice> {
        let is_new = self.0.lock().entry(queue.to_owned()).or_default().insert(task.to_owned());
        is_new.then(|| Choice {
            choices: Self(Arc::clone(&self.0)),
            queue: queue.to_owned(),
            task: task.to_owned(),
        })
    }
}

impl Drop for Choice {
    fn drop(&mut self) {
        let mut queues = self.choices.0.lock();
        let tasks = queues.get_mut(&self.queue).expect("a queue stays while it has a choice");
        tasks.remove(&self.task);
        if tasks.is_empty() {
            queues.remove(&self.queue);
        }
    }
}
