//! `redfence memory` and `redfence doctor --store`.

use std::time::Duration;

use redfence::memory::recipes::{Budget, TaskQueue};
use redfence::memory::{SharedMemory, StoreUrl};
use serde_json::json;

use crate::support::{Options, live, require_nothing};
use crate::{CommandOutput, command, finish, redfence};

struct Folder(tempfile::TempDir);

impl Folder {
    fn new() -> Self {
        let folder = Self(tempfile::tempdir().expect("a folder"));
        folder.write("config", b"prefix = \"locks:\"");
        folder
    }

    fn write(&self, name: &str, bytes: &[u8]) {
        std::fs::write(self.0.path().join(name), bytes).expect("a file");
    }

    fn url(&self, name: &str) -> String {
        format!("sqlite:{}", self.0.path().join(name).display())
    }

    fn run_on(&self, store: &str, args: &str) -> CommandOutput {
        let mut memory = command(&["memory", "--store", store]);
        memory.args(args.split(' ')).current_dir(&self.0).env("REDFENCE_CONFIG", "config");
        finish(memory)
    }

    fn run(&self, args: &str) -> CommandOutput {
        self.run_on("sqlite:m", args)
    }
}

#[live(needs = require_nothing)]
fn values_are_written_read_listed_searched_and_repaired() {
    let folder = Folder::new();
    folder.run("list").expect(78);
    assert!(!folder.0.path().join("m").exists(), "reading creates no store");
    folder.run(r#"put n/east {"year":1,"title":"Café"} --embedding [1,0]"#).expect(0);
    folder.run(r#"put n/north {"year":2} --embedding [0,1] --ttl 1h"#).expect(0);
    folder.write("bytes", b"\xff\0");
    folder.run("put raw --file bytes --if-version 0").expect(0);
    folder.run("put raw again --if-version 0").expect(1).expect_stderr("has version 1");
    folder.run("put raw again --if-absent").expect(1).expect_stderr("has a value");
    folder.run("put raw again --if-absent --if-version 1").expect(2);
    assert_eq!(folder.run("get n/north").expect(0).stdout, r#"{"year":2}"#);
    assert_eq!(folder.run("get raw --json").json()["base64"], "/wA=");
    assert_eq!(folder.run("list").stdout, "n/east\nn/north\nraw\n");
    assert_eq!(folder.run("list --prefix n/ --after n/east --json").json()["keys"], json!(["n/north"]));
    for (query, key) in [
        ("CAFÉ", "n/east"),
        ("--vector [0.1,1] --limit 1", "n/north"),
        (r#"--filter {"year":{"$gt":1}}"#, "n/north"),
    ] {
        let found = folder.run(&format!("search {query}")).expect(0).stdout;
        assert!(found.starts_with(key) && found.lines().count() == 1, "{query}: {found}");
    }
    for wrong in
        ["search --vector [1]", "put k v --embedding [NaN,1]", "get k --prefix n/", "change-backend a a"]
    {
        folder.run(wrong).expect(2);
    }
    folder.run("forget raw").expect(0);
    folder.run("get raw").expect(1);
    folder.run("put raw again --if-version 0").expect(0);
    folder.run("change-backend redlock etcd").expect(0);
    folder.run("change-backend redlock zookeeper").expect(78).expect_stderr("tokens from etcd");
}

#[live(needs = require_nothing)]
fn a_bad_record_is_named_and_nothing_is_imported() {
    let folder = Folder::new();
    folder.write("bad", b"{\"key\":\"a\",\"text\":\"x\"}\n{\"text\":\"y\"}\n");
    folder.run("import bad").expect(2).expect_stderr("line 2");
    assert_eq!(folder.run("list").expect(0).stdout, "");
    folder.write("good", br#"[{"key": "a", "text": "x", "source": "wiki"}]"#);
    assert_eq!(folder.run("import good --json").expect(0).json()["records"], 1);
    folder.run("export missing/dump").expect(74);
    folder.run("export ./m").expect(2).expect_stderr("part of the store");
    assert_eq!(folder.run("get a").expect(0).stdout, "x");
}

#[live(needs = require_nothing)]
fn a_large_import_is_checked_first_and_then_written_in_batches() {
    let folder = Folder::new();
    let records: String = (0..5001).map(|n| format!("{{\"key\":\"k{n:04}\",\"value\":{n}}}\n")).collect();
    folder.write("bad", format!("{records}{{\"key\":\"l\",\"value\":NaN}}").as_bytes());
    folder.run("import bad").expect(2).expect_stderr("line 5002: NaN is not allowed");
    assert_eq!(folder.run("list").expect(0).stdout, "");

    folder.write("good", records.as_bytes());
    let mut piped = command(&["memory", "--store", &folder.url("m"), "import", "-"]);
    piped.stdin(std::fs::File::open(folder.0.path().join("good")).expect("a file"));
    finish(piped).expect(0).expect_stderr("in batches");
    assert_eq!(folder.run("get k5000").expect(0).stdout, "5000");
    assert!(!folder.run_on("sqlite:n", "import --atomic good").expect(0).stderr.contains("batches"));
}

#[live(needs = require_nothing)]
fn purge_reports_what_it_reclaimed_and_only_postgres_has_a_vector_index() {
    let folder = Folder::new();
    folder.write("dump", br#"{"key":"k","value":1,"expires_at_ms":1,"embedding":[1]}"#);
    folder.run("import dump").expect(0);
    let purged = folder.run("purge --json").expect(0).json();
    assert_eq!((&purged["values"], &purged["operations"]), (&json!(1), &json!(0)));
    folder.run("vector-index").expect(78).expect_stderr("PostgreSQL");
    assert_eq!(folder.run("vector-index --drop --json").expect(0).json()["indexed"], false);
}

#[live(needs = require_nothing)]
fn an_old_store_is_upgraded_only_on_request() {
    let folder = Folder::new();
    folder.write("m", include_bytes!("../../../../tests/upgrade/fixtures/efecec4/store.sqlite"));
    for args in ["import config", "put k v", "export"] {
        folder.run(args).expect(78).expect_stderr("redfence memory upgrade");
    }
    folder.run("upgrade").expect(0);
    assert_eq!(folder.run("get east").expect(0).stdout, "E");
}

#[live]
async fn a_queue_survives_a_restore_and_an_evicted_task() -> Result<(), Box<dyn std::error::Error>> {
    let (folder, redis) = (Folder::new(), Options::new().start());
    let (url, hour) = (redis.url(), Duration::from_secs(3600));
    let queue = TaskQueue::new(SharedMemory::shared(url.parse::<StoreUrl>()?.open("memory:").await?), "q/r");
    for task in ["a", "b"] {
        queue.add(task, b"").await?;
    }
    folder.run_on(&url, "export dump").expect(0);
    queue.claim("w", hour).await?;
    folder.run_on(&url, "import dump").expect(0).expect_stderr("claim numbers");
    assert_eq!(queue.open_tasks().await?, 2);

    redis.ask::<()>(&["DEL", &redis.keys("*task/a")[0]]);
    assert_eq!(queue.claim("w", hour).await?.unwrap().task, "b");
    let repaired = folder.run_on(&url, "repair-queues --json").expect(0).json();
    assert_eq!(repaired["lost"], json!([{ "queue": "q/r", "task": "a" }]));
    assert_eq!((queue.open_tasks().await?, queue.add("a", b"").await?), (1, true));
    Ok(())
}

#[live]
async fn work_continues_after_an_export_through_redis() -> Result<(), Box<dyn std::error::Error>> {
    let (folder, redis, hour) = (Folder::new(), Options::new().start(), Duration::from_secs(3600));
    let open = async |name| {
        let memory =
            SharedMemory::shared(folder.url(name).parse::<StoreUrl>().unwrap().open("").await.unwrap());
        (Budget::new(memory.clone(), "b"), TaskQueue::new(memory, "q"))
    };
    let (budget, queue) = open("m").await;
    budget.open(10).await?;
    let reservation = budget.idempotent("k").reserve(6).await?;
    queue.add("claimed", b"").await?;
    let claim = queue.claim("w", hour).await?.unwrap();
    queue.add("waiting", b"\xff").await?;
    for (from, to) in [(folder.url("m"), redis.url()), (redis.url(), folder.url("copy"))] {
        folder.run_on(&from, "export dump").expect(0);
        folder.run_on(&to, "import dump").expect(0);
    }
    let (budget, queue) = open("copy").await;
    assert_eq!(budget.idempotent("k").reserve(6).await?, reservation);
    assert_eq!(queue.claim("w", hour).await?.unwrap().payload, b"\xff");
    Ok(queue.complete(&claim).await?)
}

fn doctor(store: &str) -> CommandOutput {
    redfence(&["doctor", "--json", "--store", store])
}

#[live(needs = require_nothing)]
fn the_doctor_checks_an_sqlite_store_without_nodes() {
    let folder = Folder::new();
    doctor(&folder.url("m")).expect(0);
    folder.run("put k v").expect(0);
    assert_eq!(doctor(&folder.url("m")).expect(0).json()["findings"], json!([]));
}

#[live]
fn the_doctor_checks_a_redis_store_without_nodes() {
    let (folder, redis) = (Folder::new(), Options::new().append_only(false).start());
    folder.run_on(&redis.url(), "put k v").expect(69).expect_stderr("trust_settings=yes");
    assert!(doctor(&redis.url()).expect(2).stdout.contains("appendonly"));
    redis.kill();
    doctor(&redis.url()).expect(2);
    folder.run_on(&redis.url(), "put k v").expect(69);
}
