//! One seed, one run: workers that add to counters while faults come and go; then everything is
//! healed, and all must finish.

pub(crate) mod draw;
mod election;
mod faults;
mod keepers;
mod others;
mod primitives;
mod updates;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use redfence_testing::marks::Mark;

use crate::judge::{self, Findings};
use crate::world::log::Entry;
use crate::world::stateless::Caller;
use crate::world::worker::{Job, Worker};
use crate::world::{Host, Lists, World};
use draw::{Drawn, Holding, Strategy};
use faults::Trouble;
use keepers::Board;
use others::{Lent, Others};

/// How long one call waits for the lock before the worker looks around.
const WAIT: Duration = Duration::from_secs(2);

/// After the heal: this long for anything that was on its way, and for each update that is left.
/// Clocks that were set back keep keys alive, so a multiple of the longest fault comes on top.
const SETTLE: Duration = Duration::from_secs(30);

/// A run that is over.
pub(crate) struct Run {
    pub(crate) drawn: Drawn,
    pub(crate) findings: Findings,
    /// Faults that were made, by kind.
    pub(crate) made: BTreeMap<Mark, u64>,
    /// One number for everything that happened.
    pub(crate) hash: u64,
    pub(crate) simulated: Duration,
    /// From the heal to the end of the last update.
    pub(crate) recovery: Duration,
    pub(crate) total: u64,
    pub(crate) entries: Vec<Entry>,
}

impl Run {
    pub(crate) fn lost(&self) -> i64 {
        self.drawn.expected().cast_signed() - self.total.cast_signed()
    }
}

/// Updates that each worker knows to be done: kept by the worker across crashes.
type Progress = Arc<Mutex<BTreeMap<Host, u64>>>;

fn counting(drawn: &Drawn, progress: &Progress, others: &Others, board: &Board) -> Job {
    let board = board.clone();
    let (drawn, progress, others) = (Arc::new(drawn.clone()), Arc::clone(progress), others.clone());
    Arc::new(move |mut worker| {
        let keeper = drawn.keeping.map(|keeping| {
            let caller = Caller::new(&worker, worker.locks.clone());
            board.clone().keep(caller, keeping, drawn.shape.lock.ttl, worker.dice.fork())
        });
        let (drawn, progress, others) = (Arc::clone(&drawn), Arc::clone(&progress), others.clone());
        let board = board.clone();
        Box::pin(async move {
            let keeping = async {
                if let Some(keeper) = keeper {
                    keeper.await
                }
            };
            futures_util::future::join(count(worker, &drawn, &progress, &others, &board), keeping).await;
        })
    })
}

async fn count(mut worker: Worker, drawn: &Drawn, progress: &Progress, others: &Others, board: &Board) {
    if let Some(locks) = worker.outdated.take() {
        tokio::spawn(others.clone().outdated(Lent::new(&worker, locks)));
    }
    let crowd = (drawn.crowd > 0 && drawn.strategy != Strategy::None).then(|| {
        let lent = Lent::new(&worker, worker.locks.clone());
        tokio::spawn(others.clone().crowd(lent, drawn.crowd))
    });
    let bulk = (drawn.bulk > 0).then(|| {
        let (lent, board) = (Lent::new(&worker, worker.locks.clone()), board.clone());
        tokio::task::spawn_local(others::bulk(lent, drawn.bulk, drawn.shape.lock.ttl, move || {
            board.is_closed()
        }))
    });
    let done = || progress.lock().unwrap_or_else(PoisonError::into_inner);
    let begun = done().get(&worker.host).copied().unwrap_or_default();
    for number in begun..drawn.ops {
        while !update(&mut worker, drawn, number).await {
            worker.think(Duration::from_millis(20)).await;
        }
        worker.done(number);
        done().insert(worker.host, number + 1);
    }
    // Nodes join when somebody asks them, and one may lose its vote as late as the heal.
    while drawn.strategy == Strategy::Fenced && !(board.is_closed() && worker.votes.are_united()) {
        if !worker.votes.are_united()
            && let Ok(guard) = worker.locks.acquire_timeout("counter-0", WAIT).await
        {
            guard.release().await;
        }
        worker.think(Duration::from_millis(200)).await;
    }
    // The host stops when this function returns, and its other tasks would stop with it.
    for task in crowd.into_iter().chain(bulk) {
        task.await.expect("no task panics");
    }
    worker.locks.drain(Duration::from_secs(30)).await;
}

