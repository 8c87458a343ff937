//! `memory upgrade` and `doctor` on a PostgreSQL store whose roles are restricted.

use std::assert_matches;
use std::path::Path;

use redfence::FencingToken;
use redfence::memory::{BackendId, Change, Fence, PostgresStore, Store, Written};

use crate::support::{DEADLINE, PostgresServer, live, require_postgres, wait_until};
use crate::{CommandOutput, redfence};

const RELEASE_0_2_0: &str = "efecec4";
const RELEASE_0_3_0: &str = "7857852";
const RELEASE_0_5_0: &str = "8471ae65";
const RELEASE_0_6_0: &str = "3c2cf8d5";
const RELEASE_0_7_0: &str = "e7ac5613";

/// `own` owns the store, `app` uses it through a group, and `anon` gets every table that is created later.
const ROLES: &str = "CREATE USER own; CREATE USER app; CREATE USER reader; CREATE USER anon;
    CREATE ROLE apps ROLE app; GRANT CREATE ON SCHEMA public TO own;
    DO $$ DECLARE object text; BEGIN
      FOR object IN SELECT 'TABLE ' || tablename FROM pg_tables WHERE schemaname = 'public'
        UNION SELECT 'FUNCTION ' || proname FROM pg_proc WHERE proname LIKE 'redfence%'
      LOOP EXECUTE format('ALTER %s OWNER TO own', object); END LOOP;
    END $$;
    GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA public TO apps;
    GRANT SELECT ON ALL TABLES IN SCHEMA public TO reader;
    REVOKE EXECUTE ON ALL FUNCTIONS IN SCHEMA public FROM PUBLIC;
    GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA public TO apps, reader;
    ALTER DEFAULT PRIVILEGES FOR ROLE own REVOKE EXECUTE ON FUNCTIONS FROM PUBLIC;
    ALTER DEFAULT PRIVILEGES FOR ROLE own GRANT ALL ON TABLES TO anon";

/// Closes the tables of 0.6.0 to `anon` by row security alone.
const ROW_SECURITY: &str = "GRANT ALL ON ALL TABLES IN SCHEMA public TO anon;
    GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA public TO anon;
    DO $$ DECLARE name text; BEGIN
      FOR name IN SELECT tablename FROM pg_tables WHERE schemaname = 'public' AND tablename <> 'redfence_mark' LOOP
        EXECUTE format('ALTER TABLE %s ENABLE ROW LEVEL SECURITY', name);
        EXECUTE format('CREATE POLICY apps ON %s TO apps USING (true)', name);
        EXECUTE format('CREATE POLICY anon ON %s TO anon USING (false) WITH CHECK (true)', name);
        EXECUTE format('CREATE POLICY reader ON %s FOR SELECT TO reader USING (true)', name);
      END LOOP;
    END $$";

/// The different things that each role may do with a table or a function, over all those of the store.
const ABILITIES: &str = "SELECT DISTINCT rolname, 'table', relowner::regrole::text, ARRAY(
        SELECT p FROM unnest('{SELECT,INSERT,UPDATE,DELETE,TRUNCATE}'::text[]) p WHERE has_table_privilege(r.oid, c.oid, p))::text
      FROM pg_roles r, pg_class c WHERE relname LIKE 'redfence%' AND relkind = 'r'
    UNION SELECT rolname, 'function', proowner::regrole::text, has_function_privilege(r.oid, p.oid, 'EXECUTE')::text
      FROM pg_roles r, pg_proc p WHERE proname LIKE 'redfence%'
    ORDER BY 1, 2, 3, 4";

struct Database(PostgresServer);

impl Database {
    fn of(release: &str) -> Self {
        let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/upgrade/fixtures");
        let dump = std::fs::read_to_string(fixtures.join(release).join("store.sql")).expect("a fixture");
        let server = PostgresServer::start();
        server.sql(&dump);
        server.sql(ROLES);
        Self(server)
    }

    fn url(&self, role: &str) -> String {
        format!("postgres://{role}@{}/postgres", self.0.addr())
    }

