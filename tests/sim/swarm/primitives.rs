//! Readers, writers and holders of several locks under the sweep's faults and breaks (`R23`, `R24`).

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::{OptionFuture, join_all, join3};
use redfence::lock::clock::Clock;
use redfence::{AcquireError, DistributedLock, Lease};
use redfence_proto::Owner;
use redfence_proto::operation::{Ending, Operation};
use redfence_proto::rwlock::{MAX_READERS, reader_name};

use super::draw::{Drawn, Holding, Strategy};
use super::faults::Trouble;
use super::{SETTLE, WAIT};
use crate::judge::{self, history::histories};
use crate::timeline::MUTUAL_EXCLUSION;
use crate::world::call::Call;
use crate::world::log::{Entry, What};
use crate::world::worker::{Job, Worker};
use crate::world::{Host, World};

/// The faults that evict a key choose this one.
const NAME: &str = "counter-0";

/// Acquisitions that each worker must complete after the faults have ended.
const AFTERWARDS: usize = 2;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Kind {
    Read,
    Write,
    Downgraded,
    Several,
}

/// What a caller was given, and at which true time.
struct Grant {
    host: Host,
    kind: Kind,
    owners: Vec<Owner>,
    at: u64,
}

#[derive(Default)]
struct Shared {
    grants: Vec<Grant>,
    is_healed: bool,
    is_over: bool,
}

struct Task<'a> {
    worker: &'a Worker,
    drawn: &'a Drawn,
    shared: &'a Mutex<Shared>,
    /// The control: readers take a slot without passing the gate.
    skips_gate: bool,
}

/// Above 3 s, a writer waits with a shorter TTL, and raises it when it is admitted.
fn writer_ttl(drawn: &Drawn) -> Duration {
    let ttl = drawn.shape.lock.ttl;
    if ttl >= Duration::from_secs(1) { Duration::from_millis(3_500) } else { ttl }
}

impl Task<'_> {
    async fn work(&self, mut dice: fastrand::Rng) {
        while !self.shared.lock().expect("no panic").is_over {
            if let Err(error) = self.once(&self.worker.locks, &mut dice).await {
                self.worker.log.note(self.worker.host, format!("not acquired: {error}"));
            }
            self.worker.clock.sleep(self.drawn.shape.lock.ttl.mul_f64(dice.f64())).await;
        }
    }

    /// Breaks the gate or a slot again and again, until the faults end.
    async fn break_locks(&self, mut dice: fastrand::Rng) {
        let (locks, ttl) = (&self.worker.locks, self.drawn.shape.lock.ttl);
        while !self.shared.lock().expect("no panic").is_healed {
            let name = if dice.bool() { NAME.to_owned() } else { reader_name(NAME, dice.u32(..MAX_READERS)) };
            locks.admin().break_lock(&name, "simulated").await.expect("a valid name");
            self.worker.clock.sleep(ttl.mul_f64(dice.f64())).await;
        }
    }

    async fn once(&self, locks: &DistributedLock, dice: &mut fastrand::Rng) -> Result<(), AcquireError> {
        let extends = self.drawn.holding == Holding::ExtendedAlone;
        let wait = if dice.u8(..8) == 0 { Duration::ZERO } else { WAIT };
        match dice.u8(..5) {
            0 | 1 if self.skips_gate => {
                let guard = locks.lock(&reader_name(NAME, 0)).timeout(wait).acquire().await?;
                self.hold(Kind::Read, &[guard.lease().clone()], dice).await;
            }
            choice @ (0 | 1) => {
                let read = async |mut dice| {
                    let guard = locks.read(NAME).timeout(wait).auto_extend(extends).await?;
                    self.hold(Kind::Read, &[guard.lease().clone()], &mut dice).await;
                    Ok(())
                };
                // One reader, or three that share the gate.
                return join_all((0..=2 * choice).map(|_| read(dice.fork()))).await.into_iter().collect();
            }
            2 => {
                let guard =
                    locks.write(NAME).ttl(writer_ttl(self.drawn)).timeout(wait).auto_extend(extends).await?;
                self.hold(Kind::Write, &[guard.lease().clone()], dice).await;
                if dice.bool() {
                    let guard = guard.downgrade().await?;
                    self.hold(Kind::Downgraded, &[guard.lease().clone()], dice).await;
                }
            }
            _ => {
                let names = [(); 3].map(|()| format!("account-{}", dice.u8(..3)));
                let guard = locks.lock_all(names).timeout(wait).auto_extend(extends).await?;
                self.hold(Kind::Several, guard.leases(), dice).await;
                guard.release().await;
            }
        }
        Ok(())
    }

    async fn hold(&self, kind: Kind, leases: &[Lease], dice: &mut fastrand::Rng) {
        let Worker { host, log, clock, .. } = self.worker;
        let grant =
            Grant { host: *host, kind, owners: leases.iter().map(Lease::owner).collect(), at: log.now() };
        self.shared.lock().expect("no panic").grants.push(grant);
        clock.sleep(self.drawn.thinking.mul_f64(dice.f64())).await;
        clock.switch.pass().await;
    }
}

