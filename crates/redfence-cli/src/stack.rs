//! The stack of the program. An unoptimized build needs almost 1 MiB, which is all that Windows gives the main
//! thread.

use std::io;

const STACK_BYTES: usize = 8 << 20;

/// Calls `program` on the main thread if its stack is large, and otherwise on a new thread.
///
/// The main thread is preferred because of `redfence run`, which stops its own process with a signal. Only on
/// that thread is the process certain to stop before the call returns.
pub(crate) fn with_large_stack<T: Send + 'static>(program: fn() -> T) -> io::Result<T> {
    if main_stack_is_large() {
        return Ok(program());
    }
    let thread =
        std::thread::Builder::new().name("main".to_owned()).stack_size(STACK_BYTES).spawn(program)?;
    Ok(thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
}

/// The default limit of macOS is slightly below [`STACK_BYTES`], and half of that is ample.
#[cfg(unix)]
fn main_stack_is_large() -> bool {
    let limit = rustix::process::getrlimit(rustix::process::Resource::Stack).current;
    limit.is_none_or(|bytes| bytes >= STACK_BYTES as u64 / 2)
}

#[cfg(not(unix))]
fn main_stack_is_large() -> bool {
    false
}
