//! The count to 3000 on real Redis servers. Unlike the other suites that need servers, it runs in `cargo test`.

// The test servers need Unix.
#[cfg(unix)]
mod three_thousand_needs_fencing;
#[cfg(unix)]
mod worker;

fn main() {
    redfence_testing::run_live();
}
