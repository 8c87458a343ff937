//! What is built from ordinary locks, on any back end.

pub mod leadership;
pub mod role;
pub mod rwlock;
pub mod semaphore;
pub mod several;