    fn upgrade(&self, role: &str) -> CommandOutput {
        redfence(&["memory", "upgrade", "--store", &self.url(role)])
    }

    fn has_marks(&self) -> bool {
        self.0.sql("SELECT to_regclass('redfence_mark') IS NOT NULL") == "t"
    }

    fn doctor(&self, role: &str) -> serde_json::Value {
        let backend = PostgresServer::url_at(self.0.addr(), "postgres");
        redfence(&["doctor", "--json", "--backend", &backend, "--store", &self.url(role)]).json()
    }

    /// What `doctor` says about the store without a warning.
    fn notes(&self, role: &str) -> String {
        self.doctor(role)["store"]["notes"].to_string()
    }

    /// What `doctor` advises for this check, if it finds anything.
    fn advice(&self, role: &str, check: &str) -> Option<String> {
        let report = self.doctor(role);
        let finding = report["findings"].as_array()?.iter().find(|finding| finding["check"] == check)?;
        Some(format!("{}; {}", finding["what"].as_str()?, finding["next"].as_str()?))
    }

    /// Runs the SQL of the advice, and returns it.
    #[track_caller]
    fn follow(&self, advice: Option<String>) -> String {
        let advice = advice.expect("a finding");
        let (_, sql) = advice.split_once("run: ").expect("SQL");
        let (sql, _) = sql.rsplit_once(';').expect("a statement");
        self.0.sql(&format!("SET ROLE own; {sql}"));
        sql.to_owned()
    }

    /// Writes a key under enough locks to need the table of marks.
    async fn assert_usable(&self, role: &str) {
        let store =
            PostgresStore::open_within(&self.url(role), DEADLINE * 10).await.expect("the store opens");
        let backend = store.backend().await.expect("a reply").unwrap_or_else(|| BackendId::new("redlock"));
        for order in 0..40 {
            let fence =
                Fence::new(backend.clone(), FencingToken::from_wire(5)).for_lock(&format!("{role}/{order}"));
            let written = store.write("orders", Change::set(b"x").under(&fence)).await;
            assert_matches!(written, Ok(Written::Applied { .. }), "{order}: {written:?}");
        }
    }
}

#[live(needs = require_postgres)]
async fn an_upgrade_changes_nothing_that_a_role_can_do() {
    let by_owner =
        [RELEASE_0_2_0, RELEASE_0_3_0, RELEASE_0_5_0, RELEASE_0_6_0].map(|release| (release, "own"));
    for (release, upgrader) in by_owner.into_iter().chain([(RELEASE_0_6_0, "tester")]) {
        let database = Database::of(release);
        let before = database.0.sql(ABILITIES);
        database.upgrade(upgrader).expect(0);
        assert!(database.has_marks());
        assert_eq!(database.0.sql(ABILITIES), before, "{release} by {upgrader}");
        database.assert_usable("app").await;
        for role in ["own", "app", "reader"] {
            database.upgrade(role).expect(0);
            for check in ["store-upgrade", "store-privileges", "store-marks"] {
                assert_eq!(database.advice(role, check), None, "{role}");
            }
        }
    }
}

#[live(needs = require_postgres)]
async fn an_upgrade_that_cannot_be_done_fails_with_its_cause() {
    let database = Database::of(RELEASE_0_6_0);
    database.upgrade("app").expect(78).expect_stderr("upgrade as own");
    assert!(database.advice("app", "store-upgrade").is_some_and(|advice| advice.contains("upgrade as own")));
    database.assert_usable("app").await;

    database.0.sql("REVOKE CREATE ON SCHEMA public FROM own, PUBLIC");
    database.upgrade("own").expect(78).expect_stderr("GRANT CREATE ON SCHEMA public TO own");
    database.0.sql("GRANT CREATE ON SCHEMA public TO own");

    let sleepers = "FROM pg_stat_activity WHERE wait_event = 'PgSleep'";
    std::thread::scope(|scope| {
        let transaction = "DO $$ BEGIN PERFORM FROM redfence_value FOR UPDATE; PERFORM pg_sleep(60);
            EXCEPTION WHEN query_canceled THEN END $$";
        scope.spawn(|| database.0.sql(transaction));
        wait_until(DEADLINE, || database.0.sql(&format!("SELECT count(*) {sleepers}")) == "1");
        let blocked = database.upgrade("own");
        database.0.sql(&format!("SELECT pg_cancel_backend(pid) {sleepers}"));
        blocked.expect(69).expect_stderr("a long transaction");
    });
    assert!(!database.has_marks());
    assert!(database.advice("own", "store-upgrade").is_some());
    database.upgrade("own").expect(0);
}

