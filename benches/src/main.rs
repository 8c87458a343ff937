//! What a lock costs, beside minimal loops and other locks.
//!
//! `cargo run --release -p redfence-bench` makes all tables of `docs/performance.md`; with names it
//! makes those tables only. Every table starts its own `redis-server` processes. The candidates of a
//! table take turns, so that a disturbance affects all of them, and a figure is the median of several
//! rounds. Compare ratios of one run only: nothing is asserted.

mod candidates;
mod cost;
mod delay_line;
mod tables;

use std::path::PathBuf;

use clap::{Parser, ValueEnum};
use redfence_testing as support;

/// Counts what is allocated: unlike times, that does not depend on the machine.
#[global_allocator]
static ALLOCATOR: &stats_alloc::StatsAlloc<std::alloc::System> = &stats_alloc::INSTRUMENTED_SYSTEM;

#[derive(Parser)]
#[command(about = "What a lock costs, beside minimal loops and other locks")]
struct Args {
    /// The tables to make; all of them without a name.
    tables: Vec<Table>,
    /// How often each candidate has its turn.
    #[arg(long, default_value_t = 9)]
    rounds: usize,
    /// Only pairs of the candidate with this name: for a profiler.
    #[arg(long, value_name = "NAME")]
    only: Option<String>,
    /// Only pairs with this many tasks, 1 or 64: for a profiler.
    #[arg(long, value_parser = ["1", "64"])]
    tasks: Option<String>,
    /// Draws what grows, as SVG.
    #[arg(long, value_name = "FILE")]
    plot: Option<PathBuf>,
    /// For `recipes`: the stores to measure.
    #[arg(long, value_delimiter = ',', default_value = "sqlite,redis,postgres")]
    stores: Vec<tables::recipes::Kind>,
    /// For `recipes`: the number of other keys, and of completed tasks.
    #[arg(long, default_value_t = 200_000)]
    keys: usize,
    /// For `search`: the larger number of items. A tenth of it is measured first.
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(100..))]
    items: u64,
    /// For `search`: only the searches on an HNSW index.
    #[arg(long)]
    approximate_only: bool,
    /// Makes this process one of the waiters of `waiters`, on these nodes.
    #[arg(long, hide = true, value_delimiter = ',')]
    waiter: Vec<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Table {
    /// Acquire and release: time, processor time of both sides, allocations.
    Pairs,
    /// How many acquisitions one round trip decides.
    Rounds,
    /// Clients that count together: time, waits, changes of owner.
    Counter,
    /// Increments of one key in a Redis store, on loopback and with 1 ms added.
    Updates,
    /// Processes that wait for one lock: order, shares, scripts per turn.
    Waiters,
    /// Hand-overs, timeouts and extensions on each back end, beside timers and undisturbed calls.
    Latency,
    /// The release script beside native commands. REDFENCE_REDIS_SERVER chooses the server.
    Releases,
    /// A Redis server's instructions per update, and per acquire and release. Needs Valgrind.
    Instructions,
    /// Up to 10 000 locks that are held and extended by themselves: memory, processor time.
    Held,
    /// More nodes, more waiters, longer links.
    Growth,
    /// Nodes that write to disk before they answer.
    Disk,
    /// Locks of other languages.
    Peers,
    /// Searches through a store, beside direct queries.
    Search,
    /// Claims and listings in a large store, and many callers of one budget.
    Recipes,
    /// Acquire and release in PostgreSQL, beside a hand-written lease row.
    Postgres,
    /// The same on etcd and ZooKeeper. Needs `--features services`.
    #[cfg(feature = "services")]
    Backends,
}

fn main() {
    let args = Args::parse();
    if !args.waiter.is_empty() {
        return tables::waiters::wait_in_this_process(&args.waiter);
    }
    if let Err(reason) = support::require_redis() {
        println!("no benchmark: {reason}");
        return;
    }
    let wanted = |table| args.tables.is_empty() || args.tables.contains(&table);
    if wanted(Table::Pairs) {
        tables::pairs::make(
            args.rounds,
            args.only.as_deref(),
            args.tasks.and_then(|tasks| tasks.parse().ok()),
        );
    }
    if wanted(Table::Rounds) {
        tables::rounds::make();
    }
    if wanted(Table::Counter) {
        tables::counter::make(args.rounds);
    }
    if wanted(Table::Updates) {
        tables::updates::make(args.rounds);
    }
    if wanted(Table::Waiters) {
        tables::waiters::make(args.rounds);
    }
    if wanted(Table::Latency) {
        tables::latency::make(args.rounds);
    }
    if wanted(Table::Releases) {
        tables::releases::make(args.rounds);
    }
    if wanted(Table::Instructions) {
        tables::instructions::make();
    }
    let mut growing = Vec::new();
    if wanted(Table::Held) {
        growing.push(tables::held::make());
    }
    if wanted(Table::Growth) {
        growing.extend(tables::growth::make(args.rounds));
    }
    if let Some(file) = args.plot {
        tables::plot::write(&file, &growing).expect("a picture");
        println!("\n{} shows what grows", file.display());
    }
    if wanted(Table::Disk) {
        tables::disk::make(args.rounds);
    }
    if wanted(Table::Recipes) {
        tables::recipes::make(args.rounds, &args.stores, args.keys);
    }
    if wanted(Table::Search) {
        if !args.approximate_only {
            tables::search::make(args.rounds, args.items);
        }
        tables::approximate::make(args.rounds, args.items);
    }
    if wanted(Table::Peers) {
        tables::peers::make(args.rounds);
    }
    if wanted(Table::Postgres) {
        tables::postgres::make(args.rounds);
    }
    #[cfg(feature = "services")]
    if wanted(Table::Backends) {
        tables::backends::make(args.rounds);
    }
}
