//! How an inspection treats a node that would refuse a write.

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum WriteCheck {
    /// Writing is not tested.
    None,
    /// The node counts as failed, unless only this user may not write. A user who may only read can then
    /// check readiness.
    Service,
    /// The node counts as failed, also if only this user may not write.
    User,
}
