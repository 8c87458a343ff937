//! Our own scripts, done by the reference of one node instead of by Lua.
//!
//! The digest of a script decides: a client that sends the text or the digest of one of them gets
//! [`execute`](crate::proto::node::execute) on this node's keys, which is the same code that the
//! model checks. A call that the reference cannot express (an owner that is no 128-bit number, a
//! TTL of zero, a missing argument), and a node record that we have not written, are left to the Lua
//! text, so that the answer is Redis' answer in every case.

use std::collections::HashMap;
use std::sync::LazyLock;

use bytes::Bytes;

use super::keyspace::Keyspace;
use super::reply::{Fault, Reply};
use super::state::State;
use super::wait_list::WaitList;
use crate::proto::message::{self, MAX_NUMBER, Owner, Record, Request, Terms};
use crate::proto::node::{Obstacle, Store, execute_mutated};
use crate::proto::scripts::Script;
use crate::proto::validity::Ttl;
use crate::proto::waitlist;
use crate::proto::waitlist::scripts::{UNORDERED, WAIT};

/// A script that the specifications can run.
#[derive(Clone, Copy)]
enum Known {
    Plain(Script),
    WithWaitList(Script),
    Wait,
}

static BY_DIGEST: LazyLock<HashMap<String, Known>> = LazyLock::new(|| {
    let wrapped = [Script::Acquire, Script::Release]
        .map(|script| (script.with_wait_list(), Known::WithWaitList(script)));
    let plain = Script::ALL.map(|script| (script.text(), Known::Plain(script)));
    let all = plain.into_iter().chain(wrapped).chain([(WAIT, Known::Wait)]);
    all.map(|(text, known)| (sha1_smol::Sha1::from(text).digest().to_string(), known)).collect()
});

/// Runs a script if it is one of ours and the reference can express the call.
pub(crate) fn run(
    state: &mut State,
    digest: &str,
    keys: &[Bytes],
    argv: &[Bytes],
) -> Option<Result<Reply, Fault>> {
    match (*BY_DIGEST.get(digest)?, keys) {
        (Known::Plain(script), _) => plain(state, script, keys, argv),
        (Known::WithWaitList(Script::Acquire), [lock, record]) => {
            let (argv, entry) = argv.split_at_checked(4)?;
            let entry = entry.first();
            if entry.is_some_and(|entry| entry == UNORDERED) {
                return plain(state, Script::Acquire, keys, argv);
            }
            let votes =
                state.space.hash(record).ok()?.is_some_and(|record| record.contains_key(&b"epoch"[..]));
            if let Some(refusal) = WaitList::of(state, lock)?.refusal(entry).filter(|_| votes) {
                return Some(Ok(refusal));
            }
            let outcome = plain(state, Script::Acquire, keys, argv)?;
            if let (Ok(Reply::Bulk(_)), Some(entry), Some(mut list)) =
                (&outcome, entry, WaitList::of(state, lock))
            {
                waitlist::node::granted(&mut list, entry);
            }
            Some(outcome)
        }
        (Known::WithWaitList(Script::Release), [lock]) => {
            WaitList::of(state, lock)?;
            let outcome = plain(state, Script::Release, keys, argv)?;
            if let (Ok(Reply::Int(1)), Some(mut list)) = (&outcome, WaitList::of(state, lock)) {
                list.detail = &argv[2];
                waitlist::node::released(&mut list);
            }
            Some(outcome)
        }
        (Known::Wait, [lock]) => WaitList::of(state, lock)?.wait(argv).map(Ok),
        _ => None,
    }
}

fn plain(state: &mut State, script: Script, keys: &[Bytes], argv: &[Bytes]) -> Option<Result<Reply, Fault>> {
    match (script, keys, argv) {
        (Script::Acquire, [lock, record], [owner, ttl, slot, hint]) => {
            let request =
                Request::Acquire { owner: self::owner(owner)?, ttl: self::ttl(ttl)?, hint: whole(hint)? };
            Some(Resource::new(state, lock, record, slot)?.answer(request))
        }
        (Script::Confirm, [lock, record], [owner, number, slot]) => {
            let request = Request::Confirm { owner: self::owner(owner)?, number: whole(number)? };
            Some(Resource::new(state, lock, record, slot)?.answer(request))
        }
        (Script::Extend, [lock], [owner, ttl]) => {
            let request = Request::Extend { owner: self::owner(owner)?, ttl: self::ttl(ttl)? };
            Some(Resource::new(state, lock, b"", b"")?.answer(request))
        }
        (Script::Release, [lock], [owner, channel, told]) => {
            let request = Request::Release { owner: self::owner(owner)? };
            let outcome = Resource::new(state, lock, b"", b"")?.answer(request);
            if outcome == Ok(Reply::Int(1)) {
                state.bus.publish(channel, told);
            }
            Some(outcome)
        }
        (Script::Join, [record], [longest, step @ ..]) => {
            let request = join(longest, step)?;
            Some(Resource::new(state, b"", record, b"")?.answer(request))
        }
        _ => None,
    }
}

