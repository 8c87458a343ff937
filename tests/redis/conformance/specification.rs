//! The scripts, on Redis and on the embedded node, reply like the specification that the model checks.

use fastrand::Rng;
use redfence_proto::mutant::Mutants;
use redfence_proto::node::Obstacle;
use redfence_proto::node::keys::{Keys, NODE_RECORD};
use redfence_proto::node::lua::{INDEX, QUARANTINE, Script, TOMBSTONE_PREFIX};
use redfence_proto::redlock::{Operation, Reply};
use redfence_proto::rejoin::node::NAME;
use redfence_proto::rejoin::{Command, Entry, Kind, Lineage, Probe, Response, Server};
use redfence_proto::values::{Ending, HIGH_LEAD, MAX_COUNTER, MAX_HINT_LEAD, Record, Terms, Tombstone};
use redfence_proto::{Owner, Request, Ttl, Vote};

use crate::calls::{Call, Contents, Row, SendMode, TTL_UNIT, compare_call, rounded, words};
use crate::pair::ServerPair;
use crate::sequence::{check, pick};
use crate::support::{live, print_uncaptured, require_nothing};
use crate::wire::{RedisReply, Resp};

const OWNERS: [u128; 5] = [0xA, 0xA, 0xA, 0xB, u128::MAX];
const ENDINGS: [Ending; 2] = [Ending::Released, Ending::Broken];
const TERMS: Terms = Terms { cluster: 9, nodes: 3, longest: 50, trusts_restarts: false };

/// One step that the specification can express.
#[derive(Clone, Debug)]
pub(crate) enum Step {
    Perform(Operation, SendMode),
    /// A rejoin command, and the page size for a read.
    Execute(Command, usize, SendMode),
    /// The key expires, and its name stays in the index.
    Expire,
    AdvanceTime,
    Wipe,
    Restart,
    ForgetScripts,
}

/// A random sequence. Most steps use the epoch in which the node votes, or for which it is claimed.
pub(crate) fn draw(rng: &mut Rng) -> Vec<Step> {
    let floor = pick(rng, &[0, 5, 1_000_000_000_000_000, MAX_COUNTER - 3]);
    let terms = Terms { trusts_restarts: rng.u8(0..4) == 0, ..TERMS };
    let ready = [Request::Claim { epoch: 1 }, Request::Admit { epoch: 1, floor, terms }];
    let join = |&request| Step::Execute(Command::Join { request, seating: None }, 1, SendMode::Text);
    let mut steps: Vec<_> = ready[..pick(rng, &[0, 1, 1, 2, 2, 2])].iter().map(join).collect();
    let mut node = Server::default();
    steps.iter().for_each(|step| drop(apply(&mut node, step)));
    for _ in 0..rng.usize(5..40) {
        let step = draw_step(rng, node.state.record);
        apply(&mut node, &step);
        steps.push(step);
    }
    steps
}

fn draw_step(rng: &mut Rng, record: Record) -> Step {
    let send_mode = pick(rng, &[SendMode::Text, SendMode::Digest, SendMode::Digest]);
    let epoch = record.epoch.or(record.joining).filter(|_| rng.u8(0..6) > 0).unwrap_or(rng.u64(1..4));
    match rng.u8(0..40) {
        0..3 => Step::Expire,
        3 | 4 => Step::AdvanceTime,
        5 => Step::Restart,
        6 => [Step::Wipe, Step::ForgetScripts, Step::Expire][rng.usize(..3)].clone(),
        roll if roll < if record.epoch.is_some() { 30 } else { 14 } => {
            Step::Perform(draw_operation(rng, epoch), send_mode)
        }
        _ => Step::Execute(draw_command(rng, epoch, record), pick(rng, &[1, 2, 9]), send_mode),
    }
}

fn draw_counter(rng: &mut Rng) -> u64 {
    let large = [MAX_HINT_LEAD, MAX_HINT_LEAD + 1, MAX_HINT_LEAD + 2, MAX_COUNTER, MAX_COUNTER + 1, u64::MAX];
    if rng.bool() { rng.u64(0..12) } else { pick(rng, &large) }
}

