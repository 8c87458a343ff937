//! The rooms of the library stand on one another in one direction: no lower room imports a higher
//! one.

use std::fs;
use std::path::{Path, PathBuf};

use crate::imports::{Graph, cycles, graph};

/// From the ground floor up. A room may import those before it.
const FLOORS: [&str; 5] = ["lease", "backend", "lock", "primitives", "memory"];

/// Stands beside the others: it imports none of them, and none of them imports it.
const BESIDE: &str = "node";

/// The folders of the Redlock driver, lowest first. The files beside them are above all of them.
const LAYERS: [&str; 6] = ["transport", "wire", "nodes", "recovery", "leases", "waiting"];

const REDLOCK: &str = "backend/redlock/";

#[test]
fn no_room_imports_one_above_it() {
    let src = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let mut wrong = Vec::new();
    for room in FLOORS.iter().copied().chain([BESIDE]) {
        let files = sources(&src.join(room));
        assert!(!files.is_empty(), "the room {room} has sources");
        for file in files {
            let text = fs::read_to_string(&file).expect("a source file");
            let climbs = rooms_named(&text).into_iter().filter(|other| !may_import(room, other));
            wrong.extend(climbs.map(|other| format!("{} imports {other}", file.display())));
        }
    }
    assert_eq!(wrong, Vec::<String>::new(), "lease < backend < lock < primitives < memory, and node beside");
}

#[test]
fn a_wrong_import_would_be_found() {
    assert_eq!(rooms_named("use crate::lock::{Lease, clock};"), ["lock"]);
    assert_eq!(rooms_named("    pub(crate) use crate::{lease::Lease, memory::*};"), ["lease", "memory"]);
    assert_eq!(rooms_named("let guard = crate::lock::LockGuard::new(handle);"), ["lock"]);
    assert_eq!(rooms_named("//! See [`crate::lock`].\nuse crate::proto::Owner;"), [""; 0]);
    assert_eq!(rooms_named("use crate::{\n    node::Node,\n    proto::Ttl,\n};"), ["node"]);
    assert_eq!(rooms_named("use crate::LockBuilder;"), ["lock"], "what the root re-exports is the face");
    assert!(may_import("backend", "lease") && !may_import("backend", "lock"));
    assert!(!may_import("node", "lease") && !may_import("lock", "node"));
}

#[test]
fn no_layer_of_the_redlock_driver_imports_one_above_it() {
    let graph = imports_of_the_lock();
    for layer in LAYERS {
        assert!(graph.contains_key(&format!("{REDLOCK}{layer}/mod.rs")), "the layer {layer} exists");
    }
    let wrong = upward(&graph);
    assert!(wrong.is_empty(), "{} < the rest:\n{}", LAYERS.join(" < "), wrong.join("\n"));
}

#[test]
fn the_redlock_driver_and_the_lock_have_no_import_cycle() {
    let cycles = cycles(&imports_of_the_lock());
    assert!(cycles.is_empty(), "import cycles:\n{}", cycles.join("\n"));
}