/// Returns the kind of each grant, and what was wrong.
fn run(drawn: &Drawn, skips_gate: bool, breaks: bool) -> (Vec<Kind>, Vec<String>) {
    let shared = Arc::new(Mutex::new(Shared::default()));
    let inputs = (drawn.clone(), Arc::clone(&shared));
    let job: Job = Arc::new(move |mut worker| {
        let (drawn, shared) = inputs.clone();
        Box::pin(async move {
            let dice = (worker.dice.fork(), worker.dice.fork(), worker.dice.fork());
            let task = Task { worker: &worker, drawn: &drawn, shared: &shared, skips_gate };
            let breaking = OptionFuture::from(breaks.then(|| task.break_locks(dice.2)));
            join3(task.work(dice.0), task.work(dice.1), breaking).await;
            // The host stays up for its releases.
            std::future::pending().await
        })
    });
    let mut world = World::new(drawn.shape, &job);
    let mut trouble = Trouble::new(drawn, &world);
    world.run_until(drawn.trouble, |world| {
        trouble.tick(world);
        false
    });
    trouble.heal(&mut world);
    shared.lock().expect("no panic").is_healed = true;
    let before = shared.lock().expect("no panic").grants.len();
    let mut wrong = Vec::new();
    let all_served = |world: &mut World| {
        let grants = &shared.lock().expect("no panic").grants[before..];
        world.workers().all(|host| grants.iter().filter(|grant| grant.host == host).count() >= AFTERWARDS)
    };
    if !world.run_until(SETTLE + drawn.longest * 8, all_served) {
        wrong.push("no progress after the faults".to_owned());
    }
    shared.lock().expect("no panic").is_over = true;
    world.run_until(WAIT + writer_ttl(drawn) * 2, |_| false);

    let (entries, excuses) = (world.log.take(), drawn.excuses());
    let findings = judge::judge(&entries, &world);
    let violations = findings.violations.iter().filter(|found| !excuses.contains_key(found.property()));
    wrong.extend(violations.map(ToString::to_string).chain(findings.problems));
    let grants = &shared.lock().expect("no panic").grants;
    if !excuses.contains_key(MUTUAL_EXCLUSION) {
        let acquisitions = histories(&entries, &world).into_values().flat_map(|history| history.acquisitions);
        let mut until: BTreeMap<_, _> = acquisitions.map(|won| (won.owner, won.until.as_micros())).collect();
        for (owner, at) in entries.iter().filter_map(broken) {
            until.entry(owner).and_modify(|end| *end = at.min(*end));
        }
        wrong.extend(overlaps(grants, &until));
    }
    (grants.iter().map(|grant| grant.kind).collect(), wrong)
}

/// The owner and the time, if a node has served a break.
fn broken(entry: &Entry) -> Option<(Owner, u64)> {
    let What::Served(served) = &entry.what else { return None };
    let Call::Operation(Operation::End { owner, tombstone }) = served.call else { return None };
    (tombstone.ending == Ending::Broken).then_some((owner, entry.at))
}

/// Writers that were valid beside another reader or writer. `until` is the true end of each lease, or its
/// first break.
fn overlaps(grants: &[Grant], until: &BTreeMap<Owner, u64>) -> Vec<String> {
    let grants: Vec<_> = grants.iter().filter(|grant| grant.kind != Kind::Several).collect();
    let mut found = Vec::new();
    for (index, one) in grants.iter().enumerate() {
        for later in &grants[index + 1..] {
            let end = until[&one.owners[0]].min(until[&later.owners[0]]);
            if later.at < end && [one.kind, later.kind].contains(&Kind::Write) {
                let (kind, host, at) = (later.kind, later.host, later.at);
                found.push(format!("{kind:?} of {host} at {at}us is beside {:?} of {}", one.kind, one.host));
            }
        }
    }
    found
}

/// It runs one seed for every 50 of the main sweep, and the odd ones have breaks.
/// `REDFENCE_SIM_FROM=N REDFENCE_SIM_SEEDS=1` replays one.
#[test]
fn a_sweep_finds_nothing_wrong_with_readers_writers_and_several_locks() {
    let from = crate::number("REDFENCE_SIM_FROM").unwrap_or(0);
    let seeds = crate::number("REDFENCE_SIM_SEEDS").unwrap_or(crate::QUICK).div_ceil(50);
    let mut granted = BTreeMap::new();
    for seed in from..from + seeds {
        let drawn = Drawn::new(seed, Strategy::Fenced);
        let (kinds, wrong) = run(&drawn, false, seed % 2 == 1);
        assert!(wrong.is_empty(), "seed {seed}\n{drawn}\n{wrong:#?}");
        kinds.into_iter().for_each(|kind| *granted.entry(kind).or_insert(0) += 1);
    }
    eprintln!("{seeds} seeds: {granted:?}");
    assert!(seeds < 3 || granted.len() == 4, "{granted:?}");
}

#[test]
fn readers_that_skip_the_gate_are_found_beside_a_writer() {
    let is_found = |seed| {
        run(&Drawn::new(seed, Strategy::Fenced), true, false).1.iter().any(|text| text.contains("beside"))
    };
    assert!((0..10).any(is_found));
}
