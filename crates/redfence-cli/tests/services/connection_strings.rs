//! PostgreSQL connection strings, variables and files, compared with psql.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use tempfile::TempDir;

use crate::support::{Certificates, DEADLINE, Issued, PostgresServer, live, require_postgres, wait_until};
use crate::{CommandOutput, command, finish};

const PASSWORD: &str = r"hunter2 :'\@";

/// A connection string, and variables separated by spaces. Every case names the test's own port.
type Case = (&'static str, &'static str);

/// Both programs reach the same database as the same user.
const ACCEPTED: &[Case] = &[
    ("postgresql://locked:{encoded}@{addr}/app", ""),
    ("postgres://{addr}?user=locked&password={encoded}&dbname=app", ""),
    ("postgres://{addr}/app?user=me@example", ""),
    (r"host=127.0.0.1 port = {port} dbname='app' user=locked password='hunter2 :\'\\@'", ""),
    ("postgres://tester@127.0.0.1/app?port={port}", ""),
    ("postgres://tester@/app?host=localhost,127.0.0.1&port={port},{port}", ""),
    ("postgres://tester@:{port}/app?host={folder}", ""),
    ("postgres://tester@{addr}/app?target_session_attrs=primary&gssencmode=disable&client_encoding=utf8", ""),
    ("postgres://locked@{addr}/app", "PGPASSWORD={password}"),
    ("postgres://{addr}/app", "PGUSER=locked PGPASSWORD={password}"),
    ("postgres://", "PGHOST={folder} PGPORT={port} PGUSER=tester PGDATABASE=app"),
    ("dbname=postgres", "PGHOST=127.0.0.1 PGPORT={port} PGUSER=tester PGDATABASE=app"),
    ("postgres://locked@{addr}/app", "HOME={files}"),
    ("postgres://locked@{addr}/app?passfile={files}/.pgpass", ""),
    ("service=agents", "HOME={files}"),
    ("postgres:///postgres", "PGSERVICE=agents PGSERVICEFILE={files}/.pg_service.conf PGUSER=nobody"),
    ("postgres://tester@localhost:{port}/app?host={folder}", ""),
    ("postgres://tester@other:{port}/app?host=localhost&hostaddr=127.0.0.1", ""),
    // This role is refused in plain text.
    ("postgres://encrypted@{addr}/app", ""),
];

/// Like [`ACCEPTED`], and both programs use TLS. The certificate is valid for `localhost` only.
const ENCRYPTED: &[Case] = &[
    ("postgres://tester@localhost:{port}/app?sslmode=verify-full&sslrootcert={ca}", ""),
    ("postgres://tester@localhost:{port}/app?ssl=true&sslrootcert={ca}", ""),
    ("postgres://tester@{addr}/app?sslmode=verify-ca&sslrootcert={ca}", ""),
    ("hostaddr=127.0.0.1 port={port} user=tester dbname=app sslmode=verify-ca sslrootcert={ca}", ""),
    ("postgres://tester@localhost:{port}/app", "PGSSLMODE=verify-full PGSSLROOTCERT={ca}"),
    ("postgres://tester@{addr}/app", "PGSSLMODE=require"),
    ("postgres://localhost@localhost:{port}/app?sslmode=verify-full", "HOME={files}"),
];

/// Both programs fail, and redfence gives this cause.
const REFUSED: &[(Case, &str)] = &[
    (("postgres://locked:{encoded}@{addr}/app?pgbouncer=true", ""), "`pgbouncer`"),
    (("host=127.0.0.1 port={port} user=locked password=a hunter2=b", ""), "after the password"),
    (("postgres://locked@{addr}/app", "PGPASSWORD=hunter2"), "authentication failed"),
    (("postgres://locked:hunter2@{addr}/app", ""), "check the user and its password"),
    (("postgres://locked@{addr}/app", "PGPASSFILE={files}/readable"), "mode 0600"),
    (("postgres://tester@{addr}/app?sslmode=verify-full&sslrootcert={ca}", ""), "sslmode=verify-ca"),
    (
        ("postgres://tester@{addr}/app?sslmode=verify-full&sslrootcert={ca}", ""),
        "a name that the certificate lists",
    ),
    (
        ("postgres://tester@{addr}/app?sslmode=verify-ca&sslrootcert={files}/stranger/authority.pem", ""),
        "certificate",
    ),
    (("postgres://encrypted@{addr}/app?sslmode=disable", ""), "in the server's pg_hba.conf"),
];

