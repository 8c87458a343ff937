//! The lock in PostgreSQL beside a hand-written lease row, on the same server. Both commit twice per
//! pair and wait for each commit.

use std::time::{Duration, Instant};

use redfence::DistributedLock;
use tokio_postgres::types::Type;
use tokio_postgres::{Client, NoTls, Statement};

use crate::support::{self, PostgresServer};

/// The number of acquire-release pairs per candidate and round.
const PAIRS: usize = 200;

const TABLE: &str =
    "CREATE TABLE lease (name text PRIMARY KEY, owner bigint, token bigint NOT NULL, expires timestamptz)";
const ACQUIRE: &str = "INSERT INTO lease AS l VALUES ($1, $2, 1, clock_timestamp() + interval '10 s')
    ON CONFLICT (name) DO UPDATE SET owner = $2, token = l.token + 1, expires = excluded.expires
    WHERE l.owner IS NULL OR l.expires <= clock_timestamp() RETURNING token";
const RELEASE: &str = "UPDATE lease SET owner = NULL WHERE name = $1 AND owner = $2 RETURNING token";

enum Candidate<'a> {
    /// Unnamed statements, which work through any pooler.
    Unprepared(&'a Client),
    Prepared(&'a Client, [Statement; 2]),
    Lock(DistributedLock),
}

pub(crate) fn report(rounds: usize) {
    if let Err(reason) = support::require_postgres() {
        println!("no table of PostgreSQL: {reason}");
        return;
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(compare("fsync on", PostgresServer::durable(), rounds));
    runtime.block_on(compare("fsync off", PostgresServer::start(), rounds));
}

async fn compare(setting: &str, server: PostgresServer, rounds: usize) {
    let url = PostgresServer::url_at(server.addr(), "postgres");
    let (client, connection) = tokio_postgres::connect(&url, NoTls).await.expect("a connection");
    tokio::spawn(connection);
    client.batch_execute(TABLE).await.expect("a table");
    let prepare = async |text| client.prepare_typed(text, &[Type::TEXT, Type::INT8]).await.expect("valid");
    let locks = DistributedLock::builder().postgres(url).node_timeout(Duration::from_secs(5)).build();
    let candidates = [
        ("lease row", Candidate::Unprepared(&client)),
        (
            "lease row, prepared",
            Candidate::Prepared(&client, [prepare(ACQUIRE).await, prepare(RELEASE).await]),
        ),
        ("redfence", Candidate::Lock(locks.expect("a lock"))),
    ];
    let mut times = candidates.each_ref().map(|_| Vec::new());
    for round in 0..=rounds {
        for _ in 0..PAIRS {
            for ((_, candidate), all) in candidates.iter().zip(&mut times) {
                let time = candidate.timed_pair().await;
                // The first round connects and creates the schema.
                if round > 0 {
                    all.push(time);
                }
            }
        }
    }
    let version = server.sql("SHOW server_version");
    println!("\nAcquire and release in PostgreSQL {version}, {setting}, {} pairs each:\n", rounds * PAIRS);
    println!("| | median | ratio | ratio to prepared | 99 % within |\n|---|---|---|---|---|");
    let figures = times.map(|mut all| {
        all.sort_unstable();
        (all[all.len() / 2], all[all.len() * 99 / 100])
    });
    for ((name, _), (median, p99)) in candidates.iter().zip(figures) {
        let [plain, prepared] = [0, 1].map(|base| median.div_duration_f64(figures[base].0));
        println!(
            "| {name} | {} us | {plain:.2} | {prepared:.2} | {} us |",
            median.as_micros(),
            p99.as_micros()
        );
    }
}

impl Candidate<'_> {
    #[expect(clippy::disallowed_methods, reason = "a benchmark measures real time")]
    async fn timed_pair(&self) -> Duration {
        let (name, owner, start) = ("bench", fastrand::i64(..), Instant::now());
        match self {
            Self::Unprepared(client) => {
                for text in [ACQUIRE, RELEASE] {
                    let done =
                        client.query_typed_one(text, &[(&name, Type::TEXT), (&owner, Type::INT8)]).await;
                    done.expect("nobody else is here");
                }
            }
            Self::Prepared(client, statements) => {
                for statement in statements {
                    client.query_one(statement, &[&name, &owner]).await.expect("nobody else is here");
                }
            }
            Self::Lock(locks) => {
                let _ = locks.try_acquire(name).await.expect("nobody else is here").release().await;
            }
        }
        start.elapsed()
    }
}