fn draw_operation(rng: &mut Rng, epoch: u64) -> Operation {
    let (owner, counter) = (Owner::from_bits(pick(rng, &OWNERS)), draw_counter(rng));
    let ttl = Ttl::from_millis(rng.u64(1..4) * TTL_UNIT).expect("a TTL");
    match rng.u8(0..22) {
        0..6 => Operation::Acquire { owner, ttl, hint: counter },
        6 => Operation::AcquireClassic { owner, ttl },
        7..10 => Operation::Confirm { owner, counter },
        10 => Operation::Extend { owner, ttl },
        11..14 => Operation::Release { owner },
        14 | 15 => Operation::Restore { owner, ttl },
        16..20 => pick(
            rng,
            &[Operation::Renew { owner, ttl }, Operation::Renew { owner, ttl }, Operation::Check { owner }],
        ),
        _ => {
            let (ending, unless) = (pick(rng, &ENDINGS), rng.bool().then_some(epoch));
            Operation::End { owner, tombstone: Tombstone { ending, ttl, unless } }
        }
    }
}

fn draw_entry(rng: &mut Rng) -> Entry {
    let owner = Owner::from_bits(pick(rng, &OWNERS));
    match rng.u8(0..3) {
        0 => Entry {
            kind: Kind::Tombstone(pick(rng, &ENDINGS)),
            owner,
            remaining_ttl: rng.u64(1..4) * TTL_UNIT,
        },
        _ => {
            let owner = pick(rng, &[owner, owner, Owner::CONFLICT]);
            Entry { kind: Kind::Lease(NAME.to_owned()), owner, remaining_ttl: rng.u64(0..4) * TTL_UNIT }
        }
    }
}

/// A conflict value after its owners, which a rejoin lists in order.
fn draw_conflict(rng: &mut Rng) -> Vec<Entry> {
    let ttl = rng.u64(1..4) * TTL_UNIT;
    let owners = [0xA, 0xB].map(Owner::from_bits).into_iter().filter(|_| rng.u8(..4) > 0);
    owners
        .chain([Owner::CONFLICT])
        .map(|owner| Entry { kind: Kind::Lease(NAME.to_owned()), owner, remaining_ttl: ttl })
        .collect()
}

fn draw_command(rng: &mut Rng, epoch: u64, record: Record) -> Command {
    let request = match rng.u8(0..20) {
        0 | 1 => return Command::Probe,
        2..7 => {
            let after = (rng.u8(0..3) == 0).then(|| key_of(&draw_entry(rng)));
            return Command::Read { epoch, claimed: record.epoch.is_none() ^ (rng.u8(0..6) == 0), after };
        }
        7..12 => {
            let entries = match rng.bool() {
                true => draw_conflict(rng),
                false => (0..rng.usize(..3)).map(|_| draw_entry(rng)).collect(),
            };
            return Command::Write {
                epoch,
                quarantine: pick(rng, &[0, 0, 0, TTL_UNIT, 2 * TTL_UNIT]),
                entries,
            };
        }
        12 | 13 => Request::Claim { epoch },
        14 => Request::Begin { epoch },
        15 => Request::Raise { from: epoch, epoch: epoch + 1 },
        16 => Request::Forget { from: if record.epoch.is_some() { epoch } else { 0 } },
        _ => Request::Admit { epoch, floor: draw_counter(rng).min(MAX_COUNTER - 1), terms: TERMS },
    };
    let seats = matches!(request, Request::Raise { .. } | Request::Admit { .. } | Request::Forget { .. });
    let seating = pick(rng, &["", "0 1:7 0:8", "1 1:7 2:9"]).parse().ok().filter(|_| seats);
    Command::Join { request, seating }
}

fn key_of(entry: &Entry) -> String {
    match &entry.kind {
        Kind::Lease(name) => name.clone(),
        Kind::Tombstone(_) => format!("{TOMBSTONE_PREFIX}{}", entry.owner),
    }
}

fn value_of(entry: &Entry) -> String {
    match entry.kind {
        Kind::Lease(_) => entry.owner.to_string(),
        Kind::Tombstone(ending) => ending.as_str().to_owned(),
    }
}

const fn restarts(terms: Terms) -> &'static str {
    if terms.trusts_restarts { "trusted" } else { "checked" }
}

