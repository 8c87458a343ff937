//! Tests what the specification omits: an index of many keys, its sweep, and the leases of release 0.3.0.

use std::assert_matches;
use std::collections::BTreeSet;

use fastrand::Rng;
use redfence_proto::Owner;
use redfence_proto::node::keys::NODE_RECORD;
use redfence_proto::node::lua::{INDEX, Script};

use crate::calls::{Call, Contents, SendMode, TTL_UNIT, compare_call, text, words};
use crate::locks::LEGACY_OWNER;
use crate::pair::ServerPair;
use crate::support::live;
use crate::wire::{RedisReply, Resp};

const OWNER: Owner = Owner::from_bits(0xA);

/// Both servers, which must agree on every call.
struct ComparedServers(ServerPair);

impl ComparedServers {
    fn claimed() -> Self {
        let mut servers = Self(ServerPair::start(Resp::V2));
        servers.on_record(Script::Join, "upgrade claim 1");
        servers
    }

    fn voting() -> Self {
        let mut servers = Self::claimed();
        servers.on_record(Script::Join, "upgrade admit 1 4 1 3 1 checked _");
        servers
    }

    #[track_caller]
    fn call(&mut self, call: &Call) -> (RedisReply, Contents) {
        compare_call(&mut self.0, call).expect("the same at both")
    }

    fn command(&mut self, line: &str) -> RedisReply {
        self.call(&Call::command(line)).0
    }

    fn on_record(&mut self, script: Script, line: &str) -> RedisReply {
        self.call(&Call::script(script, &format!("1 {NODE_RECORD} {line}"))).0
    }

    fn grant(&mut self, name: &str, send_mode: SendMode) {
        let line = format!("2 {name} {NODE_RECORD} {OWNER} {TTL_UNIT} n1 0");
        let (reply, _) = self.call(&Call::Script(Script::Acquire, send_mode, words(&line)));
        assert_matches!(reply, RedisReply::Bulk(_));
    }

    fn index(&mut self) -> Vec<String> {
        parts(self.command(&format!("ZRANGE {INDEX} 0 -1"))).iter().map(text).collect()
    }

    /// The quarantine, the cursor and the names of one page.
    fn page(&mut self, count: usize, after: &str) -> (RedisReply, Option<String>, Vec<String>) {
        let page = parts(self.on_record(Script::Copy, &format!("upgrade read 1 {count} {after}")));
        let names = parts(page[2].clone()).into_iter().map(|entry| text(&parts(entry)[0])).collect();
        (page[0].clone(), (page[1] != RedisReply::Null).then(|| text(&page[1])), names)
    }
}

#[track_caller]
fn parts(reply: RedisReply) -> Vec<RedisReply> {
    let RedisReply::Array(parts) = reply else { panic!("no array: {reply:?}") };
    parts
}

fn names() -> Vec<String> {
    // Byte order differs from that of most locales.
    ["A", "Z", "a", "a-b", "a0", "aa", "b", "z", "é"].map(str::to_owned).into()
}

#[live]
fn paging_skips_no_key_whatever_is_removed_between_two_pages() {
    let mut servers = ComparedServers::voting();
    for seed in 0..12 {
        let (mut rng, count) = (Rng::with_seed(seed), seed as usize % 4 + 1);
        names().iter().for_each(|name| servers.grant(name, SendMode::Digest));
        let (mut kept, mut listed) = (BTreeSet::from_iter(names()), Vec::new());
        let mut cursor = Some("_".to_owned());
        while let Some(after) = cursor {
            let (_, next, page) = servers.page(count, &after);
            assert!(
                page.len() <= count && page.iter().all(|name| kept.contains(name)),
                "seed {seed}: {page:?}"
            );
            listed.extend(page);
            // The cursor's own key, and any other, is released or expires.
            for name in next.iter().chain(rng.choice(&names())) {
                let release = Call::script(Script::Release, &format!("1 {name} {OWNER} channel 7"));
                servers.call(&if rng.bool() { release } else { Call::command(&format!("DEL {name}")) });
                kept.remove(name);
            }
            cursor = next;
        }
        assert!(listed.is_sorted_by(|one, other| one < other), "seed {seed}: {listed:?}");
        assert!(kept.iter().all(|name| listed.contains(name)), "seed {seed}: {kept:?} {listed:?}");
        servers.page(99, "_");
        assert_eq!(servers.index(), Vec::from_iter(kept), "seed {seed}: reading removes expired names");
        servers.call(&Call::advance_time());
    }
}

