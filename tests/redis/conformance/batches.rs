//! A batch has the effect and the answers of its members run singly, on Redis and on the embedded node.

use fastrand::Rng;
use redfence_proto::node::keys::{Keys, NODE_RECORD};
use redfence_proto::node::lua::{INDEX, QUARANTINE, Script, TOMBSTONE_PREFIX};
use redfence_proto::node::namespace::Namespace;
use redfence_proto::redlock::batch::{DECLINED, MAX_MEMBERS};
use redfence_proto::wait::waitlist::scripts::{LIST_PREFIX, TURN_PREFIX};

use crate::calls::{Call, Contents, SendMode, compare_call, contents_of, text, words};
use crate::pair::ServerPair;
use crate::sequence::{check, pick};
use crate::support::live;
use crate::wire::{Client, RedisReply, Resp};

const OWNERS: [&str; 3] = [
    "0000000000000000000000000000000a",
    "0000000000000000000000000000000b",
    "0000000000000000000000000000000c",
];

/// The commands of the user that release 0.2.0 documented, as far as scripts need them.
const COMMANDS_0_2_0: &str =
    "-@all +info +eval +evalsha +get +set +del +pttl +pexpire +hmget +hset +hdel +publish";

/// The commands that release 0.3.0 added to that user.
const SORTED_SETS: &str = "+zadd +zrem +zrange +zrank";

/// The calls that make a node vote in epoch 1, with counters at 4.
fn voting_node_setup() -> Vec<Call> {
    let join = |step| Call::script(Script::Join, &format!("1 {NODE_RECORD} upgrade {step}"));
    vec![join("claim 1"), join("admit 1 4 1 3 600000 checked _")]
}

/// A random sequence that sets up a voting node, and then mixes batches with changes to its keys.
pub(crate) fn draw(rng: &mut Rng) -> Vec<Call> {
    let (mut calls, locks) = (voting_node_setup(), pick(rng, &[2, 3, 3, 12]));
    for _ in 0..rng.usize(3..14) {
        calls.push(if rng.bool() { draw_change(rng, locks) } else { draw_batch(rng, locks) });
    }
    calls
}

/// A random lock's name and slot, and an owner. A lock usually gets the same owner.
fn draw_lock(rng: &mut Rng, locks: usize) -> (String, String, &'static str) {
    let number = rng.usize(..locks);
    let owner = OWNERS[if rng.u8(..5) == 0 { rng.usize(..3) } else { number % 3 }];
    (format!("res{number}"), format!("n{}", number / 2), owner)
}

fn draw_change(rng: &mut Rng, locks: usize) -> Call {
    let (lock, slot, owner) = draw_lock(rng, locks);
    // No requested TTL equals one of these, so that no comparison depends on elapsed real time.
    let ttl = pick(rng, &["570000", "1170000"]);
    let number =
        pick(rng, &["5", "7", "abc", "-1", "-7", "0", "1.5", "9007199254740990", "9007199254740991"]);
    Call::command(&match rng.u8(..24) {
        0..5 => format!("SET {lock} {owner} PX {ttl}"),
        5 => format!("SET {lock} {owner}"),
        6 => format!("HSET {lock} field value"),
        7 => format!("DEL {}", pick(rng, &[lock.as_str(), INDEX, QUARANTINE])),
        8 | 9 => format!("SET {TOMBSTONE_PREFIX}{owner} broken PX {ttl}"),
        10 | 11 => {
            let words = ["SET", &format!("{TURN_PREFIX}{lock}"), "3 c1 3 600000 w", "PX", ttl];
            return Call::Command(words.map(str::to_owned).into());
        }
        12..15 => {
            let words = ["ZADD", &format!("{LIST_PREFIX}{lock}"), "1", "c1 1 600000 w", "2", "c2 2 600000 w"];
            return Call::Command(words.map(str::to_owned).into());
        }
        15..18 => format!("HSET {NODE_RECORD} {slot} {number}"),
        18 | 19 => format!("HSET {NODE_RECORD} {} {number}", pick(rng, &["high", "high", "floor"])),
        20 => format!("HDEL {NODE_RECORD} {}", pick(rng, &["vote", "high", "floor", "ttl"])),
        21 => format!("HSET {NODE_RECORD} quarantine 1"),
        22 => format!("SET {} 1 PX {ttl}", pick(rng, &[QUARANTINE, QUARANTINE, INDEX, NODE_RECORD])),
        _ => format!("ZADD {INDEX} 0 {lock}"),
    })
}