#[test]
fn a_cycle_or_an_upward_import_inside_a_folder_would_be_found() {
    let with = |link: &str| {
        let files = [
            ("lib.rs", "pub use backend::redlock::Node as Exported;"),
            ("backend/mod.rs", ""),
            ("backend/redlock/mod.rs", "pub use self::nodes::Node; pub struct Redlock(nodes::Node);"),
            ("backend/redlock/nodes/mod.rs", "mod node; pub(crate) use node::Node;"),
            ("backend/redlock/nodes/node.rs", "use super::super::wire::{self, Link}; use tracing::{self};"),
            ("backend/redlock/wire/mod.rs", "mod link; pub(super) use link::Link; struct Shared;"),
            ("backend/redlock/wire/link.rs", link),
        ];
        let graph = graph(&files.map(|(file, text)| (file.to_owned(), text.to_owned())));
        [upward(&graph), cycles(&graph)].map(|found| found.join("; ").replace(REDLOCK, ""))
    };
    for harmless in [
        "use super::Shared; pub(in crate::backend::redlock) struct Link;",
        "// crate::Exported\nconst TEXT: (char, &str) = ('\"', \"\\\" crate::Exported\");",
        "#[cfg(test)]\nmod tests { use crate::Exported; }",
    ] {
        assert_eq!(with(harmless), ["", ""], "{harmless}");
    }
    for wrong in [
        "use crate::backend::redlock::nodes::Node;",
        "use crate::{\n    backend::{redlock::{Node as Other}},\n};",
        "fn new() { super::super::Node::new() }",
        "pub use crate::Exported;",
    ] {
        let expected =
            ["wire/link.rs imports nodes/node.rs", "nodes/node.rs -> wire/link.rs -> nodes/node.rs"];
        assert_eq!(with(wrong), expected, "{wrong}");
    }
    let of_the_parent = ["wire/link.rs imports mod.rs", "mod.rs -> nodes/node.rs -> wire/link.rs -> mod.rs"];
    assert_eq!(with("use super::super::Redlock;"), of_the_parent);
}

/// The imports of the files of the Redlock driver and of `src/lock`.
fn imports_of_the_lock() -> Graph {
    let src = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let read = |file: PathBuf| {
        let name = file.strip_prefix(&src).expect("a file in src").to_string_lossy().replace('\\', "/");
        (name, fs::read_to_string(&file).expect("a source file"))
    };
    let mut graph = graph(&sources(&src).into_iter().map(read).collect::<Vec<_>>());
    graph.retain(|file, _| file.starts_with(REDLOCK) || file.starts_with("lock/"));
    graph
}

fn upward(graph: &Graph) -> Vec<String> {
    let layer = |file: &str| match file.strip_prefix(REDLOCK)?.split_once('/') {
        Some((folder, _)) => Some(LAYERS.iter().position(|layer| *layer == folder).expect("a known layer")),
        None => Some(LAYERS.len()),
    };
    let imports = graph.iter().flat_map(|(file, others)| others.iter().map(move |other| (file, other)));
    let wrong = imports.filter(|(file, other)| layer(file).is_some_and(|own| layer(other) > Some(own)));
    wrong.map(|(file, other)| format!("{file} imports {other}")).collect()
}

fn may_import(room: &str, other: &str) -> bool {
    let floor = |name: &str| FLOORS.iter().position(|known| *known == name);
    room == other || floor(other).zip(floor(room)).is_some_and(|(other, room)| other < room)
}

/// Rooms that the code of a file names, in order; comments and documentation may name any.
fn rooms_named(text: &str) -> Vec<String> {
    let code: Vec<_> = text.lines().map(str::trim).filter(|line| !line.starts_with("//")).collect();
    let code = code.join(" ");
    let mut named = Vec::new();
    for path in code.split("crate::").skip(1) {
        let group = path.strip_prefix('{').and_then(|group| group.split('}').next());
        let first = |path| -> &str {
            str::split(path, |c: char| !c.is_alphanumeric() && c != '_').next().unwrap_or("")
        };
        for name in group.unwrap_or(path).split(',').map(|path| first(path.trim_start())) {
            named.extend(room_of(name).map(str::to_owned));
            if group.is_none() {
                break;
            }
        }
    }
    named
}

fn room_of(name: &str) -> Option<&str> {
    match name {
        _ if FLOORS.contains(&name) || name == BESIDE => Some(name),
        // Types at the root are those that the face of the lock re-exports there.
        _ if name.starts_with(char::is_uppercase) => Some("lock"),
        _ => None,
    }
}

/// The sources of a room, without its unit tests in `tests.rs`: those may use the room as its user
/// does.
fn sources(folder: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(folder).expect("a folder of sources") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            found.extend(sources(&path));
        } else if path.extension().is_some_and(|end| end == "rs") && !path.ends_with("tests.rs") {
            found.push(path);
        }
    }
    found
}
