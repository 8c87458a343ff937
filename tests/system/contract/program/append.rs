//! A writer of a plain file (R30), for `python/tests/test_file_writers.py`.

use std::time::Duration;

use redfence::DistributedLock;

/// Appends each line of stdin to the file, and prints `ok` or the error.
pub(crate) fn serve(node: &str, file: &str) {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let builder = DistributedLock::builder().nodes([node]).allow_weak_quorum(true);
    let locks = builder.ttl(Duration::from_secs(1)).build().expect("a lock");
    for line in std::io::stdin().lines().map_while(Result::ok) {
        let append = |text: Option<String>| format!("{}{line}\n", text.unwrap_or_default());
        match runtime.block_on(locks.update_file(file, append)) {
            Ok(_) => println!("ok"),
            Err(error) => println!("{error}"),
        }
    }
}