impl Step {
    /// The calls that perform this step on a server. The last one's reply is the step's result.
    pub(crate) fn calls(&self) -> Vec<Call> {
        match self {
            // The specification has every lock key in its index.
            Self::Perform(Operation::AcquireClassic { owner, ttl }, _) => vec![
                Call::command(&format!("ZADD {INDEX} 0 {NAME}")),
                Call::command(&format!("SET {NAME} {owner} NX PX {}", ttl.as_millis())),
            ],
            Self::Perform(operation, send_mode) => vec![operation_call(*operation, *send_mode)],
            // Sweep first: the specification's index has no expired names, which would count towards a page.
            Self::Execute(command @ Command::Read { .. }, page, send_mode) => {
                vec![
                    Call::script(Script::Sweep, &format!("1 {NODE_RECORD} 9")),
                    command_call(command, *page, *send_mode),
                ]
            }
            Self::Execute(command, page, send_mode) => vec![command_call(command, *page, *send_mode)],
            Self::Expire => vec![Call::command(&format!("PEXPIRE {NAME} -1"))],
            Self::AdvanceTime => vec![Call::advance_time()],
            Self::Wipe => vec![Call::command("FLUSHALL")],
            Self::Restart => vec![Call::restart(false)],
            Self::ForgetScripts => vec![Call::command("SCRIPT FLUSH")],
        }
    }
}

fn operation_call(operation: Operation, send_mode: SendMode) -> Call {
    let Keys { slot, channel, .. } = Keys::new("", NAME);
    let owner = operation.owner();
    let (lock_args, lock_and_record_args) =
        (format!("1 {NAME} {owner}"), format!("2 {NAME} {NODE_RECORD} {owner}"));
    let (script, line) = match operation {
        Operation::Acquire { ttl, hint, .. } => {
            (Script::Acquire, format!("{lock_and_record_args} {} {slot} {hint}", ttl.as_millis()))
        }
        Operation::Restore { ttl, .. } => {
            (Script::Acquire, format!("{lock_and_record_args} {} {slot} -1", ttl.as_millis()))
        }
        Operation::Confirm { counter, .. } => {
            (Script::Confirm, format!("{lock_and_record_args} {counter} {slot}"))
        }
        Operation::Extend { ttl, .. } => (Script::Extend, format!("{lock_args} {}", ttl.as_millis())),
        Operation::Renew { ttl, .. } => {
            (Script::Renew, format!("{lock_and_record_args} {}", ttl.as_millis()))
        }
        Operation::Check { .. } => (Script::Renew, format!("{lock_and_record_args} 1")),
        Operation::Release { .. } => (Script::Release, format!("{lock_args} {channel} 7")),
        Operation::End { tombstone: Tombstone { ending, ttl, unless }, .. } => {
            let unless = unless.map_or("always".to_owned(), |epoch| epoch.to_string());
            (
                Script::End,
                format!(
                    "{lock_and_record_args} {channel} 7 {} {} {unless}",
                    ttl.as_millis(),
                    ending.as_str()
                ),
            )
        }
        _ => unreachable!("{operation} is no script"),
    };
    Call::Script(script, send_mode, words(&line))
}

fn command_call(command: &Command, page: usize, send_mode: SendMode) -> Call {
    let (script, step) = match command {
        Command::Probe => (Script::Join, String::new()),
        Command::Join { request, .. } => {
            let step = match *request {
                Request::Claim { epoch } => format!("claim {epoch}"),
                Request::Begin { epoch } => format!("begin {epoch}"),
                Request::Raise { from, epoch } => format!("raise {from} {epoch}"),
                Request::Forget { from } => format!("forget {from}"),
                Request::Admit { epoch, floor, terms: terms @ Terms { cluster, nodes, longest, .. } } => {
                    format!("admit {epoch} {floor} {cluster} {nodes} {longest} {}", restarts(terms))
                }
                Request::Handshake { .. } => unreachable!("{request} is no step of a join"),
            };
            (Script::Join, step)
        }
        Command::Read { epoch, claimed, after } => {
            let step = if *claimed { "review" } else { "read" };
            (Script::Copy, format!("{step} {epoch} {page} {}", after.as_deref().unwrap_or("_")))
        }
        Command::Write { epoch, quarantine, entries } => {
            let entry =
                |entry: &Entry| format!("{} {} {}", key_of(entry), value_of(entry), entry.remaining_ttl);
            let entries: Vec<_> = entries.iter().map(entry).collect();
            (Script::Copy, format!("write {epoch} {quarantine} {}", entries.join(" ")))
        }
    };
    let mut words = words(&format!("1 {NODE_RECORD} upgrade {step}"));
    if let Command::Join {
        request: Request::Raise { .. } | Request::Admit { .. } | Request::Forget { .. },
        seating,
    } = command
    {
        words.push(seating.as_ref().map(ToString::to_string).unwrap_or_default());
    }
    words.extend(lineage_of(command).map(|lineage| lineage.to_string()));
    Call::Script(script, send_mode, words)
}

