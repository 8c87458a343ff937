use std::io::ErrorKind;
use std::path::PathBuf;

use crate::node::lock_scripts::store::LockStore;
use crate::node::{EmbeddedNode, NodeOptions};
use crate::proto::node::Store;
use crate::proto::node::durability::{PAGE_BYTES, Requester};
use crate::proto::node::keys::{NODE_RECORD, Slot};
use crate::proto::node::lua::TOMBSTONE_PREFIX;
use crate::proto::redlock::{Operation, Reply};
use crate::proto::values::{Ending, HIGH_LEAD, Terms, Tombstone};
use crate::proto::{Owner, Request, Ttl};

const SHORT: u64 = 14_999;
const LONG: u64 = 15_000;

/// A node whose clock stands still, as its server uses it.
struct Rig {
    node: EmbeddedNode,
    path: PathBuf,
    _folder: tempfile::TempDir,
}

fn owner(lock: &str) -> Owner {
    format!("{:032x}", Slot::of(lock).index() + 1).parse().unwrap()
}

fn ttl(millis: u64) -> Ttl {
    Ttl::from_millis(millis).unwrap()
}

fn end(lock: &str, ending: Ending) -> Operation {
    Operation::End { owner: owner(lock), tombstone: Tombstone { ending, ttl: ttl(SHORT), unless: None } }
}

impl Rig {
    fn open(log: &[u8], defers: bool) -> std::io::Result<Self> {
        let folder = tempfile::tempdir()?;
        let path = folder.path().join("log");
        std::fs::write(&path, log)?;
        let node = EmbeddedNode::new(&NodeOptions::new().clock(|| 1_000).aof(&path).defer_syncs(defers))?;
        Ok(Self { node: node.for_server(), path, _folder: folder })
    }

    /// A voter that has synced its first bound.
    fn new(defers: bool) -> Self {
        let mut rig = Self::open(b"", defers).unwrap();
        let terms = Terms { cluster: 1, nodes: 1, longest: 60_000, trusts_restarts: true };
        rig.request("first", |store| store.join(Request::Claim { epoch: 1 }).unwrap());
        rig.request("first", |store| store.join(Request::Admit { epoch: 1, floor: 100, terms }).unwrap());
        assert!(rig.grant("first", SHORT).1);
        rig
    }

