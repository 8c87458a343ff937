//! Imports run one way: no crate has a cycle between its files, and no layer imports a higher one.

use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::Value;

use crate::imports::{Graph, cycles, graph};

/// The top-level folders that contain packages, lowest first. `src` stands for the package at the root.
const FOLDERS: [&str; 6] = ["proto", "src", "model", "crates", "tests", "benches"];

/// The layers of the library, lowest first.
const LIBRARY_LAYERS: [&str; 8] =
    ["lease/", "net/", "backend/", "lock/", "primitives/", "files/", "memory/", "health.rs"];

/// The embedded node imports none of those layers, and none of them imports it.
const NODE: &str = "node/";

const REDLOCK: &str = "backend/redlock/";

/// The folders of the Redlock driver, lowest first. The files beside them are above all of them.
const REDLOCK_LAYERS: [&str; 6] = ["transport", "wire", "nodes", "recovery", "leases", "waiting"];

const MEMORY: &str = "memory/";

/// The folders of the memory module, lowest first.
const MEMORY_LAYERS: [&str; 6] = ["store", "builtin", "updates", "recipes", "maintenance", "conformance"];

/// Only a package's tests may use a higher folder, as they do `tests/support`.
#[test]
fn no_top_level_folder_imports_one_above_it() {
    let workspace = workspace();
    let mut checked = 0;
    for package in workspace["packages"].as_array().expect("packages") {
        let manifest = Path::new(package["manifest_path"].as_str().expect("a path"));
        let own = folder_rank(manifest.parent().expect("a folder"));
        for dependency in package["dependencies"].as_array().expect("dependencies") {
            let Some(path) = dependency["path"].as_str() else { continue };
            if dependency["kind"] == "dev" {
                continue;
            }
            checked += 1;
            let is_lower = folder_rank(Path::new(path)) <= own;
            assert!(is_lower, "{} imports {path}, but {}", package["name"], FOLDERS.join(" < "));
        }
    }
    assert!(checked > 10, "dependencies between packages: {checked}");
}

#[test]
fn no_library_or_binary_of_the_workspace_has_an_import_cycle() {
    let workspace = workspace();
    let mut found = Vec::new();
    for package in workspace["packages"].as_array().expect("packages") {
        let targets = package["targets"].as_array().expect("targets").iter();
        let roots: Vec<_> = targets
            .filter(|target| matches!(target["kind"][0].as_str(), Some("lib" | "bin" | "proc-macro")))
            .map(|target| Path::new(target["src_path"].as_str().expect("a path")))
            .collect();
        assert!(!roots.is_empty(), "{} is not checked", package["name"]);
        for root in roots {
            found
                .extend(cycles(&imports_of(root)).iter().map(|cycle| format!("{}: {cycle}", root.display())));
        }
    }
    assert!(found.is_empty(), "import cycles:\n{}", found.join("\n"));
}

#[test]
fn no_layer_of_the_library_imports_one_above_it() {
    let graph = library_imports();
    for layer in LIBRARY_LAYERS.into_iter().chain([NODE]) {
        assert!(graph.keys().any(|file| file.starts_with(layer)), "the layer {layer} exists");
    }
    let wrong = violations(&graph, breaks_library_layers);
    assert!(wrong.is_empty(), "{}, and {NODE} apart:\n{}", LIBRARY_LAYERS.join(" < "), wrong.join("\n"));
}

#[test]
fn no_layer_of_the_redlock_driver_imports_one_above_it() {
    let graph = library_imports();
    for layer in REDLOCK_LAYERS {
        assert!(graph.contains_key(&format!("{REDLOCK}{layer}/mod.rs")), "the layer {layer} exists");
    }
    let wrong = violations(&graph, breaks_redlock_layers);
    assert!(wrong.is_empty(), "{} < the rest:\n{}", REDLOCK_LAYERS.join(" < "), wrong.join("\n"));
}

#[test]
fn no_layer_of_the_memory_module_imports_one_above_it() {
    let graph = library_imports();
    for layer in MEMORY_LAYERS {
        assert!(graph.contains_key(&format!("{MEMORY}{layer}/mod.rs")), "the layer {layer} exists");
    }
    let wrong = violations(&graph, breaks_memory_layers);
    assert!(wrong.is_empty(), "{}:\n{}", MEMORY_LAYERS.join(" < "), wrong.join("\n"));
}

#[test]
fn every_file_of_the_memory_module_is_in_a_layer() {
    let graph = library_imports();
    let files = graph.keys().filter_map(|file| file.strip_prefix(MEMORY));
    let loose: Vec<_> = files.filter(|file| !file.contains('/')).collect();
    assert_eq!(loose, ["mod.rs"]);
}