#[live]
fn sweeping_removes_every_expired_name_and_no_other() {
    let mut servers = ComparedServers::voting();
    for (count, period) in [(1, 2), (2, 1), (2, 3), (3, 4), (20, 2)] {
        names().iter().for_each(|name| servers.grant(name, SendMode::Digest));
        let mut kept = names();
        for name in names().iter().step_by(period) {
            servers.command(&format!("DEL {name}"));
            kept.retain(|other| other != name);
        }
        // One pass, wherever the previous one has left the cursor.
        let sweeps =
            (0..names().len() / count + 2).map(|_| servers.on_record(Script::Sweep, &count.to_string()));
        let removed: usize = sweeps.map(|reply| text(&reply).parse::<usize>().expect("a count")).sum();
        assert_eq!((removed, servers.index()), (names().len() - kept.len(), kept), "pages of {count}");
        servers.call(&Call::advance_time());
    }
}

#[live]
fn a_lease_that_cannot_be_listed_is_reported_as_a_quarantine() {
    let mut servers = ComparedServers::voting();
    servers.grant("job", SendMode::Denied("ZADD"));
    assert_eq!(servers.page(9, "_"), (RedisReply::Int(600_000), None, Vec::new()));
    let renew = words(&format!("2 job {NODE_RECORD} {OWNER} 1200000"));
    servers.call(&Call::Script(Script::Renew, SendMode::Denied("ZADD"), renew.clone()));
    assert_eq!(servers.page(9, "_").0, RedisReply::Int(1_200_000));
    servers.call(&Call::Script(Script::Renew, SendMode::Text, renew));
    assert_eq!(servers.page(9, "_").2, ["job"], "an extension lists it when it can");
}

/// The last step checks that the script behaves differently without its scan.
#[live]
fn a_denied_name_is_reported_as_a_quarantine_only_while_its_key_exists() {
    let mut servers = ComparedServers::voting();
    let read = Call::Script(
        Script::Copy,
        SendMode::Denied("PTTL"),
        words(&format!("1 {NODE_RECORD} upgrade read 1 99 _")),
    );
    servers.grant("job", SendMode::Text);
    assert_eq!(parts(servers.call(&read).0)[0], RedisReply::Int(600_000));
    servers.command("DEL job");
    assert_eq!(parts(servers.call(&read).0)[0], RedisReply::Int(0));
    servers.0.edit = Some(("is_denied and scan('0')", "false".to_owned()));
    assert!(compare_call(&mut servers.0, &read).is_err_and(|difference| difference.contains("600000")));
}

/// Every page of release 0.4.0 advances `progress`, and its admission drops unknown fields.
#[live]
fn a_conflict_loses_its_list_when_an_older_release_may_have_written_it() {
    let (mut servers, conflict) = (ComparedServers::claimed(), Owner::CONFLICT);
    let write = |name| format!("upgrade write 1 0 {name} {OWNER} {TTL_UNIT} {name} {conflict} {TTL_UNIT}");
    let older = [("HSET", "progress 2", 0), ("HDEL", "conflicts progress", 0), ("HMGET", "progress", 1)];
    for ((command, fields, released), steps) in
        older.into_iter().flat_map(|row| (0..3).map(move |steps| (row, steps)))
    {
        servers.command("FLUSHALL");
        servers.on_record(Script::Join, "upgrade claim 1");
        servers.on_record(Script::Copy, &write("job"));
        servers.command(&format!("{command} {NODE_RECORD} {fields}"));
        if steps > 1 {
            servers.on_record(Script::Copy, &write("other"));
        }
        if steps > 0 {
            servers.on_record(Script::Join, "upgrade admit 1 4 1 3 1 checked _");
        }
        let (reply, _) = servers.call(&Call::script(Script::Release, &format!("1 job {OWNER} channel 7")));
        assert_eq!(reply, RedisReply::Int(released), "{command} {fields}, then {steps} steps");
    }
}