fn draw_batch(rng: &mut Rng, locks: usize) -> Call {
    let script =
        pick(rng, &[Script::AcquireMany, Script::AcquireMany, Script::RenewMany, Script::ReleaseMany]);
    let count = if locks > 3 { rng.usize(2..=MAX_MEMBERS) } else { rng.usize(2..5) };
    let members: Vec<_> = (0..count).map(|_| draw_lock(rng, locks)).collect();
    let numbers = ["0", "0", "5", "5", "6", "7", "4101", "4294967301", "4294967302", "9007199254740991"];
    let has_record = script != Script::ReleaseMany || rng.bool();
    let mut line = vec![(count + usize::from(has_record)).to_string()];
    line.extend(members.iter().map(|(lock, ..)| lock.clone()));
    line.extend(has_record.then(|| NODE_RECORD.to_owned()));
    line.extend(members.iter().map(|(.., owner)| (*owner).to_owned()));
    if script == Script::AcquireMany {
        line.extend(members.iter().map(|(_, slot, _)| slot.clone()));
    }
    if script != Script::RenewMany {
        line.push(pick(rng, &numbers).to_owned());
    }
    if script != Script::ReleaseMany {
        let unusual = if script == Script::RenewMany { pick(rng, &["1", "abc"]) } else { "abc" };
        line.push(if rng.u8(..20) == 0 { unusual } else { pick(rng, &["600000", "1200000"]) }.to_owned());
    } else if has_record {
        line.extend(["epoch", pick(rng, &["1", "1", "1", "2"])].map(str::to_owned));
    }
    let denied = SendMode::Denied(pick(rng, &["ZADD", "ZADD", "EXISTS", "MGET", "PTTL"]));
    Call::Script(script, pick(rng, &[SendMode::Text, SendMode::Digest, denied]), line)
}

#[live]
fn the_embedded_node_answers_batches_as_redis_does() {
    let mut pair = ServerPair::start(Resp::V2);
    check(120, draw, |calls| {
        pair.request(&["FLUSHALL"]);
        calls.iter().try_for_each(|call| compare_call(&mut pair, call).map(drop))
    });
}

/// A Redis server, with a restricted user and a subscriber to everything.
struct Server {
    pair: ServerPair,
    user: Client,
    listener: Client,
    namespace: Namespace,
}

/// The answer for each member, `None` if it was declined; then the server's contents, and what it published.
type Effect = (Vec<Option<RedisReply>>, Contents, Vec<RedisReply>);

impl Server {
    fn start() -> Self {
        let mut pair = ServerPair::start(Resp::V2);
        let (mut user, mut listener) = (pair.connect().1, pair.connect().1);
        pair.real.request(&words("ACL SETUSER app on >secret"));
        assert_eq!(user.request(&words("AUTH app secret")), RedisReply::Status("OK".into()));
        listener.request(&["PSUBSCRIBE", "*"]);
        Self { pair, user, listener, namespace: Namespace::default() }
    }

    fn allow(&mut self, rights: &str) {
        let reply =
            self.pair.real.request(&words(&format!("ACL SETUSER app resetkeys resetchannels {rights}")));
        assert_eq!(reply, RedisReply::Status("OK".into()));
    }

    /// Moves the names of keys and channels into the namespace.
    fn namespaced(&self, word: &str) -> String {
        let word = match word.split_once("res") {
            Some((before, number)) if number.parse::<u8>().is_ok() && !before.contains("released") => {
                [before, &self.namespace.lock(format!("res{number}"))].concat()
            }
            _ => word.to_owned(),
        };
        if word.starts_with("redfence:") { self.namespace.own(&word) } else { word }
    }

    fn eval(&mut self, script: Script, line: &[String]) -> RedisReply {
        let head = ["EVAL".to_owned(), self.namespace.script(script.text()).into_owned()];
        let request: Vec<_> = head.into_iter().chain(line.iter().map(|word| self.namespaced(word))).collect();
        if script == Script::Join { &mut self.pair.real } else { &mut self.user }.request(&request)
    }

    /// The members of a batch as calls of the single script, each with its usual answer in this epoch.
    fn single_calls(script: Script, line: &[String], epoch: &str) -> Vec<(Vec<String>, RedisReply)> {
        let (keys, argv) = line[1..].split_at(line[0].parse().expect("a number of keys"));
        let (count, ttl) = (keys.iter().filter(|key| *key != NODE_RECORD).count(), &argv[argv.len() - 1]);
        let vote = |counter| RedisReply::Bulk(format!("{counter} {epoch}").into_bytes());
        let single = |at: usize| {
            let (lock, owner) = (&keys[at], &argv[at]);
            let (line, usual) = match script {
                Script::AcquireMany => {
                    let (slot, hint) = (&argv[count + at], &argv[2 * count]);
                    (format!("2 {lock} {NODE_RECORD} {owner} {ttl} {slot} {hint}"), vote(hint))
                }
                Script::RenewMany => (format!("2 {lock} {NODE_RECORD} {owner} {ttl}"), vote(ttl)),
                _ => {
                    let (channel, notice) = (Keys::new("", lock).channel, &argv[count]);
                    (format!("1 {lock} {owner} {channel} {notice}"), RedisReply::Int(1))
                }
            };
            (words(&line), usual)
        };
        (0..count).map(single).collect()
    }