/// psql connects without verifying the certificate or its name. redfence says how to ask for that.
const STRICTER: &[(Case, &str)] = &[
    (("postgres://tester@{addr}/app?sslmode=require", ""), "sslmode=no-verify"),
    (("host=127.0.0.1 port={port} user=tester dbname=app", "PGSSLMODE=require"), "sslmode=no-verify"),
    (("postgres://tester@{addr}/app?sslmode=require&sslrootcert={ca}", ""), "sslmode=verify-ca"),
];

struct Setup {
    server: PostgresServer,
    files: TempDir,
}

impl Setup {
    fn start() -> Self {
        let setup =
            Self { server: PostgresServer::start_with_tls(), files: tempfile::tempdir().expect("a folder") };
        setup.server.sql("CREATE DATABASE app");
        for role in ["locked", "encrypted", "localhost", "\"me@example\""] {
            let password = PASSWORD.replace('\'', "''");
            setup.server.sql(&format!("CREATE USER {role} SUPERUSER PASSWORD '{password}'"));
        }
        let (files, authority) = (setup.files.path(), Issued::authority("authority", &[]));
        let certificates = |folder: &str, authority: &Issued| {
            fs::create_dir(files.join(folder)).expect("a folder");
            Certificates::write(&files.join(folder), authority, &authority.sign("localhost", &["localhost"]))
        };
        certificates("stranger", &Issued::authority("stranger", &[]));
        let Certificates { authority: root, certificate, key } = certificates(".postgresql", &authority);
        for (file, name) in [(root, "root.crt"), (certificate, "postgresql.crt"), (key, "postgresql.key")] {
            write(&file.with_file_name(name), &fs::read_to_string(&file).expect("a PEM file"), 0o600);
        }
        let passwords = setup.expand("*:1:*:*:wrong\n127.0.0.1:{port}:app:locked:hunter2 \\:'\\\\@\n");
        write(&files.join(".pgpass"), &passwords, 0o600);
        write(&files.join("readable"), &passwords, 0o644);
        let services = "[other]\nuser=nobody\n[agents]\n# A comment\nhost={folder}\nport={port}\nuser=tester\ndbname=app\n";
        write(&files.join(".pg_service.conf"), &setup.expand(services), 0o600);
        setup.install_certificate(&authority, &authority.sign("server", &["localhost"]));
        setup
    }

    /// Replaces the server's certificate.
    fn install_certificate(&self, authority: &Issued, certificate: &Issued) {
        Certificates::write(self.server.folder(), authority, certificate);
        self.server.sql("SELECT pg_reload_conf()");
        wait_until(DEADLINE, || self.psql(ENCRYPTED[0]).code == 0);
    }

    fn expand(&self, text: &str) -> String {
        let placeholders = [
            ("{addr}", self.server.addr().to_string()),
            ("{port}", self.server.addr().port().to_string()),
            ("{folder}", self.server.folder().display().to_string()),
            ("{ca}", self.server.authority().display().to_string()),
            ("{files}", self.files.path().display().to_string()),
            ("{password}", PASSWORD.to_owned()),
            ("{encoded}", PASSWORD.bytes().map(|byte| format!("%{byte:02x}")).collect()),
        ];
        placeholders
            .iter()
            .fold(text.to_owned(), |text, (placeholder, value)| text.replace(placeholder, value))
    }

    /// Runs with these variables, and without the user's own `PG*` variables and files.
    fn run(&self, mut command: Command, variables: &str) -> CommandOutput {
        for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("PG")) {
            command.env_remove(name);
        }
        command.env("HOME", self.files.path().join("stranger"));
        for (name, value) in variables.split(' ').filter_map(|variable| variable.split_once('=')) {
            command.env(name, self.expand(value));
        }
        finish(command)
    }

    /// Prints `database|user|ssl`.
    fn psql(&self, (string, variables): Case) -> CommandOutput {
        let mut psql = Command::new(self.server.psql());
        psql.args([&self.expand(string), "-wXAtc", &session("pid = pg_backend_pid()")]);
        self.run(psql, variables)
    }

    /// Prints `database|user|ssl` for the connection that holds a lock.
    fn redfence(&self, (string, variables): Case) -> CommandOutput {
        let mut run =
            command(&["--backend", &self.expand(string), "run", "probe", "--nowait", "--", "env", "-i"]);
        let admin = PostgresServer::url_at(self.server.addr(), "postgres");
        run.arg(self.server.psql()).args([&admin, "-XAtc", &session("application_name = 'redfence'")]);
        let result = self.run(run, variables);
        assert!(!format!("{result:?}").contains("hunter2"), "{string}: {result:?}");
        result
    }

    fn memory(&self, (string, variables): Case, args: &[&str]) -> CommandOutput {
        self.run(command(&[&["memory", "--store", &self.expand(string)], args].concat()), variables)
    }
}

