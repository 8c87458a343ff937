//! Runs `Fencing` beside `rules/fence.rules`: one key, the holders of one lock, and writers without a token.
//!
//! The code must admit exactly what the rules admit, and keep the same state. The rules count only writes, so an
//! expiry is no step of theirs.

use std::collections::BTreeMap;

use fastrand::Rng;
use redfence_proof::rules::Rules;
use redfence_proof::world::World;
use redfence_proto::FencingToken;
use redfence_proto::memory::fencing::{Conditions, Fencing, LockToken, Participant, Reading, admit};

/// Some are consecutive, so that a refusal raises the mark to another holder's token.
const TOKENS: [i64; 6] = [1, 2, 4, 5, 6, 9];
const STEPS_PER_EXECUTION: usize = 40;

struct Execution<'r> {
    world: World<'r>,
    fencing: Fencing,
    lock: &'static str,
    version: u64,
    expiries: u64,
}

impl<'r> Execution<'r> {
    fn new(rules: &'r Rules, lock: &'static str) -> Result<Self, String> {
        let mut world = World::new(rules, &[("Attempt", TOKENS.len())]);
        for (holder, token) in (0..).zip(TOKENS) {
            world.set("token", &[holder], token);
        }
        world.begin()?;
        Ok(Self { world, fencing: Fencing::default(), lock, version: 0, expiries: 0 })
    }

    /// Takes a random step, and returns its name.
    fn step(&mut self, holder: i64, rng: &mut Rng) -> Result<&'static str, String> {
        let name = match rng.u8(..8) {
            0 | 1 => self.read(holder, Reading::Plain)?,
            2 => self.read(holder, Reading::Reserving(1))?,
            3..=5 => self.write(holder)?,
            6 => self.update()?,
            _ => self.expire(),
        };
        self.compare().map(|()| name).map_err(|error| format!("after `{name}`, {error}"))
    }

    fn read(&mut self, holder: i64, reading: Reading) -> Result<&'static str, String> {
        let is_admitted = self.fencing.read_at(self.version, self.token(holder), reading, 0).is_ok();
        self.follow("read", holder, is_admitted)?;
        Ok(if is_admitted { "read" } else { "late read" })
    }

    fn write(&mut self, holder: i64) -> Result<&'static str, String> {
        let token = self.token(holder);
        let is_admitted = self.commit(Some(token));
        self.follow("write", holder, is_admitted)?;
        if is_admitted {
            self.fencing.note_write_at(self.version, token);
            return Ok("write");
        }
        Ok(if self.world.step("refuse", &[("A", holder)]).is_ok() { "refuse" } else { "late write" })
    }

    fn update(&mut self) -> Result<&'static str, String> {
        let is_admitted = self.commit(None);
        self.follow("update", 0, is_admitted).map(|()| "update")
    }

    fn expire(&mut self) -> &'static str {
        self.fencing.note_expiry(self.version);
        self.version += 1;
        self.expiries += 1;
        "expiry"
    }

    fn commit(&mut self, fence: Option<LockToken<'_>>) -> bool {
        let conditions = Conditions { fence, expected: None, check_only: false, yields: false };
        let key = Participant { fencing: &mut self.fencing, version: self.version, conditions };
        let is_admitted = admit(&mut [key], 0).is_ok();
        self.version += u64::from(is_admitted);
        is_admitted
    }

    fn follow(&mut self, action: &str, holder: i64, is_admitted: bool) -> Result<(), String> {
        match (self.world.step(action, &[("A", holder)]), is_admitted) {
            (Ok(()), false) => Err(format!("only the rules admit `{action}` of holder {holder}")),
            (Err(guard), true) => Err(guard),
            _ => Ok(()),
        }
    }

    /// Compares the mark, the number of writes, and whether a recorded read is current.
    fn compare(&self) -> Result<(), String> {
        let value = |name| self.world.value(name, &[]).cast_unsigned();
        let is_current = (value("recorded") != 0).then(|| value("known") == value("version"));
        let rules = (value("mark"), value("version"), is_current);
        let code = (
            self.fencing.mark(self.lock).map_or(0, |mark| mark.token.get()),
            self.version - self.expiries,
            self.fencing.read_version(self.lock).map(|read| read == self.version),
        );
        if code == rules { Ok(()) } else { Err(format!("the code has {code:?}, and the rules {rules:?}")) }
    }

    fn token(&self, holder: i64) -> LockToken<'static> {
        let token = FencingToken::from_wire(self.world.value("token", &[holder]).cast_unsigned());
        LockToken { lock: self.lock, token }
    }
}

/// Returns how often each step was taken.
fn check(rules: &Rules) -> Result<BTreeMap<&'static str, u64>, String> {
    let mut taken = BTreeMap::new();
    for seed in 0..500 {
        let mut rng = Rng::with_seed(seed);
        let mut execution = Execution::new(rules, if rng.bool() { "lock" } else { "" })?;
        for step in 0..STEPS_PER_EXECUTION {
            let newest = i64::try_from(step * TOKENS.len() / STEPS_PER_EXECUTION).expect("a small number");
            let holder = if rng.u8(..4) == 0 { rng.i64(0..=newest) } else { newest };
            let name = execution
                .step(holder, &mut rng)
                .map_err(|error| format!("seed {seed}, step {step}: {error}"))?;
            *taken.entry(name).or_default() += 1;
        }
    }
    Ok(taken)
}

#[test]
fn a_store_admits_exactly_what_the_fence_rules_admit() {
    let rules = Rules::fence().unwrap();
    let taken = check(&rules).unwrap();
    let actions = rules.actions.iter().map(|action| action.name.as_str());
    for name in actions.chain(["late read", "late write", "expiry"]) {
        assert!(taken.get(name).is_some_and(|times| *times >= 100), "too few of `{name}`: {taken:?}");
    }
}

#[test]
fn a_store_differs_from_every_wrong_variant_of_its_steps() {
    let rules = Rules::fence().unwrap();
    let agreeing = rules.edits.iter().filter(|edit| check(&rules.with(edit).unwrap()).is_ok());
    // This variant drops an assumption about the lock, and changes no step.
    assert_eq!(agreeing.map(|edit| edit.name.as_str()).collect::<Vec<_>>(), ["tokens-not-unique"]);
}