#[live]
fn a_copy_leaves_other_data_alone_and_shows_progress() {
    let mut servers = ComparedServers::claimed();
    let mut progress = BTreeSet::new();
    for other in ["SET job text PX 600000", &format!("SET job {OWNER}"), "HSET job field 1"] {
        servers.command("DEL job");
        let data = |contents: Contents| Vec::from_iter(contents.into_iter().filter(|row| row.key == "job"));
        let before = data(servers.call(&Call::command(other)).1);
        for ttl in [0, TTL_UNIT] {
            let write = format!("1 {NODE_RECORD} upgrade write 1 0 job {OWNER} {ttl}");
            let (reply, after) = servers.call(&Call::script(Script::Copy, &write));
            assert_eq!(text(&reply).starts_with("-OCCUPIED"), ttl > 0, "{other}: {reply:?}");
            assert_eq!(data(after), before);
            assert!(progress.insert(text(&parts(servers.on_record(Script::Join, "upgrade"))[9])));
        }
    }
}

#[live]
fn the_conversion_lists_old_leases_and_leaves_other_data_alone() {
    let mut servers = ComparedServers(ServerPair::start(Resp::V2));
    let terms = "cluster 1 nodes 3 longest 900000 restarts trusted";
    servers.command(&format!("HSET {NODE_RECORD} version 2 life x epoch 1 floor 4 high 9 n1 9 {terms}"));
    let keys = [
        ("lease", format!("{LEGACY_OWNER} PX 600000"), "n1"),
        ("without-ttl", LEGACY_OWNER.to_owned(), "n1"),
        ("too-long", format!("{LEGACY_OWNER} PX 1200000"), "n1"),
        ("never-granted", format!("{LEGACY_OWNER} PX 600000"), "n2"),
        ("digest", "d41d8cd98f00b204e9800998ecf8427e PX 600000".to_owned(), "n1"),
    ];
    keys.iter().for_each(|(name, rest, _)| drop(servers.command(&format!("SET {name} {rest}"))));
    let (_, before) = servers.call(&Call::command("PING"));
    for mode in ["peek", "keep"] {
        let (reply, after) = servers.call(&Call::script(Script::Join, &format!("1 {NODE_RECORD} {mode}")));
        assert_eq!((text(&reply).starts_with("-OLDERFORMAT"), &after), (mode == "keep", &before));
    }
    assert_eq!(
        servers.on_record(Script::Copy, "upgrade read 1 9 _"),
        RedisReply::Null,
        "the index is incomplete"
    );

    let (mut cursor, mut after) = ("0".to_owned(), Contents::new());
    for ((name, _, slot), to) in keys.iter().zip([5, 6, 7, 8, 0]) {
        let page = Call::script(Script::Convert, &format!("2 {NODE_RECORD} {name} {cursor} {to} {slot}"));
        let (reply, contents) = servers.call(&page);
        (cursor, after) = (text(&reply), contents);
    }
    assert_eq!((cursor.as_str(), servers.page(9, "_").2), ("null", vec!["lease".to_owned()]));
    let converted = LEGACY_OWNER.parse::<Owner>().expect("an owner").converted();
    let renew = Call::script(Script::Renew, &format!("2 lease {NODE_RECORD} {converted} 1"));
    assert_eq!(text(&servers.call(&renew).0), "600000 1");
    let mut others = before.iter().filter(|row| row.key != NODE_RECORD && row.key != "lease");
    assert!(others.all(|row| after.contains(row)), "{after:?}");
}
