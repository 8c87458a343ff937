//! How an inspection treats a node that would refuse a write.

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum WriteCheck {
    /// It is not tested.
    None,
    /// It counts as failed, unless only this user may not write. A user who may only read can then check readiness.
    Service,
    /// It counts as failed.
    User,
}