/// A greeting, or a step of a join as this library writes it.
fn join(longest: &[u8], step: &[Bytes]) -> Option<Request> {
    let Some((name, rest)) = step.split_first() else {
        return Some(Request::Greet { longest: ttl(longest)? });
    };
    let number = |text: &Bytes| whole(text).filter(|number| *number <= MAX_NUMBER);
    let numbers: Option<Vec<u64>> = rest.iter().take(5).map(number).collect();
    match (longest, &name[..], numbers?.as_slice(), rest.get(5)) {
        (b"0", b"claim", &[epoch], None) => Some(Request::Claim { epoch }),
        (b"0", b"begin", &[epoch], None) => Some(Request::Begin { epoch }),
        (b"0", b"raise", &[from, epoch], None) => Some(Request::Raise { from, epoch }),
        (b"0", b"forget", &[from], None) => Some(Request::Forget { from }),
        (b"0", b"admit", &[epoch, floor, cluster, nodes, longest], Some(restarts)) => {
            let (nodes, trusts_restarts) = (u8::try_from(nodes).ok()?, restarts == TRUSTED);
            let terms = Terms { cluster, nodes, longest, trusts_restarts };
            (trusts_restarts || restarts == CHECKED).then_some(Request::Admit { epoch, floor, terms })
        }
        _ => None,
    }
}

/// What the node record says of restarts.
const TRUSTED: &[u8] = b"trusted";
const CHECKED: &[u8] = b"checked";

fn owner(text: &[u8]) -> Option<Owner> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

fn ttl(text: &[u8]) -> Option<Ttl> {
    Ttl::from_millis(whole(text)?)
}

/// A number as this library writes it.
fn whole(text: &[u8]) -> Option<u64> {
    let number: u64 = std::str::from_utf8(text).ok()?.parse().ok()?;
    (number.to_string().as_bytes() == text).then_some(number)
}

/// What one request touches in this node's keyspace.
struct Resource<'a> {
    space: &'a mut Keyspace,
    life: String,
    lock: &'a [u8],
    record: &'a [u8],
    /// The field of the node record that holds the resource's number.
    slot: &'a [u8],
}

impl<'a> Resource<'a> {
    /// `None` if both keys are one, or if the node record holds what only the Lua text can judge.
    fn new(state: &'a mut State, lock: &'a [u8], record: &'a [u8], slot: &'a [u8]) -> Option<Self> {
        let life = format!("{}.{}", state.identity.run_id, state.identity.replid);
        let resource = Self { space: &mut state.space, life, lock, record, slot };
        (lock != record && resource.is_well_written()).then_some(resource)
    }

    fn field(&self, name: &[u8]) -> Option<&Bytes> {
        self.space.hash(self.record).ok().flatten()?.get(name)
    }

    fn number_in(&self, name: &[u8]) -> Option<u64> {
        self.field(name).and_then(|text| whole(text)).filter(|number| *number <= MAX_NUMBER)
    }

    fn is_well_written(&self) -> bool {
        let Ok(fields) = self.space.hash(self.record) else { return true };
        let is_number = |name: &&[u8]| self.field(name).is_none() || self.number_in(name).is_some();
        let numbers =
            [&b"epoch"[..], b"joining", b"floor", b"high", b"cluster", b"nodes", b"longest", self.slot];
        let whole = fields.is_none_or(|_| self.field(b"version").is_some_and(|version| version == "2"));
        let terms = [&b"floor"[..], b"high", b"cluster", b"nodes", b"longest", b"restarts"];
        let known = terms.iter().filter(|name| self.field(name).is_some()).count();
        let restarts = self.field(b"restarts").is_none_or(|word| word == TRUSTED || word == CHECKED);
        let complete = match known {
            0 => self.field(b"epoch").is_none(),
            _ => known == terms.len() && self.field(b"life").is_some(),
        };
        // A mutant that votes before it has joined keeps a part of them.
        let complete = complete || self.space.mutants.name().is_some();
        whole && restarts && numbers.iter().all(is_number) && complete
    }

    fn answer(&mut self, request: Request) -> Result<Reply, Fault> {
        match execute_mutated(self, request, self.space.mutants) {
            Ok(reply) => Ok(self.spell(request, reply)),
            Err(obstacle) => Err(fault(obstacle)),
        }
    }

