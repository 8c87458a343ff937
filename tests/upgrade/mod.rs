//! Data and programs from earlier releases keep working. `fixtures/README.md` describes the data.

mod aliases;
mod fixture;
mod nodes;
mod stores;

use redfence_testing::{Live, require_postgres};

use fixture::Fixture;

type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error>>;

pub(crate) fn tests() -> Vec<Live> {
    let no_server = || Ok(());
    let mut tests = vec![
        Live::current_thread("aliases::locks", aliases::locks).needing(no_server),
        Live::current_thread("aliases::readmit", aliases::readmit).needing(no_server),
        Live::current_thread("aliases::memory", aliases::memory).needing(no_server),
    ];
    for release in ["3f761c1", "efecec4"] {
        let fixture = Fixture { release };
        let name = |test: &str| format!("{release}::{test}");
        tests.extend([
            Live::current_thread(&name("sqlite"), move || stores::sqlite(fixture)).needing(no_server),
            Live::current_thread(&name("postgres"), move || stores::postgres(fixture))
                .needing(require_postgres),
            Live::current_thread(&name("redis"), move || stores::redis(fixture)),
            Live::current_thread(&name("running_nodes"), move || nodes::running(fixture)),
            Live::current_thread(&name("restarted_nodes"), move || nodes::restarted(fixture)),
        ]);
    }
    tests
}
