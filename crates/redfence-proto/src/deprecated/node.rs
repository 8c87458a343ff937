//! The released functions that take a released request, operation or reply.

use super::message::{Operation, Reply};
use crate::mutant::Mutants;
use crate::node::{
    Entries, Obstacle, Store, acquire, acquire_classic, apply, confirm, extend, join, release,
};
use crate::rejoin::signs::Signs;
use crate::rejoin::{Owners, Server};
use crate::{NodeId, Owner, Request, Round};

/// Executes one request at a node. An `Err` has changed nothing.
#[deprecated(since = "0.6.0", note = "use `apply` or `join`")]
pub fn execute<S: Store>(store: &mut S, request: Request) -> Result<Reply, Obstacle> {
    execute_mutated(store, request, Mutants::NONE)
}

/// Like [`execute`], with a mutant enabled.
#[deprecated(since = "0.6.0", note = "use `apply` or `join`")]
pub fn execute_mutated<S: Store>(
    store: &mut S,
    request: Request,
    mutants: Mutants,
) -> Result<Reply, Obstacle> {
    let reply = match request {
        Request::Acquire { owner, ttl, hint } => acquire(store, owner, ttl, hint, mutants),
        Request::AcquireClassic { owner, ttl } => acquire_classic(store, owner, ttl, mutants),
        Request::Confirm { owner, number } => confirm(store, owner, number, mutants),
        Request::Extend { owner, ttl } => extend(store, owner, ttl, mutants),
        Request::Release { owner } => release(store, owner, mutants),
        step => return join(store, step, mutants).map(Reply::Record),
    };
    Ok(Reply::from_current(reply?, false))
}

/// Executes one operation at a node. An `Err` has changed no entry.
#[deprecated(since = "0.6.0", note = "use `apply` or `join`")]
pub fn perform<S: Entries>(store: &mut S, operation: Operation, mutants: Mutants) -> Result<Reply, Obstacle> {
    match operation.to_current() {
        Ok(current) => Ok(Reply::from_current(apply(store, current, mutants)?, operation.is_renewal())),
        Err(step) => join(store, step, mutants).map(Reply::Record),
    }
}

impl Server {
    /// Executes one operation on the lock.
    #[deprecated(since = "0.6.0", note = "use `apply`")]
    pub fn perform(&mut self, operation: Operation, mutants: Mutants) -> Result<Reply, Obstacle> {
        match operation.to_current() {
            Ok(current) => Ok(Reply::from_current(self.apply(current, mutants)?, operation.is_renewal())),
            Err(step) => join(&mut self.state, step, mutants).map(Reply::Record),
        }
    }
}

impl Owners {
    /// Calls [`release`](Self::release) if the operation is a release.
    #[deprecated(since = "0.6.0", note = "use `release`")]
    pub fn apply(&mut self, operation: Operation, value: &mut Owner) {
        if let Operation::Request(Request::Release { owner }) | Operation::End { owner, .. } = operation {
            self.release(owner, value);
        }
    }
}

impl Signs {
    /// Records one reply. Returns whether the node has no vote, or its epoch differs from the previous vote's.
    #[deprecated(since = "0.6.0", note = "use `observe`")]
    pub fn note(&mut self, node: NodeId, reply: Reply) -> bool {
        self.observe(node, reply.to_current(Round::Confirm))
    }
}
