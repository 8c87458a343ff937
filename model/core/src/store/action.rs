//! The steps of the writers.

use super::settings::Style;

/// A transition of the model. A number identifies a writer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Action {
    /// The writer chooses its style. For a result, it claims the task.
    Begin(usize, Style),
    /// The writer reads before the value's deadline.
    Read(usize),
    /// The writer reads after it.
    ReadLate(usize),
    /// The holder sends a read, and gets no reply.
    LoseRead(usize),
    /// That read arrives.
    LateRead(usize),
    /// The holder ends a reservation, without using the value.
    Renew(usize),
    /// The writer sends a write.
    Send(usize),
    /// The store executes a copy of the latest write, and the reply is lost.
    Unheard(usize),
    /// The store executes a copy, and the writer or its server receives the reply.
    Reply(usize),
    /// The server makes a refusal final, and then reports it.
    Cancel(usize),
    /// A copy of the writer's refused write arrives.
    Late(usize),
    /// The writer stops waiting for its write, which stays in flight.
    Abandon(usize),
    /// That write arrives.
    LateAbandoned(usize),
    /// The store evicts the value, with its version and its tokens.
    Evict,
    /// The task is purged or cancelled, and its name is added again.
    PurgeAndAdd,
}
