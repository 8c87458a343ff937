//! Data and programs from earlier releases keep working. `fixtures/README.md` describes the data.

mod aliases;
mod conversion;
mod fixture;
mod nodes;
mod old_client;
mod schema_2;
mod stores;

use redfence_testing::{Live, require_own_clock, require_pgvector, require_postgres};

use fixture::Fixture;

type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error>>;

pub(crate) fn tests() -> Vec<Live> {
    let no_server = || Ok(());
    let mut tests = vec![
        Live::current_thread("aliases::locks", aliases::locks).needing(no_server),
        Live::current_thread("aliases::readmit", aliases::readmit).needing(no_server),
        Live::current_thread("aliases::memory", aliases::memory).needing(no_server),
    ];
    tests.extend(conversion::tests());
    for fixture in Fixture::all() {
        let name = |test: &str| format!("{}::{test}", fixture.release);
        tests.extend([
            Live::current_thread(&name("running_nodes"), move || nodes::running(fixture)),
            Live::current_thread(&name("restarted_nodes"), move || nodes::restarted(fixture)),
        ]);
        if fixture.has_schema_1() {
            tests.extend([
                Live::current_thread(&name("sqlite"), move || stores::sqlite(fixture)).needing(no_server),
                Live::current_thread(&name("postgres"), move || stores::postgres(fixture))
                    .needing(require_postgres),
                Live::current_thread(&name("redis"), move || stores::redis(fixture)),
            ]);
        } else {
            tests.extend([
                Live::current_thread(&name("sqlite"), move || schema_2::sqlite(fixture)).needing(no_server),
                Live::current_thread(&name("postgres"), move || schema_2::postgres(fixture))
                    .needing(require_postgres),
                Live::current_thread(&name("pgvector"), move || schema_2::pgvector(fixture))
                    .needing(require_pgvector),
                Live::current_thread(&name("redis"), move || schema_2::redis(fixture))
                    .needing(require_own_clock),
                Live::current_thread(&name("export"), move || schema_2::export(fixture)).needing(no_server),
            ]);
        }
    }
    tests
}