fn session(condition: &str) -> String {
    format!(
        "SELECT datname, usename, ssl FROM pg_stat_activity JOIN pg_stat_ssl USING (pid)
         WHERE {condition} ORDER BY backend_start DESC LIMIT 1"
    )
}

fn write(file: &Path, text: &str, mode: u32) {
    fs::write(file, text).expect("written");
    fs::set_permissions(file, fs::Permissions::from_mode(mode)).expect("the mode is set");
}

#[live(needs = require_postgres)]
fn connection_strings_mean_what_they_mean_to_psql() {
    let setup = Setup::start();
    let both = |case: Case| {
        let [psql, redfence] = [setup.psql(case), setup.redfence(case)];
        assert!(psql.code == 0 && redfence.code == 0, "{case:?}: {psql:?} {redfence:?}");
        (psql.stdout, redfence.stdout)
    };
    for case in ACCEPTED {
        let (psql, redfence) = both(*case);
        let database_and_user = |line: &str| line.rsplit_once('|').expect("three columns").0.to_owned();
        assert_eq!(database_and_user(&redfence), database_and_user(&psql), "{case:?}");
    }
    for case in ENCRYPTED {
        let (psql, redfence) = both(*case);
        assert!(redfence == psql && psql.ends_with("|t\n"), "{case:?}: {psql} {redfence}");
    }
    for (cases, psql_connects) in [(REFUSED, false), (STRICTER, true)] {
        for (case, cause) in cases {
            assert_eq!(setup.psql(*case).code == 0, psql_connects, "{case:?}");
            setup.redfence(*case).expect(78).expect_stderr(cause);
        }
    }
    let unverified = ("postgres://tester@{addr}/app?sslmode=no-verify", "");
    assert_eq!(setup.redfence(unverified).expect(0).stdout, "app|tester|t\n");

    // A store accepts the same strings. If its URL names a host, variables cannot redirect it.
    setup.memory(("service=agents", "HOME={files}"), &["put", "k", "v"]).expect(0);
    let elsewhere = "PGDATABASE=postgres PGUSER=nobody PGOPTIONS=-csearch_path=other PGSERVICE=other";
    let read = setup.memory(("postgres://tester@{addr}/app", elsewhere), &["get", "k"]).expect(0);
    assert_eq!(read.expect_stderr("PGOPTIONS is ignored").stdout.trim(), "v");
    let result = setup.redfence(("postgres://tester@{addr}", "PGDATABASE=app")).expect(78);
    result.expect_stderr("PGDATABASE is set");

    let self_signed = Issued::authority("localhost", &["localhost"]);
    setup.install_certificate(&self_signed, &self_signed);
    assert_eq!(both(ENCRYPTED[0]).1, "app|tester|t\n");
    setup.memory(ENCRYPTED[0], &["get", "k"]).expect(0);
    let stranger = "postgres://tester@localhost:{port}/app?sslrootcert={files}/stranger/authority.pem";
    setup.redfence((stranger, "")).expect(78).expect_stderr("self-signed");
    setup.memory((stranger, ""), &["get", "k"]).expect(78).expect_stderr("self-signed");

    // The name makes the host count as another machine.
    let remote = "postgres://tester@db.example:{port}/app?hostaddr=127.0.0.1";
    setup.redfence((remote, "PGSSLMODE=disable")).expect(78).expect_stderr("certificate");
    let plain = PostgresServer::start();
    let url = format!("postgres://tester@db.example:{}/postgres?hostaddr=127.0.0.1", plain.addr().port());
    let lock =
        |url: &str, variables| setup.run(command(&["--backend", url, "run", "x", "--", "true"]), variables);
    lock(&url, "").expect(78);
    lock(&url, "PGSSLMODE=disable").expect(0).expect_stderr("allows plain text");

    let ambiguous = format!("postgres://tester@{}/postgres?host={{folder}}&port={{port}}", plain.addr());
    lock(&setup.expand(&ambiguous), "").expect(78).expect_stderr("which is another server");
}
