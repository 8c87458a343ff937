//! Benchmarks that compare redfence with minimal baselines and other lock libraries.
//!
//! `cargo run --release -p redfence-bench` prints all tables, or those named as arguments.
//! `docs/reference/performance.md` records most of them. Every table starts its own `redis-server` processes. The
//! candidates of a table run alternately, so that a disturbance affects all of them, and a figure is the
//! median of several rounds. Compare only the ratios within one run. Nothing is asserted.

mod candidates;
mod cost;
mod delay_line;
mod tables;

use std::path::PathBuf;

use clap::{Parser, ValueEnum};
use redfence_testing as support;
use tables::used_store::Call;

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
    /// For `updates`, `recipes` and `aging`: the stores to measure.
    #[arg(long, value_delimiter = ',', default_value = "sqlite,redis,postgres")]
    stores: Vec<tables::recipes::StoreKind>,
    /// For `recipes`: the number of other keys, and of completed tasks.
    #[arg(long, default_value_t = 200_000)]
    keys: usize,
    /// For `aging`: the larger number of orders. It is compared with a tenth of it.
    #[arg(long, default_value_t = 30_000)]
    orders: usize,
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
    /// Increments of one key in a Redis store, on loopback and with 1 ms added; and in each store after 100,000 writes.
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
    /// Claims and listings in a large store, many callers of one budget, and tasks after 100,000 writes.
    Recipes,
    /// Locks, updates and tasks after one and ten times the history.
    Aging,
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
    let is_selected = |table| args.tables.is_empty() || args.tables.contains(&table);
    if is_selected(Table::Pairs) {
        tables::pairs::report(
            args.rounds,
            args.only.as_deref(),
            args.tasks.and_then(|tasks| tasks.parse().ok()),
        );
    }
    if is_selected(Table::Rounds) {
        tables::rounds::report();
    }
    if is_selected(Table::Counter) {
        tables::counter::report(args.rounds);
    }
    if is_selected(Table::Updates) {
        tables::updates::report(args.rounds);
        tables::used_store::report(Call::Update, args.rounds, &args.stores);
    }
    if is_selected(Table::Waiters) {
        tables::waiters::report(args.rounds);
    }
    if is_selected(Table::Latency) {
        tables::latency::report(args.rounds);
    }
    if is_selected(Table::Releases) {
        tables::releases::report(args.rounds);
    }
    if is_selected(Table::Instructions) {
        tables::instructions::report();
    }
    let mut series = Vec::new();
    if is_selected(Table::Held) {
        series.push(tables::held::report());
    }
    if is_selected(Table::Growth) {
        series.extend(tables::growth::report(args.rounds));
    }
    if let Some(file) = args.plot {
        tables::plot::write(&file, &series).expect("a picture");
        println!("\n{} shows what grows", file.display());
    }
    if is_selected(Table::Disk) {
        tables::disk::report(args.rounds);
    }
    if is_selected(Table::Recipes) {
        tables::recipes::report(args.rounds, &args.stores, args.keys);
        tables::used_store::report(Call::Task, args.rounds, &args.stores);
    }
    if is_selected(Table::Aging) {
        tables::aging::report(args.rounds, &args.stores, args.orders);
    }
    if is_selected(Table::Search) {
        if !args.approximate_only {
            tables::search::report(args.rounds, args.items);
        }
        tables::approximate::report(args.rounds, args.items);
    }
    if is_selected(Table::Peers) {
        tables::peers::report(args.rounds);
    }
    if is_selected(Table::Postgres) {
        tables::postgres::report(args.rounds);
    }
    #[cfg(feature = "services")]
    if is_selected(Table::Backends) {
        tables::backends::report(args.rounds);
    }
}
