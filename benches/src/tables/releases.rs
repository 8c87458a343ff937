//! The release script, beside the native compare-and-delete of Redis 8 and Valkey 9.

use redfence_proto::node::lua::Script;

use crate::cost::median_of;
use crate::support::{Options, RedisServer};

const CALLS: usize = 5_000;

pub(crate) fn report(rounds: usize) {
    let server = RedisServer::with(Options::new().append_only(false));
    let load = |text| server.ask::<String>(&["SCRIPT", "LOAD", text]);
    let plain = include_str!("../../../proto/src/node/lua/release.lua");
    let (shipped, plain) = (load(Script::Release.text()), load(plain));
    let script = |digest| vec![vec!["EVALSHA", digest, "1", "lock", "owner", "channel", "7 7"]];
    let publish = vec!["PUBLISH", "channel", "7 7"];
    let candidates = [
        ("script, as shipped", script(&shipped)),
        ("script, without the wait list", script(&plain)),
        ("DELEX IFEQ and PUBLISH", vec![vec!["DELEX", "lock", "IFEQ", "owner"], publish.clone()]),
        ("DELIFEQ and PUBLISH", vec![vec!["DELIFEQ", "lock", "owner"], publish]),
    ];
    let known =
        candidates.iter().filter(|(_, commands)| server.try_ask::<redis::Value>(&commands[0]).is_ok());
    let mut measured: Vec<_> = known.map(|candidate| (candidate, Vec::new())).collect();
    for _ in 0..rounds.max(1) {
        for ((_, commands), micros) in &mut measured {
            micros.push(command_time(&server, commands));
        }
    }
    println!("\nThe server's own time for one release:\n\n| | time |\n|---|---|");
    let base = median_of(measured[0].1.iter().copied()) as f64;
    for ((name, _), micros) in &measured {
        let micros = median_of(micros.iter().copied()) as f64;
        println!("| {name} | {:.2} us ({:.2}) |", micros / CALLS as f64, micros / base);
    }
}

/// Microseconds that the server reports for [`CALLS`] releases.
fn command_time(server: &RedisServer, commands: &[Vec<&str>]) -> u64 {
    let mut calls = redis::pipe();
    for _ in 0..CALLS {
        calls.cmd("SET").arg("lock").arg("owner");
        for words in commands {
            calls.cmd(words[0]).arg(&words[1..]);
        }
    }
    server.ask::<String>(&["CONFIG", "RESETSTAT"]);
    calls.exec(&mut server.connection()).expect("all commands are known");
    let stats: String = server.ask(&["INFO", "commandstats"]);
    let micros = |words: &Vec<&str>| {
        let line = stats
            .lines()
            .find_map(|line| line.strip_prefix(&format!("cmdstat_{}:", words[0].to_lowercase())));
        line?.split(',').find_map(|field| field.strip_prefix("usec=")?.parse::<u64>().ok())
    };
    commands.iter().map(|words| micros(words).expect("its statistics")).sum()
}