    fn batch(&mut self, script: Script, line: &[String]) -> Vec<Option<RedisReply>> {
        let reply = self.eval(script, line);
        let RedisReply::Array(parts) = &reply else {
            assert_eq!(reply, RedisReply::Int(DECLINED), "{script:?} {line:?}");
            return vec![None; Self::single_calls(script, line, "").len()];
        };
        let mut listed = parts[1..].chunks(2).peekable();
        let members =
            (1..).zip(Self::single_calls(script, line, &text(&parts[0]))).map(|(index, (_, usual))| {
                let member_reply = listed
                    .next_if(|pair| pair[0] == RedisReply::Int(index))
                    .map_or(usual, |pair| pair[1].clone());
                (member_reply != RedisReply::Int(DECLINED)).then_some(member_reply)
            });
        let replies = members.collect();
        assert!(listed.next().is_none(), "{reply:?}");
        replies
    }

    /// The effect of each batch. With `batched`, the members that those batches served run singly instead.
    fn run(&mut self, calls: &[Call], batched: Option<&[Effect]>) -> Vec<Effect> {
        self.pair.real.request(&["FLUSHALL"]);
        let mut effects = Vec::new();
        for call in calls {
            let (script, line, single) = match call {
                Call::Command(words) => {
                    self.pair
                        .real
                        .request(&words.iter().map(|word| self.namespaced(word)).collect::<Vec<_>>());
                    continue;
                }
                Call::Script(script, _, line) => (*script, line, script.member()),
            };
            let Some(single) = single else {
                self.eval(script, line);
                continue;
            };
            let replies = match batched {
                None => self.batch(script, line),
                Some(batched) => {
                    let members =
                        Self::single_calls(script, line, "").into_iter().zip(&batched[effects.len()].0);
                    members
                        .map(|((line, _), served)| served.as_ref().map(|_| self.eval(single, &line)))
                        .collect()
                }
            };
            let normalize = |reply| Call::script(single, "").normalize(reply);
            let replies = replies.into_iter().map(|reply| reply.map(normalize)).collect();
            effects.push((replies, contents_of(&mut self.pair.real), self.published()));
        }
        effects
    }

    fn published(&mut self) -> Vec<RedisReply> {
        let mut messages = vec![self.listener.request(&["PING"])];
        while matches!(messages.last(), Some(RedisReply::Array(parts)) if text(&parts[0]) != "pong") {
            messages.push(self.listener.read());
        }
        messages
    }
}

#[live]
fn a_batch_is_its_members_run_singly_under_any_acl_and_namespace() {
    let mut server = Server::start();
    for (namespace, rights) in [
        ("", "~* &* +@all".to_owned()),
        ("{app}:", "~{app}:* &{app}:* +@all".to_owned()),
        ("", format!("~* &redfence:* {COMMANDS_0_2_0}")),
        ("", format!("~* &redfence:* {COMMANDS_0_2_0} {SORTED_SETS}")),
        ("", format!("~res* ~{NODE_RECORD} ~redfence:*node}}* ~{TURN_PREFIX}res0 +@all")),
    ] {
        server.namespace = Namespace::new(namespace, false).expect("a namespace");
        server.allow(&rights);
        check(30, draw, |calls| {
            let batched = server.run(calls, None);
            let single = server.run(calls, Some(&batched));
            match batched.iter().zip(&single).find(|(batched, single)| batched != single) {
                Some((batched, single)) => Err(format!("{rights}: batched {batched:?}, singly {single:?}")),
                None => Ok(()),
            }
        });
    }
}

#[live]
fn a_batch_declines_only_its_unusual_members_and_needs_no_new_permission() {
    let mut server = Server::start();
    server.allow(&format!("~* &redfence:* {COMMANDS_0_2_0} {SORTED_SETS}"));
    let ([a, b, _], locks) = (OWNERS, "res0 res1 res2 res3");
    let owners = [a; 4].join(" ");
    let mut calls = voting_node_setup();
    calls.extend([
        Call::command("HSET res1 field value"),
        Call::command(&format!("SET res2 {b} PX 570000")),
        Call::Command(
            ["ZADD", &format!("{LIST_PREFIX}res3"), "1", "c1 1 600000 w"].map(str::to_owned).into(),
        ),
        Call::script(Script::AcquireMany, &format!("5 {locks} {NODE_RECORD} {owners} n0 n0 n0 n0 9 600000")),
        Call::script(Script::RenewMany, &format!("5 {locks} {NODE_RECORD} {owners} 1200000")),
        Call::script(Script::ReleaseMany, &format!("4 {locks} {owners} 10")),
    ]);
    let effects = server.run(&calls, None);
    let replies: Vec<_> = effects.iter().map(|(replies, ..)| format!("{replies:?}")).collect();
    let expected = [
        r#"[Some("9 1"), None, Some([0, 9, 570000, 0]), Some("10 1")]"#,
        r#"[Some("1200000 1"), None, Some([0, 0, 570000, 0]), Some("1200000 1")]"#,
        "[Some(1), None, Some(0), Some(1)]",
    ];
    assert_eq!(replies, expected);
    assert!(format!("{:?}", effects[2].2).contains("go 1 10"), "the waiter is called: {:?}", effects[2].2);
    // Redis 6 cannot check a permission without logging a denial.
    if server.pair.real.request(&["EVAL", "return redis.acl_check_cmd and 1", "0"]) == RedisReply::Int(1) {
        assert_eq!(server.pair.real.request(&["ACL", "LOG"]), RedisReply::Array(Vec::new()));
    }
}
