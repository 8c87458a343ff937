//! When embeddings that were computed after a read may be stored with the value.

/// Whether the value that was `read` is still `stored`. Each is a version and the time of its write.
///
/// A key that is forgotten counts its versions from 1 again, so the version alone can name another value.
pub fn is_same_value(read: (u64, Option<i64>), stored: (u64, Option<i64>)) -> bool {
    read == stored
}
