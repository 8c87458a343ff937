//! Runs the Rust examples of the README and the manual as documentation tests.

#[cfg(all(feature = "embedded", feature = "memory"))]
#[doc = include_str!("../README.md")]
struct Readme;

#[cfg(all(feature = "embedded", feature = "memory"))]
#[doc = include_str!("../docs/guides/memory.md")]
struct MemoryGuide;

#[cfg(feature = "memory")]
#[doc = include_str!("../docs/guides/tasks.md")]
struct TasksGuide;

#[cfg(all(unix, feature = "embedded", feature = "files"))]
#[doc = include_str!("../docs/guides/files.md")]
struct FilesGuide;

#[cfg(all(feature = "embedded", feature = "memory"))]
#[doc = include_str!("../docs/guides/locks.md")]
struct LocksGuide;

#[cfg(all(feature = "etcd", feature = "postgres-no-provider", feature = "zookeeper"))]
#[doc = include_str!("../docs/backends.md")]
struct BackendsGuide;

#[cfg(all(feature = "embedded", feature = "memory"))]
#[doc = include_str!("../docs/guides/primitives.md")]
struct PrimitivesGuide;
