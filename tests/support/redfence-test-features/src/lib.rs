//! This crate has no code. Cargo takes features from the dependencies of all default members, but from their
//! dev-dependencies only in a test build. Without this member, `cargo run --bin explore` would compile much of
//! what `cargo test` has compiled again, with fewer features. `tests/repository/builds.rs` checks that.

use {redfence as _, redfence_testing as _, turmoil as _};
