//! Waiters of one process stand in line for each lock, first come first served. Only the first of them
//! talks to the nodes: what waiting costs the nodes does not depend on how many wait.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::Notify;

use crate::backend::News;
use crate::proto::waiting::{self, Held, Ticket};

/// The lines of one lock, by resource.
#[derive(Debug, Default)]
pub(super) struct Turns {
    lines: Mutex<HashMap<String, Line>>,
}

#[derive(Debug, Default)]
struct Line {
    waiters: waiting::Line<Arc<Notify>>,
    /// What the one whose turn it is has learnt: those behind report it, too.
    news: News,
}

/// A place in a line. Dropping it leaves the line, and hands the turn on.
pub(super) struct Place<'a> {
    turns: &'a Turns,
    resource: &'a str,
    ticket: Ticket,
    called: Arc<Notify>,
    news: News,
}

impl Turns {
    fn lines(&self) -> MutexGuard<'_, HashMap<String, Line>> {
        self.lines.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn is_empty(&self, resource: &str) -> bool {
        !self.lines().contains_key(resource)
    }

    /// Goes to the end of the line.
    pub(super) fn queue<'a>(&'a self, resource: &'a str) -> Place<'a> {
        let called = Arc::<Notify>::default();
        let mut lines = self.lines();
        let line = lines.entry(resource.to_owned()).or_default();
        let ticket = line.waiters.enter(Arc::clone(&called));
        Place { turns: self, resource, ticket, called, news: line.news.clone() }
    }
}

impl Place<'_> {
    /// The line is there as long as somebody is in it.
    fn line<T>(&self, ask: impl FnOnce(&mut waiting::Line<Arc<Notify>>) -> T) -> Option<T> {
        self.turns.lines().get_mut(self.resource).map(|line| ask(&mut line.waiters))
    }

    /// Waits for the turn, which lasts as long as the place.
    pub(super) async fn turn(&self) {
        while self.line(|line| line.is_first(self.ticket)) == Some(false) {
            self.called.notified().await;
        }
    }

    /// What the one whose turn it is has learnt last.
    pub(super) fn news(&self) -> &News {
        &self.news
    }

    /// Who had his turn before, and got the lock.
    pub(super) fn held(&self) -> Option<Held> {
        self.line(|line| line.held()).flatten()
    }

    /// Tells those behind that the lock is held now.
    pub(super) fn hold(&self, held: Held) {
        self.line(|line| line.hold(held));
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        let mut lines = self.turns.lines();
        let Some(line) = lines.get_mut(self.resource) else { return };
        if let Some(next) = line.waiters.leave(self.ticket) {
            next.notify_one();
        }
        if line.waiters.is_empty() {
            lines.remove(self.resource);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn turns_come_in_order_and_who_goes_away_is_passed_over() {
        let turns = Arc::<Turns>::default();
        let order = Arc::<Mutex<Vec<u32>>>::default();
        let first = turns.queue("a");
        first.turn().await;
        let waiters: Vec<_> = (0..4)
            .map(|number| {
                let (turns, order) = (Arc::clone(&turns), Arc::clone(&order));
                tokio::spawn(async move {
                    let place = turns.queue("a");
                    place.turn().await;
                    order.lock().unwrap().push(number);
                })
            })
            .collect();
        tokio::task::yield_now().await;
        assert_eq!(turns.lines().len(), 1);
        waiters[1].abort();
        drop(first);
        for waiter in waiters {
            let _ = waiter.await;
        }
        assert_eq!(*order.lock().unwrap(), [0, 2, 3]);
        assert!(turns.lines().is_empty(), "nothing is left of a line");
    }
}