#[live(needs = require_postgres)]
async fn a_store_of_0_7_0_gets_the_scan_setting_from_its_owner_and_fails_no_other_role() {
    let database = Database::of(RELEASE_0_7_0);
    database.0.sql(ROW_SECURITY);
    let before = database.0.sql(ABILITIES);
    let bitmap_scans =
        || database.0.sql("SELECT current_setting('enable_bitmapscan') FROM redfence_begin('1s')");

    database.upgrade("app").expect(0).expect_stderr("upgrade as own");
    database.assert_usable("app").await;
    assert_eq!(bitmap_scans(), "on");
    assert_eq!(database.advice("app", "store-upgrade"), None);
    assert!(database.notes("app").contains("upgrade as own"), "{}", database.notes("app"));

    database.upgrade("own").expect(0);
    assert_eq!(bitmap_scans(), "off");
    assert_eq!(database.0.sql(ABILITIES), before);
    assert!(!database.notes("app").contains("upgrade"), "{}", database.notes("app"));
    database.assert_usable("own").await;
}

#[live(needs = require_postgres)]
async fn a_store_of_0_5_0_refuses_fenced_calls_until_its_owner_upgrades_it() {
    let database = Database::of(RELEASE_0_5_0);
    let url = database.url("app");
    redfence(&["memory", "abandon-import", "--store", &url]).expect(0);
    redfence(&["doctor", "--store", &url]).expect(2);
    assert!(
        database.advice("app", "store-functions").unwrap().contains("redfence memory upgrade --store URL")
    );
    let folder = tempfile::tempdir().unwrap();
    let export = folder.path().join("export.jsonl").display().to_string();
    redfence(&["memory", "export", &export, "--store", &url]).expect(0);

    database.upgrade("app").expect(78).expect_stderr("upgrade as own");
    database.upgrade("own").expect(0);
    database.assert_usable("app").await;
    assert_eq!(database.advice("app", "store-functions"), None);
}

#[live(needs = require_postgres)]
fn an_upgrade_does_not_deadlock_a_running_call() {
    for tables in [["redfence_store", "redfence_value"], ["redfence_value", "redfence_store"]] {
        let database = Database::of(RELEASE_0_5_0);
        // It locks one table, waits until the upgrade wants that, and then locks the other.
        let call = format!(
            "DO $$ BEGIN LOCK TABLE {} IN ROW SHARE MODE;
               WHILE NOT EXISTS (SELECT FROM pg_locks WHERE NOT granted) LOOP PERFORM pg_sleep(0.01); END LOOP;
               LOCK TABLE {} IN ROW SHARE MODE;
             END $$",
            tables[0], tables[1]
        );
        std::thread::scope(|scope| {
            scope.spawn(|| database.0.sql(&call));
            let is_running = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'";
            wait_until(DEADLINE, || database.0.sql(is_running) == "1");
            database.upgrade("own").expect(0);
        });
    }
}

#[live(needs = require_postgres)]
async fn a_writer_without_delete_keeps_working() {
    let database = Database::of(RELEASE_0_6_0);
    database.0.sql("REVOKE DELETE ON redfence_value FROM apps");
    database.upgrade("own").expect(0);
    database.assert_usable("app").await;
}

#[live(needs = require_postgres)]
async fn a_store_with_row_security_keeps_the_functions_of_0_6_0() {
    let database = Database::of(RELEASE_0_6_0);
    database.0.sql(ROW_SECURITY);
    database.upgrade("own").expect(78).expect_stderr("row security");
    database.assert_usable("own").await;
    database.assert_usable("app").await;
    assert!(!database.has_marks());
    assert!(database.advice("own", "store-upgrade").is_some_and(|advice| advice.contains("row security")));
    let shut_out = database.advice("anon", "store-unusable").expect("a finding");
    assert!(shut_out.contains("row security hides") && !shut_out.contains("GRANT"), "{shut_out}");
}

