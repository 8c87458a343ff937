//! Access to the files that a release wrote.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, UNIX_EPOCH};

use redfence::FencingToken;
use redfence_testing::{Options, RedisServer, Variant, require_redis_cli};

#[derive(Clone, Copy, PartialEq)]
pub(crate) struct Fixture {
    pub(crate) release: &'static str,
    commit: &'static str,
}

impl Variant for Fixture {
    fn test_name(self, _: &str, function: &str) -> String {
        format!("upgrade::{}::{function}", self.release)
    }

    fn require(self) -> Result<(), String> {
        require_redis_cli()
    }
}

impl Fixture {
    /// One for each row of the manual's table of releases, oldest first.
    pub(crate) fn all() -> Vec<Self> {
        let manual = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/upgrading.md");
        let manual = std::fs::read_to_string(manual).expect("docs/upgrading.md").leak();
        let rows = manual.lines().skip_while(|line| *line != "| Release | Commit |").skip(2);
        let fixture = |row: &'static str| {
            let (release, commit) = row.strip_prefix("| ")?.strip_suffix("` |")?.split_once(" | `")?;
            Some(Self { release, commit })
        };
        let all: Vec<_> =
            rows.take_while(|row| !row.is_empty()).map(|row| fixture(row).expect(row)).collect();
        assert!(!all.is_empty(), "docs/upgrading.md has no table of releases");
        all
    }

    /// The releases whose stores have this version of the schema.
    pub(crate) fn with_schema(schema: u32) -> Vec<Self> {
        Self::all().into_iter().filter(|fixture| fixture.schema() == schema).collect()
    }

    fn schema(self) -> u32 {
        if matches!(self.release, "0.1.0" | "0.2.0") { 1 } else { 2 }
    }

    /// Release 0.4.0 added delayed tasks, and operation IDs that expire.
    pub(crate) fn is_since_0_4_0(self) -> bool {
        !matches!(self.release, "0.1.0" | "0.2.0" | "0.3.0")
    }

    pub(crate) fn is_since_0_5_0(self) -> bool {
        self.is_since_0_4_0() && self.release != "0.4.0"
    }

    pub(crate) fn since_0_5_0() -> Vec<Self> {
        Self::all().into_iter().filter(|fixture| fixture.is_since_0_5_0()).collect()
    }

    pub(crate) fn is_since_0_6_0(self) -> bool {
        self.is_since_0_5_0() && self.release != "0.5.0"
    }

    pub(crate) fn since_0_6_0() -> Vec<Self> {
        Self::all().into_iter().filter(|fixture| fixture.is_since_0_6_0()).collect()
    }

    pub(crate) fn is_since_0_7_0(self) -> bool {
        self.is_since_0_6_0() && self.release != "0.6.0"
    }

    pub(crate) fn since_0_7_0() -> Vec<Self> {
        Self::all().into_iter().filter(|fixture| fixture.is_since_0_7_0()).collect()
    }

    pub(crate) fn is_since_0_9_0(self) -> bool {
        self.is_since_0_7_0() && !matches!(self.release, "0.7.0" | "0.8.0")
    }

    pub(crate) fn path(self, file: &str) -> PathBuf {
        Path::new(env!("CARGO_MANIFEST_DIR")).join("upgrade/fixtures").join(self.commit).join(file)
    }

    /// The last token issued for the lock `value`. Every store has seen it.
    pub(crate) fn token(self) -> FencingToken {
        FencingToken::from_wire(self.issued()["token"].as_u64().expect("a token"))
    }

    /// The ID of the open reservation in a store.
    pub(crate) fn reservation(self, store: &str) -> String {
        self.issued()["reservations"][store].as_str().expect("a reservation").to_owned()
    }

    /// Starts a Redis server and replays an append-only file into it.
    pub(crate) fn redis(self, file: &str) -> RedisServer {
        self.replay(file, RedisServer::start())
    }

    /// As [`Self::redis`], with the server's clock a minute after the recording.
    pub(crate) fn redis_after_recording(self, file: &str) -> RedisServer {
        let recorded = std::fs::read_to_string(self.path("lease.time")).expect("lease.time");
        let recorded = UNIX_EPOCH + Duration::from_secs(recorded.trim().parse().expect("a Unix time"));
        let age = recorded.elapsed().expect("a time in the past");
        let server = Options::new().own_clock().start();
        server.shift_clock(60_000 - i64::try_from(age.as_millis()).expect("an age"));
        self.replay(file, server)
    }

    fn replay(self, file: &str, server: RedisServer) -> RedisServer {
        let log = File::open(self.path(file)).expect("an append-only file");
        let replay = Command::new("redis-cli").args(["-u", &server.url(), "--pipe"]).stdin(log).output();
        let replay = replay.expect("redis-cli runs");
        assert!(replay.status.success(), "{replay:?}");
        server
    }

    fn issued(self) -> serde_json::Value {
        serde_json::from_slice(&std::fs::read(self.path("issued.json")).expect("issued.json")).expect("JSON")
    }
}
