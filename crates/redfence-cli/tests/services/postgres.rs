//! The commands with `--backend postgres://..`.

use serde_json::Value;

use crate::support::{
    DEADLINE, LOCKED_USER, PgBouncer, Port, PostgresServer, live, require_pgbouncer, require_pgvector,
    require_postgres, wait_until,
};
use crate::{CommandOutput, command, finish};

fn run_on(backend: &str, args: &str) -> CommandOutput {
    let mut command = command(&args.split(' ').collect::<Vec<_>>());
    command.env("REDFENCE_BACKEND", backend);
    finish(command)
}

#[live(needs = require_postgres)]
fn the_lock_commands_work_on_a_url_with_several_hosts() {
    let (server, down) = (PostgresServer::start(), Port::reserve());
    let url = format!("postgresql://tester@{},{}/postgres", down.addr(), server.addr());
    let run = |args: &str| run_on(&url, args);
    run("ready").expect(0);
    let handle = run("acquire a --ttl 5m --json").expect(0).json();
    let owner = handle["owner"].as_str().expect("an owner");
    run("acquire a --ttl 5m --nowait").expect(75);
    let status = run("status a --json").expect(0).json();
    assert_eq!((&status["state"], &status["owner"]), (&"held".into(), &handle["owner"]));
    assert!(run("list --json").expect(0).stdout.contains("\"a\""));
    run(&format!("extend a --owner {owner} --ttl 5m")).expect(0);
    run(&format!("release a --owner {owner}")).expect(0);
    run(&format!("release a --owner {owner}")).expect(79);

    let token = run("run a --ttl 60s -- printenv REDFENCE_TOKEN").expect(0).stdout;
    assert!(token.trim().parse::<u64>().ok() > handle["token"].as_u64(), "{token}");
    run("run jobs --permits 2 --ttl 60s -- true").expect(0);
    run("acquire a --ttl 5m").expect(0);
    run("break a --reason stuck --yes").expect(0);
    assert_eq!(run("status a --json").expect(0).json()["state"], "free");
}

#[live(needs = require_postgres)]
fn a_password_comes_from_the_url_or_a_file_and_is_never_shown() {
    let server = PostgresServer::start();
    server.sql("ALTER ROLE tester SET password_encryption = 'scram-sha-256'");
    server.sql(&format!("CREATE ROLE {LOCKED_USER} SUPERUSER LOGIN PASSWORD 'right'"));
    let url = format!("postgres://{LOCKED_USER}:hunter2@{0},{0}/postgres", server.addr());
    let refused = run_on(&url, "acquire a --ttl 5m").expect(78);
    refused.expect_stderr("authentication failed");
    let invalid = run_on(&format!("{url}?hunter2"), "status a").expect(78);
    for result in [refused, invalid, run_on(&url, "config").expect(0), run_on(&url, "doctor").expect(2)] {
        assert!(!format!("{result:?}").contains("hunter2"), "{result:?}");
    }
    let folder = tempfile::tempdir().unwrap();
    let (password, config) = (folder.path().join("password"), folder.path().join("config.toml"));
    std::fs::write(&password, "right").unwrap();
    std::fs::write(&config, format!("backend = '{url}'\nnode-timeout = '20s'")).unwrap();
    for words in [&["acquire", "a", "--ttl", "5m"][..], &["memory", "put", "key", "value"]] {
        let mut command = command(&[words, &["--node-credentials", password.to_str().unwrap()]].concat());
        command.env("REDFENCE_CONFIG", &config);
        finish(command).expect(0);
    }
}

#[live(needs = require_pgbouncer)]
fn the_doctor_reports_durability_replication_and_notifications() {
    let server = PostgresServer::start();
    server.sql("CREATE ROLE app LOGIN; GRANT CREATE ON DATABASE postgres TO app");
    server.sql("GRANT CREATE ON SCHEMA public TO app");
    let doctor = |address, code| {
        let found =
            run_on(&format!("postgres://app@{address}/postgres"), "doctor --json").expect(code).json();
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let checks =
            found["findings"].as_array().expect("findings").iter().map(|found| text(&found["check"]));
        let node = &found["nodes"][0];
        (
            checks.collect::<Vec<_>>().join(" "),
            format!("{}; {}", text(&node["server"]), text(&node["persistence"])),
        )
    };
    let expect = |address, checks: &str, ending: &str| {
        let (found, line) = doctor(address, 1);
        assert!(
            found == checks && line.starts_with("PostgreSQL ") && line.ends_with(ending),
            "{found}: {line}"
        );
    };
    expect(server.addr(), "fsync", "notifications arrive; fsync off, synchronous_commit on, no standby");
    let pooler = PgBouncer::start(server.addr(), "transaction", 2);
    expect(pooler.addr(), "fsync", "through a pooler, polling; fsync off, synchronous_commit on, no standby");
    let standby = server.synchronous_standby();
    expect(server.addr(), "fsync", "1 standby(s), synchronous");
    server.sql("ALTER ROLE app SET synchronous_commit = local");
    expect(server.addr(), "fsync replication", "synchronous_commit local, 1 standby(s), asynchronous");
    assert_eq!(doctor(standby.addr(), 2).0, "unreachable");
}