#[live(needs = require_postgres)]
async fn an_older_store_is_upgraded_without_opening_the_marks() {
    for release in [RELEASE_0_2_0, RELEASE_0_5_0] {
        let database = Database::of(release);
        database.0.sql(ROW_SECURITY);
        database.upgrade("own").expect(0);
        database.assert_usable("app").await;
        assert_eq!(database.0.sql("SELECT has_table_privilege('anon', 'redfence_mark', 'DELETE')"), "f");
        assert_eq!(database.advice("own", "store-marks"), None);
        database.0.sql("REVOKE apps FROM app");
        assert_eq!(database.0.sql("SELECT has_table_privilege('app', 'redfence_mark', 'DELETE')"), "f");
    }
}

#[live(needs = require_postgres)]
async fn doctor_closes_the_marks_that_0_7_0_has_opened() {
    let database = Database::of(RELEASE_0_7_0);
    database.0.sql(ROW_SECURITY);
    database.0.sql(
        "CREATE USER tenant; GRANT ALL ON ALL TABLES IN SCHEMA public TO tenant; REVOKE ALL ON redfence_mark FROM tenant;
         GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA public TO tenant;
         CREATE POLICY tenant ON redfence_store TO tenant USING (true);
         CREATE POLICY tenant ON redfence_operation TO tenant USING (true);
         CREATE POLICY tenant ON redfence_value TO tenant USING (key = 'own');
         REVOKE EXECUTE ON FUNCTION redfence_load_mark FROM apps, anon",
    );
    let before = database.0.sql(ABILITIES);
    database.upgrade("own").expect(0);
    assert_eq!(database.0.sql(ABILITIES), before);

    let grant = database.follow(database.advice("own", "store-privileges"));
    assert_eq!(grant, "GRANT EXECUTE ON FUNCTION public.redfence_load_mark TO app");
    let revoke = database.follow(database.advice("app", "store-marks"));
    assert_eq!(revoke, "REVOKE ALL ON public.redfence_mark FROM anon");

    database.0.sql(
        "REVOKE ALL ON redfence_mark FROM apps; GRANT ALL ON redfence_mark TO PUBLIC;
         ALTER TABLE redfence_mark ENABLE ROW LEVEL SECURITY",
    );
    database.follow(database.advice("own", "store-marks"));
    assert_eq!(database.advice("own", "store-marks"), None);
    assert_eq!(database.0.sql("SELECT has_table_privilege('anon', 'redfence_mark', 'DELETE')"), "f");
    database.assert_usable("app").await;
}

#[live(needs = require_postgres)]
async fn doctor_prints_the_grant_for_each_object() {
    let database = Database::of(RELEASE_0_6_0);
    database.upgrade("own").expect(0);
    // The last two only refuse the clients of schema 1.
    let objects = database.0.sql(
        "SELECT 'TABLE ' || tablename FROM pg_tables WHERE schemaname = 'public' UNION SELECT 'FUNCTION ' || proname
         FROM pg_proc WHERE proname LIKE 'redfence%' AND proname NOT IN ('redfence_read', 'redfence_write')",
    );
    for object in objects.lines() {
        database.0.sql(&format!("REVOKE ALL ON {object} FROM apps"));
        let check = if object == "TABLE redfence_store" { "store-unusable" } else { "store-privileges" };
        let grant = database.follow(database.advice("app", check));
        let (_, name) = object.split_once(' ').expect("a kind");
        assert!(grant.ends_with(&format!("public.{name} TO app")) && !grant.contains(';'), "{grant}");
    }
    database.0.sql("REVOKE EXECUTE ON ALL FUNCTIONS IN SCHEMA public FROM app");
    database.follow(database.advice("own", "store-privileges"));
    // These are the least privileges that pass the check.
    assert_eq!(database.advice("app", "store-privileges"), None);
    database.assert_usable("app").await;
}