/// The lineage to send with a command. Some raises and admissions have none, as those of 0.4.0.
fn lineage_of(command: &Command) -> Option<Lineage> {
    match *command {
        Command::Join {
            request: Request::Raise { epoch, .. } | Request::Admit { epoch, .. },
            seating: Some(_),
        } => Some(Lineage { epoch, earlier: vec![epoch - 1] }),
        _ => None,
    }
}

fn int(number: u64) -> RedisReply {
    RedisReply::Int(i64::try_from(number).expect("a number that Redis can send"))
}

fn bulk(text: Option<impl ToString>) -> RedisReply {
    text.map_or(RedisReply::Null, |text| RedisReply::Bulk(text.to_string().into_bytes()))
}

/// Applies a step to the specification. Returns the reply that its script should give, if it has one.
fn apply(node: &mut Server, step: &Step) -> Option<RedisReply> {
    let before = node.state;
    match step {
        Step::Perform(operation, _) => {
            let outcome = node.apply(*operation, Mutants::NONE);
            // A server records the upper bound of its counters further ahead than the model does.
            let high = &mut node.state.record.high;
            if *high > before.record.high {
                *high = high.map(|high| (high + HIGH_LEAD).min(MAX_COUNTER));
            }
            return Some(encode_reply(node, *operation, outcome));
        }
        Step::Execute(command, page, _) => {
            let is_trusted = before.record.terms.is_some_and(|terms| terms.trusts_restarts);
            let lost_vote = before.restarted && before.record.epoch.is_some() && !is_trusted;
            let response = node.execute_with_lineage(command, lineage_of(command), *page, Mutants::NONE);
            return Some(encode_response(response, lost_vote));
        }
        Step::Expire => node.state.expire(),
        Step::AdvanceTime => node.advance(TTL_UNIT),
        Step::Wipe => *node = Server::default(),
        Step::Restart => node.state.restarted = true,
        Step::ForgetScripts => {}
    }
    None
}

fn encode_reply(node: &Server, operation: Operation, outcome: Result<Reply, Obstacle>) -> RedisReply {
    let array = |number| RedisReply::Array(vec![RedisReply::Int(number)]);
    let pair = |number: u64, epoch: Option<u64>| bulk(Some(format!("{number} {}", epoch.unwrap_or(0))));
    match (operation, outcome) {
        (_, Err(Obstacle::Exhausted)) => RedisReply::Error("EXHAUSTED the numbers end at 2^53 - 1".into()),
        (Operation::AcquireClassic { .. }, Ok(Reply::Vote(_))) => RedisReply::Status("OK".into()),
        (Operation::AcquireClassic { .. }, Ok(Reply::Taken { .. })) => RedisReply::Null,
        (_, Ok(Reply::Vote(Vote { counter, epoch }))) => pair(counter, Some(epoch)),
        (_, Ok(Reply::Held { remaining_ttl, epoch })) => pair(remaining_ttl, epoch),
        (_, Ok(Reply::Ended { remaining_ttl, epoch })) => pair(remaining_ttl.unwrap_or(0), epoch),
        (Operation::Extend { .. } | Operation::Release { .. } | Operation::End { .. }, Ok(reply)) => {
            RedisReply::Int((reply != Reply::NotMine).into())
        }
        (_, Ok(Reply::Taken { counter })) => {
            let (holder, remaining_ttl) = node.state.lock.expect("a holder");
            RedisReply::Array(
                [0, counter, remaining_ttl, (holder == operation.owner()).into()].map(int).into(),
            )
        }
        (_, Ok(Reply::NotMine)) => array(0),
        (_, Ok(Reply::NoVote)) => array(-1),
        (Operation::Acquire { .. } | Operation::Restore { .. }, Ok(Reply::Tombstone)) => array(0),
        (_, Ok(Reply::Tombstone)) => array(-2),
        _ => unreachable!("{operation:?} led to {outcome:?}"),
    }
}

