//! A separate wall clock for one server, which a test can shift while the server runs.

use std::fs::{File, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::require_redis;

/// Checks that a server's clock can be shifted on this machine, which needs Linux and a C compiler.
pub fn require_own_clock() -> Result<(), String> {
    require_redis()?;
    if !cfg!(target_os = "linux") {
        return Err("a clock of its own for a server needs Linux".into());
    }
    let compiler = Command::new("cc").arg("--version").output();
    compiler.map(|_| ()).map_err(|error| format!("cc cannot be run ({error}): a server's own clock is in C"))
}

#[derive(Debug)]
pub(super) struct ShiftedClock {
    path: PathBuf,
    file: File,
    library: PathBuf,
}

impl ShiftedClock {
    pub(super) fn create(folder: &Path) -> Self {
        let library = folder.join("shifted_clock.so");
        let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/servers/shifted_clock.c");
        let compiled =
            Command::new("cc").args(["-shared", "-fPIC", "-O1", "-o"]).arg(&library).arg(source).output();
        let compiled = compiled.expect("cc runs");
        assert!(compiled.status.success(), "{}", String::from_utf8_lossy(&compiled.stderr));

        let path = folder.join("clock");
        let file = OpenOptions::new().create_new(true).write(true).open(&path).expect("a file for the clock");
        let clock = Self { path, file, library };
        clock.set(0);
        clock
    }

    /// Sets the offset from this machine's clock, which may be negative. The offset survives a restart.
    pub(super) fn set(&self, offset_ms: i64) {
        self.file.write_all_at(&(offset_ms * 1000).to_ne_bytes(), 0).expect("the clock can be set");
    }

    /// The environment variables that make a server use this clock.
    pub(super) fn environment(&self) -> [(&str, &Path); 2] {
        [("LD_PRELOAD", &self.library), ("REDFENCE_CLOCK", &self.path)]
    }
}