#[live(needs = require_postgres)]
fn the_doctor_checks_the_default_store_and_names_an_old_transaction() {
    let server = PostgresServer::durable();
    // The default since PostgreSQL 15.
    server.sql("REVOKE CREATE ON SCHEMA public FROM PUBLIC");
    server.sql("CREATE ROLE app LOGIN; GRANT ALL ON DATABASE postgres TO app");
    let run = |args: &str| run_on(&format!("postgres://app@{}/postgres", server.addr()), args);
    // The first check must not create the tables.
    for _ in 0..2 {
        assert!(run("doctor --require-existing").expect(2).stdout.contains("no lock tables"));
    }
    let refused = run("doctor").expect(0).stdout;
    run("doctor --require-existing").expect(0);
    run(&format!("doctor --store postgres://app@{}/postgres", server.addr())).expect(2);
    assert!(
        refused.contains("permission denied") && refused.contains("CREATE ON SCHEMA public"),
        "{refused}"
    );
    run("doctor --store in-process").expect(0);

    server.sql("GRANT USAGE, CREATE ON SCHEMA public TO app");
    let passed = run("doctor").expect(0).stdout;
    assert!(passed.contains("does not exist yet") && !passed.contains("note:"), "{passed}");
    assert_eq!(server.sql("SELECT count(*) FROM pg_tables WHERE schemaname = 'public'"), "0");

    let sleeper = "FROM pg_stat_activity WHERE wait_event = 'PgSleep'";
    let (pid, result) = std::thread::scope(|scope| {
        scope.spawn(|| {
            server.sql("DO $$ BEGIN PERFORM pg_sleep(120); EXCEPTION WHEN query_canceled THEN END $$")
        });
        wait_until(DEADLINE, || !server.sql(&format!("SELECT pid {sleeper}")).is_empty());
        server.sql(
            "DO $$ BEGIN FOR n IN 1..1000 LOOP
               PERFORM set_config('synchronous_commit', 'off', true), txid_current(); COMMIT;
             END LOOP; END $$",
        );
        let seen = (server.sql(&format!("SELECT pid {sleeper}")), run("doctor"));
        server.sql(&format!("SELECT pg_cancel_backend(pid) {sleeper}"));
        seen
    });
    let named = result.expect(0).stdout;
    assert!(named.contains(&format!("note: the transaction of process {pid} ")), "{named}");
}

#[live(needs = require_postgres)]
fn a_missing_synchronous_standby_is_named_and_leaves_no_holder() {
    let primary = PostgresServer::start();
    let standby = primary.synchronous_standby();
    let run = |args: &str| run_on(&PostgresServer::url_at(primary.addr(), "postgres"), args);
    run("run job -- true").expect(0);
    run("memory put note 1").expect(0);

    // The acquisition commits only after its client has exited.
    standby.freeze();
    run("run job --ttl 10m --nowait --node-timeout 2s -- true").expect(69);
    standby.thaw();
    run("run job --timeout 1m -- true").expect(0);

    standby.stop();
    wait_until(DEADLINE, || primary.sql("SELECT count(*) FROM pg_stat_replication") == "0");
    run("ready").expect(69).expect_stderr("synchronous standby");
    assert_eq!(run("list").expect(69).stdout, "");
}

#[live(needs = require_pgbouncer)]
fn a_waiter_behind_a_pooler_reports_an_outage_once() {
    let server = PostgresServer::start();
    let pooler = PgBouncer::start_with(server.addr(), "transaction", 4, "server_login_retry=15");
    let url = PostgresServer::url_at(pooler.addr(), "postgres");
    run_on(&url, "acquire a --ttl 5m").expect(0);
    let waited = std::thread::scope(|scope| {
        let waiter = scope.spawn(|| run_on(&url, "run a --timeout 8s -- true"));
        wait_until(DEADLINE, || server.sql("SELECT count(*) FROM redfence_lock.entry") == "2");
        server.shutdown();
        waiter.join().unwrap()
    });
    let count = |words| waited.stderr.matches(words).count();
    assert!(count("a connection to PostgreSQL ended") <= 1, "{waited:?}");
    assert_eq!(count("cannot connect to PostgreSQL"), 1, "{waited:?}");
    assert!(count("server login has been failing") > 0, "{waited:?}");
}

#[live(needs = require_pgvector)]
fn advice_about_a_store_names_the_flag_to_change() {
    let server = PostgresServer::start_with_pgvector();
    let url = PostgresServer::url_at(server.addr(), "postgres");
    let report = run_on(&format!("{url}?schema=typo"), "doctor").expect(2).stdout;
    assert!(report.contains("--backend names") && !report.contains("check --store"), "{report}");
    server.sql("CREATE SCHEMA closed; GRANT USAGE ON SCHEMA closed TO PUBLIC; CREATE USER guest");
    let guest = format!("postgres://guest@{}/postgres?schema=closed", server.addr());
    for command in ["mcp", "serve --listen=127.0.0.1:0 --stop-with-stdin"] {
        run_on(&guest, command).expect(78).expect_stderr("--backend names");
    }

    run_on(&url, "memory put k v").expect(0);
    run_on(&url, "memory vector-index --m 64").expect(2).expect_stderr("--ef-construction 128");
    server.sql(
        "CREATE INDEX redfence_embedding_hnsw ON redfence_embedding USING hnsw ((embedding::vector(2)) vector_cosine_ops);
         UPDATE pg_index SET indisvalid = false WHERE indexrelid = 'redfence_embedding_hnsw'::regclass",
    );
    let report = run_on(&url, &format!("doctor --store {url}")).stdout;
    assert!(report.contains("is invalid") && report.contains("memory vector-index"), "{report}");
}
