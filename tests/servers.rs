//! The suites of the lock on real servers. They share one program, so that the library's generic and
//! asynchronous code is compiled once for all of them. A test's name starts with its suite, as in `live::`.

#[cfg(all(feature = "etcd", feature = "zookeeper"))]
mod backends;
mod compose;
#[cfg(all(feature = "etcd", feature = "zookeeper", target_os = "linux"))]
mod connections;
mod deployments;
mod interop;
mod live;
mod postgres;
mod replay;
mod upgrade;

fn main() {
    live::run_if_child();
    #[cfg(all(feature = "etcd", feature = "zookeeper"))]
    backends::run_if_child();

    let suites = [
        #[cfg(all(feature = "etcd", feature = "zookeeper"))]
        ("backends", backends::tests()),
        ("compose", compose::tests()),
        #[cfg(all(feature = "etcd", feature = "zookeeper", target_os = "linux"))]
        ("connections", connections::tests()),
        ("deployments", deployments::tests()),
        ("interop", interop::tests()),
        ("live", live::tests()),
        ("postgres", postgres::tests()),
    ];
    let tests =
        suites.into_iter().flat_map(|(suite, tests)| tests.into_iter().map(|test| test.in_suite(suite)));
    redfence_testing::run_live_at_once(tests.collect(), 4);
}
