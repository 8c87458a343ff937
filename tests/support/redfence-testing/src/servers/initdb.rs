//! Data directories for PostgreSQL. `initdb` runs once for each installation, and later servers copy its
//! result from `target/initdb`, which takes a seventh of the CPU time.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

/// The superuser of every test server.
pub(super) const USER: &str = "tester";

const ARGUMENTS: [&str; 8] = ["-U", USER, "-A", "trust", "--no-sync", "-E", "UTF8", "--locale=C"];
const TEMPLATES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../target/initdb");

/// Creates the directory `data`, as the command `initdb` does.
pub(super) fn create(mut initdb: Command, data: &Path) {
    let template = template_of(Path::new(initdb.get_program()));
    if template.exists() {
        return copy(&template, data);
    }
    let output = initdb.args(ARGUMENTS).arg("-D").arg(data).output();
    expect_success("initdb", &output.expect("initdb runs"));

    std::fs::create_dir_all(TEMPLATES).expect("the checkout is writable");
    let staging = tempfile::tempdir_in(TEMPLATES).expect("the checkout is writable");
    let staged = staging.path().join("data");
    copy(data, &staged);
    // Other processes see a whole template or none. The rename fails if one of them was first.
    let renamed = std::fs::rename(staged, &template);
    assert!(template.exists(), "cannot create {}: {renamed:?}", template.display());
}

fn template_of(program: &Path) -> PathBuf {
    let modified = program.metadata().and_then(|file| file.modified()).expect("initdb exists");
    let user = rustix::process::geteuid().as_raw();
    let mut hasher = DefaultHasher::new();
    (program, modified, user, ARGUMENTS).hash(&mut hasher);
    Path::new(TEMPLATES).join(format!("{:016x}", hasher.finish()))
}

/// Keeps owners and modes, which the server checks.
fn copy(from: &Path, to: &Path) {
    let output = Command::new("cp").arg("-pR").args([from, to]).output();
    expect_success("cp", &output.expect("cp runs"));
}

pub(super) fn expect_success(command: &str, output: &Output) {
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command} ends with {}: {stderr}", output.status);
}