/// What the stores share with the locks' drivers is in `net/`.
#[test]
fn the_memory_module_does_not_import_the_drivers() {
    let imports_a_driver =
        |file: &str, imported: &str| file.starts_with(MEMORY) && imported.starts_with("backend/");
    assert_eq!(violations(&library_imports(), imports_a_driver), [""; 0]);
}

#[test]
fn an_upward_import_between_library_layers_would_be_found() {
    assert!(!breaks_library_layers("backend/mod.rs", "lease/clock.rs"));
    assert!(breaks_library_layers("backend/mod.rs", "lock/guard.rs"));
    assert!(breaks_library_layers("net/tls.rs", "backend/config.rs"));
    assert!(breaks_memory_layers("memory/store/mod.rs", "memory/builtin/url.rs"));
    assert!(!breaks_memory_layers("memory/builtin/url.rs", "memory/store/mod.rs"));
    assert!(breaks_library_layers("node/mod.rs", "lease/clock.rs"));
    assert!(breaks_library_layers("lock/mod.rs", "node/mod.rs"));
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
        [violations(&graph, breaks_redlock_layers), cycles(&graph)]
            .map(|found| found.join("; ").replace(REDLOCK, ""))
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

fn workspace() -> Value {
    let arguments = ["metadata", "--no-deps", "--offline", "--format-version", "1"];
    let output = Command::new(env!("CARGO")).args(arguments).current_dir(env!("CARGO_MANIFEST_DIR")).output();
    serde_json::from_slice(&output.expect("cargo runs").stdout).expect("JSON")
}

/// The position in [`FOLDERS`] of the folder that contains this package.
fn folder_rank(package: &Path) -> usize {
    let relative = package.strip_prefix(env!("CARGO_MANIFEST_DIR")).expect("a package of the workspace");
    let folder = relative.iter().next().unwrap_or("src".as_ref());
    FOLDERS.iter().position(|known| folder == *known).expect("a known folder")
}

fn violations(graph: &Graph, is_wrong: fn(&str, &str) -> bool) -> Vec<String> {
    let imports = graph.iter().flat_map(|(file, others)| others.iter().map(move |other| (file, other)));
    let wrong = imports.filter(|(file, other)| is_wrong(file, other));
    wrong.map(|(file, other)| format!("{file} imports {other}")).collect()
}

fn breaks_library_layers(file: &str, imported: &str) -> bool {
    let layer = |file: &str| LIBRARY_LAYERS.iter().position(|layer| file.starts_with(layer));
    match (layer(file), layer(imported)) {
        (Some(own), Some(other)) => other > own,
        (Some(_), None) => imported.starts_with(NODE),
        (None, other) => other.is_some() && file.starts_with(NODE),
    }
}

fn breaks_redlock_layers(file: &str, imported: &str) -> bool {
    breaks_layers(REDLOCK, &REDLOCK_LAYERS, file, imported)
}

fn breaks_memory_layers(file: &str, imported: &str) -> bool {
    breaks_layers(MEMORY, &MEMORY_LAYERS, file, imported)
}

/// The layers are the folders in `parent`. The files beside them are above all of them.
fn breaks_layers(parent: &str, layers: &[&str], file: &str, imported: &str) -> bool {
    let layer = |file: &str| match file.strip_prefix(parent)?.split_once('/') {
        Some((folder, _)) => Some(layers.iter().position(|layer| *layer == folder).expect("a known layer")),
        None => Some(layers.len()),
    };
    layer(file).is_some_and(|own| layer(imported) > Some(own))
}

fn library_imports() -> Graph {
    imports_of(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src/lib.rs"))
}

/// The imports of the crate with this root file. Unit tests are left out, because they use the crate as its users do.
fn imports_of(root: &Path) -> Graph {
    let base = root.parent().expect("a folder");
    let (mut folders, mut files) = (vec![base.to_owned()], Vec::new());
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).expect("a folder of sources") {
            let path = entry.expect("an entry").path();
            let name = path.strip_prefix(base).expect("a source").to_string_lossy().replace('\\', "/");
            let is_other_crate = ["bin", "lib.rs", "main.rs"].contains(&&*name) && path != root;
            if is_other_crate || path.file_stem().is_some_and(|stem| stem == "tests") {
                continue;
            }
            if path.is_dir() {
                folders.push(path);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                files.push((name, fs::read_to_string(&path).expect("a source file")));
            }
        }
    }
    graph(&files)
}