    /// A reply as the script writes it.
    fn spell(&self, request: Request, reply: message::Reply) -> Reply {
        match reply {
            message::Reply::Mine(stand) => {
                Reply::bulk(format!("{} {}", stand.number, stand.epoch).as_bytes())
            }
            message::Reply::Taken { number } => {
                let own = request.owner().is_some_and(|owner| self.is_signed_by(owner) == Ok(true));
                let left = Reply::Int(self.space.left(self.lock));
                Reply::Array(vec![Reply::Int(0), int(number), left, Reply::Int(own.into())])
            }
            message::Reply::NotMine if matches!(request, Request::Confirm { .. }) => {
                Reply::Array(vec![Reply::Int(0)])
            }
            message::Reply::NotMine => Reply::Int(0),
            message::Reply::Empty => Reply::Array(vec![Reply::Int(-1)]),
            message::Reply::Extended | message::Reply::Released => Reply::Int(1),
            message::Reply::Record(Record { epoch, joining, high, terms }) => {
                let or_null = |number: Option<u64>| number.map_or(Reply::Null, text);
                Reply::Array(vec![
                    or_null(epoch),
                    or_null(joining),
                    or_null(high),
                    or_null(terms.map(|terms| terms.cluster)),
                    or_null(terms.map(|terms| terms.nodes.into())),
                    or_null(terms.map(|terms| terms.longest)),
                    terms.map_or(Reply::Null, |terms| Reply::bulk(restarts(terms))),
                    Reply::bulk(self.life.as_bytes()),
                ])
            }
            // A node's own execution is never in doubt.
            message::Reply::Refused | message::Reply::Unknown => Reply::Null,
        }
    }

    fn put(&mut self, name: &[u8], data: &[u8]) {
        if self.field(name).is_none_or(|old| old != data) {
            // `execute` has read the record first, so its type is right.
            let _ = self.space.put_field(self.record, name, data);
        }
    }

    fn put_number(&mut self, name: &[u8], number: Option<u64>) {
        match number {
            Some(number) => self.put(name, number.to_string().as_bytes()),
            None => {
                let _ = self.space.remove_field(self.record, name);
            }
        }
    }
}

fn fault(obstacle: Obstacle) -> Fault {
    match obstacle {
        Obstacle::WrongType => Fault::WRONG_TYPE,
        Obstacle::NoTtl => Fault::new("NOTTL the key has no TTL: it is not a lock"),
        Obstacle::Exhausted => Fault::new("EXHAUSTED the numbers end at 2^53 - 1"),
    }
}

const fn restarts(terms: Terms) -> &'static [u8] {
    if terms.trusts_restarts { TRUSTED } else { CHECKED }
}

fn int(number: u64) -> Reply {
    Reply::Int(i64::try_from(number).unwrap_or(i64::MAX))
}

fn text(number: u64) -> Reply {
    Reply::bulk(number.to_string().as_bytes())
}