    /// Returns the output, and whether it needed a sync.
    fn request<T>(&mut self, lock: &str, run: impl FnOnce(&mut LockStore<'_>) -> T) -> (T, bool) {
        let record = NODE_RECORD.into();
        let slot = Slot::of(lock).to_string();
        let mut state = self.node.state();
        state.keyspace.begin(self.node.now());
        let mut store = LockStore::new(&mut state, lock.as_bytes(), Some(&record), slot.as_bytes()).unwrap();
        let output = run(&mut store);
        self.node.log(&mut state).unwrap();
        let log = self.node.log.as_ref().unwrap();
        let needs_sync = !log.is_synced();
        log.sync().unwrap();
        (output, needs_sync)
    }

    fn syncs(&mut self, lock: &str, operation: Operation) -> bool {
        self.request(lock, |store| store.perform(operation).unwrap()).1
    }

    fn grant(&mut self, lock: &str, millis: u64) -> (u64, bool) {
        let grant = Operation::Acquire { owner: owner(lock), ttl: ttl(millis), hint: 0 };
        match self.request(lock, |store| store.perform(grant).unwrap()) {
            (Reply::Vote(vote), needs_sync) => (vote.counter, needs_sync),
            refused => panic!("{refused:?}"),
        }
    }

    /// Grants and releases a short lease, and returns its token.
    fn cycle(&mut self, lock: &str) -> u64 {
        let (token, _) = self.grant(lock, SHORT);
        self.syncs(lock, Operation::Release { owner: owner(lock) });
        token
    }

    fn counter(&mut self, lock: &str) -> u64 {
        self.request(lock, |store| store.counter()).0
    }

    fn is_locked(&mut self, lock: &str) -> bool {
        self.request(lock, |store| store.is_locked()).0
    }

    fn synced_len(&self) -> usize {
        self.node.log.as_ref().unwrap().synced_len().try_into().unwrap()
    }

    fn bytes(&self) -> Vec<u8> {
        std::fs::read(&self.path).unwrap()
    }
}

#[test]
fn only_short_leases_and_their_releases_need_no_sync() {
    for defers in [true, false] {
        let mut rig = Rig::new(defers);
        assert_eq!(rig.grant("guard", SHORT).1, !defers);
        assert_eq!(rig.syncs("guard", Operation::Release { owner: owner("guard") }), !defers);
        assert_eq!(rig.grant("portable", SHORT).1, !defers);
        assert_eq!(rig.syncs("portable", end("portable", Ending::Released)), !defers);

        assert!(rig.grant("long", LONG).1);
        assert!(rig.syncs("long", end("long", Ending::Released)));
        rig.grant("broken", SHORT);
        assert!(rig.syncs("broken", end("broken", Ending::Broken)));
        rig.grant("extended", 1_000);
        assert!(rig.syncs("extended", Operation::Renew { owner: owner("extended"), ttl: ttl(SHORT) }));
        assert!(rig.syncs("extended", Operation::Release { owner: owner("extended") }));
    }
}

#[test]
fn the_leases_of_other_programs_are_synced() {
    let mut rig = Rig::new(true);
    rig.node.requester = Requester::Other;
    assert!(rig.grant("job", SHORT).1);
    assert!(rig.syncs("job", Operation::Release { owner: owner("job") }));
}

#[tokio::test]
async fn a_grant_that_is_synced_afterwards_has_a_synced_release() {
    let mut rig = Rig::new(true);
    assert!(!rig.grant("job", SHORT).1);
    rig.node.sync_grants().await.unwrap();
    assert_eq!(rig.synced_len(), rig.bytes().len());
    assert!(rig.syncs("job", Operation::Release { owner: owner("job") }));
}

#[test]
fn the_expiry_of_short_leases_and_tombstones_needs_no_sync() {
    let mut rig = Rig::new(true);
    rig.grant("released", SHORT);
    rig.syncs("released", end("released", Ending::Released));
    let before = rig.bytes().len();
    let mut state = rig.node.state();
    state.keyspace.begin(rig.node.now() + 10 * LONG);
    rig.node.log(&mut state).unwrap();
    let sweep = String::from_utf8(rig.bytes().split_off(before)).unwrap();
    assert!(sweep.contains("first") && sweep.contains(TOMBSTONE_PREFIX), "{sweep}");
    assert!(rig.node.log.as_ref().unwrap().is_synced());
}

#[test]
fn a_killed_node_loses_no_lock() {
    let mut rig = Rig::new(true);
    rig.cycle("released");
    rig.grant("held", SHORT);
    for defers in [true, false] {
        let mut next = Rig::open(&rig.bytes(), defers).unwrap();
        assert!(next.is_locked("held"));
        assert!(!next.is_locked("released"));
    }
}

#[test]
fn tokens_continue_after_a_cut_at_any_unsynced_byte() {
    // A node that syncs everything has left a counter in the log.
    let mut earlier = Rig::new(false);
    earlier.cycle("a");
    let mut rig = Rig::open(&earlier.bytes(), true).unwrap();
    rig.cycle("a");
    let last = rig.cycle("a");
    let bytes = rig.bytes();
    assert!(rig.synced_len() < bytes.len());
    for cut in (rig.synced_len()..=bytes.len()).step_by(7) {
        assert!(Rig::open(&bytes[..cut], cut % 2 == 0).unwrap().counter("a") >= last, "cut at {cut}");
    }
}

#[test]
fn tokens_continue_after_a_new_bound_and_a_compaction() {
    let mut rig = Rig::new(true);
    let mut last = 0;
    for _ in 0..HIGH_LEAD + 10 {
        last = rig.cycle("a");
    }
    let bytes = rig.bytes();
    assert!(Rig::open(&bytes[..rig.synced_len()], false).unwrap().counter("a") >= last);

    rig.node.compact(&rig.node.state());
    let compacted = rig.bytes();
    assert!(compacted.len() < bytes.len());
    let last = rig.cycle("a");
    assert!(Rig::open(&compacted, false).unwrap().counter("a") >= last);
}

#[test]
fn a_log_opens_whatever_a_power_cut_leaves_of_its_unsynced_pages() {
    let mut rig = Rig::new(true);
    rig.grant("long", LONG);
    while rig.bytes().len() < 4 * PAGE_BYTES {
        let last = rig.cycle("a");
        let bytes = rig.bytes();
        for page in rig.synced_len() / PAGE_BYTES..bytes.len().div_ceil(PAGE_BYTES) {
            let zeros = rig.synced_len().max(page * PAGE_BYTES)..bytes.len().min((page + 1) * PAGE_BYTES);
            let mut cut = bytes.clone();
            cut[zeros.clone()].fill(0);
            for defers in [true, false] {
                let mut next =
                    Rig::open(&cut, defers).unwrap_or_else(|error| panic!("zeros at {zeros:?}: {error}"));
                assert!(next.is_locked("long"), "zeros at {zeros:?}");
                assert!(next.counter("a") >= last, "zeros at {zeros:?}");
            }
        }
    }
}

#[test]
fn a_zeroed_page_of_synced_records_is_refused() {
    let mut rig = Rig::new(true);
    while rig.bytes().len() <= 3 * PAGE_BYTES {
        rig.cycle("a");
    }
    for page in 0..3 {
        let mut damaged = rig.bytes();
        damaged[page * PAGE_BYTES..][..PAGE_BYTES].fill(0);
        for defers in [true, false] {
            let refusal = Rig::open(&damaged, defers).err().map(|error| error.kind());
            assert_eq!(refusal, Some(ErrorKind::InvalidData), "page {page}");
        }
    }
}
