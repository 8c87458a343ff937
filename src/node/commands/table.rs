//! Every command that the node implements, with its users and its purpose.

use super::{connection, hashes, keys, pubsub, scripting, server, sorted_sets, strings, transactions};
use crate::node::dispatch::flag::{NO_AUTH, NO_SCRIPT, NOT_QUEUED, SUBSCRIBED};
use crate::node::dispatch::{Command, Handler, NeededBy};

use NeededBy::{Clients, Lock, Log, Scripts, Store, Tests};

const fn row(
    name: &'static str,
    arity: i64,
    run: Handler,
    needed_by: &'static [NeededBy],
    purpose: &'static str,
) -> Command {
    Command { name, arity, flags: 0, run, needed_by, purpose }
}

/// A subcommand has its own row, named `command|subcommand` as in the errors of Redis.
pub(super) const TABLE: &[Command] = &[
    row("get", 2, strings::get, &[Lock, Scripts, Clients], "read the owner of a lock"),
    row("mget", -2, strings::mget, &[Scripts], "read the owners of a batch of locks"),
    row("set", -3, strings::set, &[Lock, Scripts, Clients, Log], "take a lock with its TTL"),
    row("del", -2, keys::del, &[Scripts, Store, Clients, Log], "release a lock, forget a value"),
    row("exists", -2, keys::exists, &[Scripts, Clients], "see whether a lock is held or awaited"),
    row("type", 2, keys::type_of, &[Lock, Store], "say what else a key holds that is no lock"),
    row("pttl", 2, keys::pttl, &[Lock, Scripts], "see how long a lock is still held"),
    row("scan", -2, keys::scan, &[Lock, Scripts, Store], "list the locks of a node"),
    row("strlen", 2, strings::strlen, &[Lock, Scripts], "tell a lock from other data"),
    row("pexpire", -3, keys::pexpire, &[Scripts], "extend a lock"),
    row("pexpireat", -3, keys::pexpireat, &[Log], "extend a lock again"),
    row("keys", 2, keys::keys, &[Tests], "list what a node holds"),
    row("flushall", 1, keys::flushall, &[Log, Tests], "lose all data"),
    row("hset", -4, hashes::hset, &[Scripts, Store, Log], "write the node record, write a value"),
    row("hsetnx", 4, hashes::hsetnx, &[Store], "mark a store with the version of its schema"),
    row("hget", 3, hashes::hget, &[Store], "read the record of a store"),
    row("hmget", -3, hashes::hmget, &[Scripts, Store], "read the node record, read a value"),
    row("hkeys", 2, hashes::hkeys, &[Store], "list the keys of a store"),
    row("hexists", 3, hashes::hexists, &[Store], "check the index of a store"),
    row("hdel", -3, hashes::hdel, &[Scripts, Store, Log], "end the vote of a node, remove a value"),
    row("hincrby", 4, hashes::hincrby, &[Store], "count the versions of a value"),
    row(
        "zadd",
        -4,
        sorted_sets::zadd,
        &[Scripts, Store, Log],
        "list a waiter, index a key (whole scores only)",
    ),
    row("zrem", -3, sorted_sets::zrem, &[Scripts, Store, Log], "remove a waiter, or a key from an index"),
    row("zrange", -4, sorted_sets::zrange, &[Scripts], "read a wait list or the index of leases"),
    row("zrank", 3, sorted_sets::zrank, &[Scripts], "find a position in either"),
    row("zrangebylex", -4, sorted_sets::zrangebylex, &[Store], "list a page of keys"),
    row("zlexcount", 4, sorted_sets::zlexcount, &[Store], "count keys"),
    row("publish", 3, pubsub::publish, &[Lock, Scripts], "announce a release, send a roll call"),
    row("subscribe", -2, pubsub::subscribe, &[Lock], "wait for a release").flags(NO_SCRIPT | SUBSCRIBED),
    row("unsubscribe", -1, pubsub::unsubscribe, &[Lock], "stop waiting").flags(NO_SCRIPT | SUBSCRIBED),
    row("pubsub|channels", 2, pubsub::channels, &[Tests], "see who is still waiting"),
    row("eval", -3, scripting::eval, &[Lock, Clients], "run a script by its text").flags(NO_SCRIPT),
    row("evalsha", -3, scripting::evalsha, &[Lock, Store, Clients], "run a script by its digest")
        .flags(NO_SCRIPT),
    row("script|load", 3, scripting::load, &[Store], "send a script whose digest is unknown")
        .flags(NO_SCRIPT),
    row("script|flush", 2, scripting::flush, &[Tests], "forget all scripts, as a restart does")
        .flags(NO_SCRIPT),
    row("multi", 1, transactions::multi, &[Store], "forget a value and its name together")
        .flags(NO_SCRIPT | NOT_QUEUED),
    row("exec", 1, transactions::exec, &[Store], "the end of the same").flags(NO_SCRIPT | NOT_QUEUED),
    row("hello", -1, connection::hello, &[Lock, Store], "choose the version of the protocol")
        .flags(NO_SCRIPT | NO_AUTH),
    row("auth", -2, connection::auth, &[Clients], "give the password").flags(NO_SCRIPT | NO_AUTH),
    row("ping", -1, connection::ping, &[Clients, Tests], "see whether a node answers").flags(SUBSCRIBED),
    row("quit", -1, connection::quit, &[Tests], "end a connection")
        .flags(NO_SCRIPT | NO_AUTH | SUBSCRIBED | NOT_QUEUED),
    row("info", -1, server::info, &[Scripts, Clients, Tests], "tell the lives of a node apart"),
    row("time", 1, server::time, &[Lock, Scripts, Store], "measure how far the clock of a node is off"),
];

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::fs;
    use std::path::Path;

    use super::*;
    use crate::node::keyspace::Keyspace;
    use crate::proto::node::lua::Script;
    use crate::proto::wait::waitlist::scripts::{SHOW, WAIT};

    /// The store's scripts, included as text because `node` must not import `memory`.
    const STORE: [&str; 9] = [
        include_str!("../../memory/builtin/redis/scripts/commit.lua"),
        include_str!("../../memory/builtin/redis/scripts/fence.lua"),
        include_str!("../../memory/builtin/redis/scripts/fetch.lua"),
        include_str!("../../memory/builtin/redis/scripts/history.lua"),
        include_str!("../../memory/builtin/redis/scripts/list.lua"),
        include_str!("../../memory/builtin/redis/scripts/maintain.lua"),
        include_str!("../../memory/builtin/redis/scripts/open.lua"),
        include_str!("../../memory/builtin/redis/scripts/prelude.lua"),
        include_str!("../../memory/builtin/redis/scripts/write.lua"),
    ];

    fn needed_by(need: NeededBy) -> BTreeSet<String> {
        TABLE.iter().filter(|row| row.needed_by.contains(&need)).map(|row| row.name.to_owned()).collect()
    }

    /// The commands that a script calls.
    fn called(script: &str) -> BTreeSet<String> {
        let calls = script.split("call('").skip(1).filter_map(|text| text.split('\'').next());
        calls.map(str::to_ascii_lowercase).collect()
    }

    /// The table as `commands.md` has it.
    fn markdown() -> String {
        let mut text = "| command | words | needed by | to |\n|---|---|---|---|\n".to_owned();
        for row in TABLE {
            let name = row.name.to_ascii_uppercase().replace('|', " ");
            let more = if row.arity < 0 { " or more" } else { "" };
            let needed_by: Vec<_> =
                row.needed_by.iter().map(|need| format!("{need:?}").to_ascii_lowercase()).collect();
            let (words, needed_by) = (row.arity.abs(), needed_by.join(", "));
            text.push_str(&format!("| `{name}` | {words}{more} | {needed_by} | {} |\n", row.purpose));
        }
        text
    }

    #[test]
    fn the_documentation_shows_this_table() {
        let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/node/commands.md");
        if std::env::var_os("REDFENCE_UPDATE").is_some_and(|set| set == "1") {
            fs::write(&file, markdown()).unwrap();
        }
        let shown = fs::read_to_string(&file).unwrap();
        assert_eq!(shown, markdown(), "REDFENCE_UPDATE=1 writes {}", file.display());
    }

    #[test]
    fn every_command_is_listed_once_and_has_a_user() {
        let names: BTreeSet<_> = TABLE.iter().map(|row| row.name).collect();
        assert_eq!(names.len(), TABLE.len());
        for row in TABLE {
            assert!(!row.needed_by.is_empty() && !row.purpose.is_empty(), "{}", row.name);
        }
    }

    #[test]
    fn the_scripts_of_the_lock_call_what_the_table_says() {
        let scripts = Script::ALL.map(Script::text).into_iter().chain([WAIT, SHOW]);
        let called: BTreeSet<_> = scripts.flat_map(called).collect();
        assert_eq!(called, needed_by(Scripts));
    }

    #[test]
    fn the_scripts_of_the_store_call_what_the_table_says() {
        let called: BTreeSet<_> = STORE.into_iter().flat_map(called).collect();
        assert!(called.len() > 3 && called.is_subset(&needed_by(Store)), "{called:?}");
    }

    #[test]
    fn the_log_holds_what_the_table_says() {
        let mut keyspace = Keyspace::default();
        keyspace.record_effects();
        keyspace.put_string(b"k", b"v", Some(10));
        keyspace.expire_at(b"k", 20);
        keyspace.put_field(b"h", b"f", b"1").unwrap();
        keyspace.remove_field(b"h", b"f").unwrap();
        keyspace.set_score(b"z", b"m", Some(0)).unwrap();
        keyspace.set_score(b"z", b"m", None).unwrap();
        keyspace.remove(b"k");
        keyspace.clear();
        let effects = keyspace.take_effects();
        let recorded: BTreeSet<_> =
            effects.iter().map(|words| String::from_utf8_lossy(&words[0]).to_ascii_lowercase()).collect();
        assert_eq!(recorded, needed_by(Log));
    }
}
