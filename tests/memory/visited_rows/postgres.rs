//! Counts rows in the plans that PostgreSQL's `auto_explain` logs, also for the statements within functions.

use std::sync::Arc;

use redfence::memory::PostgresStore;
use serde_json::Value;

use super::{ROWS, Run, Workload, assert_at_most};
use crate::fixture::{STORE_TIMEOUT, StoreKind};
use crate::support::{DEADLINE, PostgresServer, live, wait_until};

const SETTINGS: &str = "ALTER DATABASE postgres SET session_preload_libraries = auto_explain;
    ALTER DATABASE postgres SET auto_explain.log_nested_statements = on;
    ALTER DATABASE postgres SET auto_explain.log_analyze = on;
    ALTER DATABASE postgres SET auto_explain.log_timing = off;
    ALTER DATABASE postgres SET auto_explain.log_format = json";

#[live(multi_thread, on = StoreKind::POSTGRES)]
async fn no_statement_visits_the_rows_of_earlier_calls(_: StoreKind) {
    let server = PostgresServer::start();
    server.sql(SETTINGS);
    configure(&server, "autovacuum", "off");
    let url = PostgresServer::url_at(server.addr(), "postgres");
    let store = PostgresStore::open_within(&url, STORE_TIMEOUT).await.expect("the store opens");
    let workload = Workload::on(Arc::new(store));
    workload.populate().await;
    configure(&server, "auto_explain.log_min_duration", "0");
    // The first case also has the plans that its connection has cached while the tables were small.
    let cases = [
        ("no-statistics", "SELECT"),
        ("analyzed", "ANALYZE"),
        ("expired", "UPDATE redfence_operation SET recorded = now() - interval '1 day'"),
    ];
    for (case, preparation) in cases {
        server.sql(preparation);
        let logged = server.read_log().len();
        workload.run(case).await;
        let runs = Vec::from_iter(server.read_log()[logged..].split(" plan:\n").skip(1).map(parse));
        assert_at_most(ROWS as u64 / 4, &runs, case);
    }
}

/// Changes a setting for the open connections too.
fn configure(server: &PostgresServer, name: &str, value: &str) {
    server.sql(&format!("ALTER SYSTEM SET {name} = {value}"));
    server.sql("SELECT pg_reload_conf()");
    wait_until(DEADLINE, || server.sql(&format!("SHOW {name}")) == value);
}

fn parse(log: &str) -> Run {
    let mut documents = serde_json::Deserializer::from_str(log).into_iter::<Value>();
    let explained = documents.next().expect("a plan").expect("JSON");
    Run { statement: format!("{explained:#}"), visited: scanned_rows(&explained["Plan"]) as u64 }
}

/// The rows that a node and its children have read from tables, whether or not they met the conditions.
fn scanned_rows(node: &Value) -> f64 {
    let children: f64 = node["Plans"].as_array().into_iter().flatten().map(scanned_rows).sum();
    if node["Relation Name"].is_null() {
        return children;
    }
    let number = |name| node[name].as_f64().unwrap_or(0.0);
    let per_loop =
        number("Actual Rows") + number("Rows Removed by Filter") + number("Rows Removed by Index Recheck");
    children + per_loop * number("Actual Loops")
}