impl Store for Resource<'_> {
    fn record(&self) -> Result<Record, Obstacle> {
        self.space.hash(self.record).map_err(|_| Obstacle::WrongType)?;
        let terms = self.number_in(b"cluster").map(|cluster| Terms {
            cluster,
            nodes: self.number_in(b"nodes").and_then(|nodes| u8::try_from(nodes).ok()).unwrap_or(0),
            longest: self.number_in(b"longest").unwrap_or(0),
            trusts_restarts: self.field(b"restarts").is_some_and(|restarts| restarts == TRUSTED),
        });
        let (epoch, joining) = (self.number_in(b"epoch"), self.number_in(b"joining"));
        Ok(Record { epoch, joining, high: self.number_in(b"high"), terms })
    }

    fn set_record(&mut self, record: Record) {
        self.put_number(b"epoch", record.epoch);
        self.put_number(b"joining", record.joining);
        self.put_number(b"high", record.high);
        if let Some(terms) = record.terms {
            self.put_number(b"cluster", Some(terms.cluster));
            self.put_number(b"nodes", Some(terms.nodes.into()));
            self.put_number(b"longest", Some(terms.longest));
            self.put(b"restarts", restarts(terms));
        }
        self.put(b"version", b"2");
    }

    fn replace_record(&mut self, record: Record, floor: u64) {
        self.space.remove(self.record);
        self.set_record(record);
        self.put_number(b"floor", Some(floor));
    }

    fn is_of_another_life(&self) -> bool {
        self.field(b"life").is_none_or(|life| life != self.life.as_bytes())
    }

    fn sign_life(&mut self) {
        let life = self.life.clone();
        self.put(b"life", life.as_bytes());
    }

    fn number(&self) -> u64 {
        self.number_in(self.slot).or_else(|| self.number_in(b"floor")).unwrap_or(0)
    }

    fn set_number(&mut self, number: u64) {
        self.put_number(self.slot, Some(number));
    }

    fn is_locked(&self) -> bool {
        self.space.contains(self.lock)
    }

    fn lock_obstacle(&self) -> Result<(), Obstacle> {
        self.space.string(self.lock).map_err(|_| Obstacle::WrongType)?;
        if self.space.end(self.lock) == Some(None) { Err(Obstacle::NoTtl) } else { Ok(()) }
    }

    fn is_signed_by(&self, owner: Owner) -> Result<bool, Obstacle> {
        let signed = self.space.string(self.lock).map_err(|_| Obstacle::WrongType)?;
        Ok(signed.is_some_and(|signed| *signed == owner.to_string().as_bytes()))
    }

    fn set_lock(&mut self, owner: Owner, ttl: Ttl) {
        let end = self.space.now() + ttl.as_millis();
        self.space.put_string(self.lock, owner.to_string().as_bytes(), Some(end));
    }

    fn extend_lock(&mut self, ttl: Ttl) {
        let end = self.space.now() + ttl.as_millis();
        if self.space.end(self.lock).flatten().is_none_or(|old| old < end) {
            self.space.end_at(self.lock, end);
        }
    }

    fn delete_lock(&mut self) {
        self.space.remove(self.lock);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::state::{Identity, Names};
    use crate::proto::scripts::{Keys, NODE_RECORD};

    const OWNER: &str = "0000000000000000000000000000000a";

    fn state() -> State {
        let (run_id, replid, names) = ("a".into(), "b".into(), Names::from_seed(0));
        State::new(Identity { run_id, replid, names, password: None, durable: false })
    }

    fn bytes(words: &[&str]) -> Vec<Bytes> {
        words.iter().map(|word| Bytes::copy_from_slice(word.as_bytes())).collect()
    }

    fn ask(state: &mut State, script: Script, keys: &[&str], argv: &[&str]) -> Option<Result<Reply, Fault>> {
        let digest = sha1_smol::Sha1::from(script.text()).digest().to_string();
        run(state, &digest, &bytes(keys), &bytes(argv))
    }

    #[test]
    fn the_reference_answers_what_this_library_asks() {
        let (mut state, keys) = (state(), Keys::new("", "res"));
        let (lock, slot) = (keys.lock.as_str(), keys.slot.to_string());
        let mut check = |script, keys: &[&str], argv: &[&str], expected: Reply| {
            assert_eq!(ask(&mut state, script, keys, argv), Some(Ok(expected)), "{script:?}");
        };
        let told = |texts: [Option<&str>; 7]| {
            let texts = texts.iter().chain(&[Some("a.b")]);
            Reply::Array(
                texts.map(|text| text.map_or(Reply::Null, |text| Reply::bulk(text.as_bytes()))).collect(),
            )
        };
        check(Script::Join, &[NODE_RECORD], &["50"], told([None; 7]));
        let claimed = told([None, Some("7"), None, None, None, None, None]);
        check(Script::Join, &[NODE_RECORD], &["0", "claim", "7"], claimed);
        let admitted = [Some("7"), None, Some("5"), Some("9"), Some("3"), Some("50"), Some("checked")];
        check(
            Script::Join,
            &[NODE_RECORD],
            &["0", "admit", "7", "5", "9", "3", "50", "checked"],
            told(admitted),
        );
        check(Script::Acquire, &[lock, NODE_RECORD], &[OWNER, "100", &slot, "0"], Reply::bulk(b"6 7"));
        check(Script::Confirm, &[lock, NODE_RECORD], &[OWNER, "8", &slot], Reply::bulk(b"8 7"));
        let own = Reply::Array([0, 8, 100, 1].map(Reply::Int).to_vec());
        check(Script::Acquire, &[lock, NODE_RECORD], &[OWNER, "100", &slot, "0"], own);
        check(Script::Extend, &[lock], &[OWNER, "200"], Reply::Int(1));
        check(Script::Release, &[lock], &[OWNER, &keys.channel, "8"], Reply::Int(1));
    }

    #[test]
    fn what_the_reference_cannot_express_is_left_to_lua() {
        let (mut state, keys) = (state(), Keys::new("", "res"));
        let both = [keys.lock.as_str(), NODE_RECORD];
        for argv in [
            &["me", "100", "n1", "0"][..],
            &[OWNER, "0", "n1", "0"],
            &[OWNER, "100", "n1", "1e3"],
            &[OWNER, "100", "n1"],
        ] {
            assert_eq!(ask(&mut state, Script::Acquire, &both, argv), None, "{argv:?}");
        }
        assert_eq!(ask(&mut state, Script::Acquire, &["k", "k"], &[OWNER, "100", "n1", "0"]), None);
        for (field, data) in [("epoch", "1.5"), ("high", "x"), ("version", "1")] {
            state.space.put_field(NODE_RECORD.as_bytes(), field.as_bytes(), data.as_bytes()).unwrap();
            assert_eq!(ask(&mut state, Script::Acquire, &both, &[OWNER, "100", "n1", "0"]), None, "{field}");
            state.space.remove(NODE_RECORD.as_bytes());
        }
    }
}