/// One try of one update: the same operation at every try.
async fn update(worker: &mut Worker, drawn: &Drawn, number: u64) -> bool {
    let Host::Worker(index) = worker.host else { return true };
    let operation = u128::from(index) << 64 | u128::from(number);
    let resource = format!("counter-{}", (number + u64::from(index)) % u64::from(drawn.resources));
    if drawn.strategy == Strategy::None {
        return worker.add_one(&resource, None, drawn.thinking, operation).await;
    }
    let alone = drawn.holding == Holding::ExtendedAlone;
    let request = worker.locks.lock(&resource).ttl(drawn.ttl(index)).timeout(WAIT);
    let guard = match request.auto_extend(alone).max_hold(drawn.max_hold).acquire().await {
        Ok(guard) => guard,
        Err(error) => {
            worker.log.note(worker.host, format!("not acquired: {error}"));
            return false;
        }
    };
    worker.clock.switch.pass().await;
    if drawn.holding == Holding::ExtendedByHand {
        let _ = guard.extend(drawn.extension).await;
        worker.clock.switch.pass().await;
    }
    let done = worker.add_one(&resource, Some(&guard), drawn.thinking, operation).await;
    guard.release().await;
    worker.clock.switch.pass().await;
    done
}

/// Does one run.
pub(crate) fn run(drawn: &Drawn) -> Run {
    run_with_world(drawn).0
}

/// Does one run, and leaves the world as it is at its end.
pub(crate) fn run_with_world(drawn: &Drawn) -> (Run, World) {
    let progress = Progress::default();
    let (others, board) = (Others::default(), Board::default());
    let mut world = World::new(drawn.shape, &counting(drawn, &progress, &others, &board));
    let mut trouble = Trouble::new(drawn, &world);
    let crowd = if drawn.strategy == Strategy::None { 0 } else { drawn.crowd * drawn.shape.workers as u32 };
    let all_done = |progress: &Progress| {
        let done = progress.lock().unwrap_or_else(PoisonError::into_inner);
        done.values().sum::<u64>() == drawn.expected() && others.served() >= crowd
    };
    world.run_until(drawn.trouble, |world| {
        trouble.tick(world);
        all_done(&progress)
    });
    trouble.heal(&mut world);
    board.close();
    let healed = world.time.now();
    let mut problems = Vec::new();
    let limit = SETTLE
        + drawn.longest * 8
        + drawn.ttl(1) * 4 * drawn.expected() as u32
        + drawn.shape.latency * 10 * crowd;
    if !world.run_until(limit, |_| all_done(&progress)) {
        let done = progress.lock().unwrap_or_else(PoisonError::into_inner);
        let served = others.served();
        problems.push(format!(
            "no progress: {limit:?} after the heal these updates are done: {done:?}, and {served} of {crowd} waiters"
        ));
    }
    let recovery = Duration::from_micros(world.time.now() - healed);
    if drawn.strategy == Strategy::Fenced && !world.run_until(limit, |world| world.is_united()) {
        problems.push(format!("{limit:?} after the last update not all nodes vote in one epoch"));
    }
    // What is left at the nodes ends now.
    world.run_until(drawn.ttl(1) + Duration::from_millis(50), |_| false);
    let (total, hash) = (world.store.total(), world.log.hash());
    if total != drawn.expected() && drawn.strategy == Strategy::Fenced {
        problems.push(format!("the counters show {total}, not {}", drawn.expected()));
    }
    let entries = world.log.take();
    let mut findings = judge::judge(&entries, &world);
    problems.extend(world.log.restless().map(|host| format!("{host} does not come to rest")));
    let (marks, more) = others.report();
    findings.problems.extend(problems.into_iter().chain(more));
    findings.marks.extend(trouble.made.keys().copied().chain(marks));
    if drawn.shape.lists != Lists::Same {
        findings.marks.insert(Mark::ListsTurned);
    }
    let simulated = Duration::from_micros(world.time.now());
    let run =
        Run { drawn: drawn.clone(), findings, made: trouble.made, hash, simulated, recovery, total, entries };
    (run, world)
}
