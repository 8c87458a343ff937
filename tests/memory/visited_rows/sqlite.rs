//! Counts the instructions of SQLite's virtual machine, which takes at least two for each row that it visits.

use std::ffi::{CStr, c_char, c_int, c_uint, c_void};
use std::sync::{Arc, Mutex};

use redfence::memory::SqliteStore;
use rusqlite::{Connection, ffi};

use super::{ROWS, Run, Workload, assert_at_most};
use crate::fixture::{Fixture, StoreKind};
use crate::support::live;

/// Other tests open other files in this process.
const COUNTED_FILE: &str = "counted.sqlite";

static RUNS: Mutex<Vec<Run>> = Mutex::new(Vec::new());

#[live(multi_thread, on = StoreKind::SQLITE)]
async fn no_statement_visits_the_rows_of_earlier_calls(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let file = fixture.file().with_file_name(COUNTED_FILE);
    count_new_connections();
    let workload = Workload::on(Arc::new(SqliteStore::open(&file).await.expect("the store opens")));
    workload.populate().await;
    let cases = [
        ("recent", ""),
        ("expired", "UPDATE applied SET recorded = 0"),
        ("unstamped", "UPDATE applied SET recorded = NULL"),
    ];
    for (case, preparation) in cases {
        Connection::open(&file).and_then(|file| file.execute_batch(preparation)).expect(case);
        take_runs();
        workload.run(case).await;
        assert_at_most(2 * ROWS as u64 - 1, &take_runs(), case);
    }
}

fn take_runs() -> Vec<Run> {
    std::mem::take(&mut RUNS.lock().expect("no panic"))
}

/// The store's connections are private, so SQLite itself must hand them over.
#[allow(unsafe_code, reason = "SQLite takes extensions and tracers as C functions")]
fn count_new_connections() {
    unsafe extern "C" fn opened(
        connection: *mut ffi::sqlite3,
        _: *mut *mut c_char,
        _: *const ffi::sqlite3_api_routines,
    ) -> c_int {
        // SAFETY: SQLite passes an open connection, whose file's name is a NUL-terminated text or null.
        unsafe {
            let file = ffi::sqlite3_db_filename(connection, c"main".as_ptr());
            if file.is_null() || !CStr::from_ptr(file).to_bytes().ends_with(COUNTED_FILE.as_bytes()) {
                return ffi::SQLITE_OK;
            }
            ffi::sqlite3_trace_v2(connection, ffi::SQLITE_TRACE_PROFILE, Some(ran), std::ptr::null_mut())
        }
    }

    unsafe extern "C" fn ran(_: c_uint, _: *mut c_void, statement: *mut c_void, _: *mut c_void) -> c_int {
        // SAFETY: the subject of a profile event is a prepared statement, which has kept its text.
        let run = unsafe {
            let steps = ffi::sqlite3_stmt_status(statement.cast(), ffi::SQLITE_STMTSTATUS_VM_STEP, 1);
            let text = CStr::from_ptr(ffi::sqlite3_sql(statement.cast()));
            Run { statement: text.to_string_lossy().into_owned(), visited: steps.unsigned_abs().into() }
        };
        RUNS.lock().expect("no panic").push(run);
        0
    }

    // SAFETY: `opened` neither opens nor closes a database, and registers no extension.
    unsafe { rusqlite::auto_extension::register_auto_extension(opened) }.expect("an extension");
}
