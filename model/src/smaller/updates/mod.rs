//! One update of one or two keys, decided by the shipped [`Update`] machine and the store's own `commit`.
//!
//! The client reads its keys one by one. The environment stands for all other clients: at any moment it may write any of
//! the keys, or show one a newer token. Replies are lost, and an unanswered write may arrive at any later time, even
//! after the update has returned. Each key remembers only its latest operations, and drops them with age.

mod client;
mod describe;
mod properties;
pub(crate) mod scenarios;
mod search;
mod state;