fn encode_response(response: Response, lost_vote: bool) -> RedisReply {
    match response {
        Response::Probed(Probe {
            record: Record { epoch, joining, high, terms },
            seating,
            quarantine,
            ..
        }) => {
            let now = std::time::UNIX_EPOCH.elapsed().expect("a time").as_secs() * 1_000_000;
            RedisReply::Array(vec![
                bulk(epoch),
                bulk(joining),
                bulk(high),
                bulk(terms.map(|terms| terms.cluster)),
                bulk(terms.map(|terms| terms.nodes)),
                bulk(terms.map(|terms| terms.longest)),
                bulk(terms.map(restarts)),
                // The incarnation: a run ID, a dot and a replication ID.
                bulk(Some("x".repeat(81))),
                bulk(seating),
                RedisReply::Null,
                RedisReply::Null,
                int(quarantine),
                int(if epoch.is_some() { 0 } else { now }),
                bulk(Some(if lost_vote { "restart" } else { "" })),
            ])
        }
        Response::Page(page) => {
            let entry = |entry: &Entry| {
                RedisReply::Array(vec![
                    bulk(Some(key_of(entry))),
                    bulk(Some(value_of(entry))),
                    int(entry.remaining_ttl),
                ])
            };
            let entries = RedisReply::Array(page.entries.iter().map(entry).collect());
            RedisReply::Array(vec![int(page.quarantine), bulk(page.next), entries])
        }
        Response::Written => RedisReply::Int(1),
        Response::Failed => RedisReply::Null,
    }
}

/// Checks that the servers' string keys and lineage equal the specification's, and that the index lists each
/// lease and tombstone.
fn compare_entries(node: &Server, contents: &Contents) -> Result<(), String> {
    let row = |key: String, value: String, ttl: u64| Row {
        key,
        field: String::new(),
        value,
        ttl: rounded(ttl.try_into().expect("a life")),
    };
    let tombstone = |(owner, &(ending, ttl)): (&Owner, &(Ending, u64))| {
        row(format!("{TOMBSTONE_PREFIX}{owner}"), ending.as_str().to_owned(), ttl)
    };
    let lineage = contents.iter().find(|row| row.key == NODE_RECORD && row.field == "lineage");
    if lineage.map(|row| row.value.clone()) != node.lineage().map(Lineage::to_string) {
        return Err(format!("the reference has the lineage {:?}, the servers {lineage:?}", node.lineage()));
    }
    let mut expected: Vec<_> = node.tombstones.iter().map(tombstone).collect();
    expected.extend(node.state.lock.map(|(owner, ttl)| row(NAME.to_owned(), owner.to_string(), ttl)));
    let is_listed = |entry: &&Row| {
        contents.iter().any(|row| row.key == INDEX && row.field == entry.key && row.value == "0")
    };
    if let Some(entry) = expected.iter().find(|entry| !is_listed(entry)) {
        return Err(format!("the index lacks {entry:?}"));
    }
    expected
        .extend((node.quarantine > 0).then(|| row(QUARANTINE.to_owned(), "1".to_owned(), node.quarantine)));
    expected.sort();
    let found: Vec<_> = contents.iter().filter(|row| row.field.is_empty()).cloned().collect();
    if found == expected {
        Ok(())
    } else {
        Err(format!("the reference has {expected:?}, the servers {found:?}"))
    }
}

fn compare(pair: &mut ServerPair, node: &mut Server, step: &Step) -> Result<(), String> {
    let calls = step.calls();
    let (last, first) = calls.split_last().expect("a call");
    first.iter().try_for_each(|call| compare_call(pair, call).map(drop))?;
    let (mut reply, contents) = compare_call(pair, last)?;
    // The specification does not track a rejoin's progress.
    if let (Call::Script(Script::Join, ..), RedisReply::Array(parts)) = (last, &mut reply) {
        parts[9] = RedisReply::Null;
    }
    match apply(node, step).map(|expected| last.normalize(expected)) {
        Some(expected) if expected != reply => {
            Err(format!("{step:?}: the reference says {expected:?}, the servers {reply:?}"))
        }
        _ => compare_entries(node, &contents),
    }
}

#[live]
fn the_specification_the_embedded_node_and_redis_agree() {
    compare_sequences(ServerPair::start(Resp::V2));
    print_uncaptured("Lua: on Redis, the lock's scripts agree with the specification that the models search");
}

/// It needs no server, so a wrong script is noticed on a machine without Redis too.
#[live(needs = require_nothing)]
fn the_specification_and_the_interpreted_scripts_agree() {
    compare_sequences(ServerPair::with_interpreter());
    print_uncaptured(
        "Lua: on an embedded node, the lock's scripts agree with the specification that the models search",
    );
}

fn compare_sequences(mut pair: ServerPair) {
    check(200, draw, |steps| {
        pair.request(&["FLUSHALL"]);
        let mut node = Server::default();
        steps.iter().try_for_each(|step| compare(&mut pair, &mut node, step))
    });
}
