//! The settings on which all clients of a shared server must agree.

use std::io;
use std::path::{Component, Path, PathBuf};

use sha2::{Digest, Sha256};
use unicode_general_category::{GeneralCategory, get_general_category};

use super::files;
use crate::global::GlobalArgs;

const LOCAL_NODES: &str = "local";

/// An empty string is an absent setting. The URLs can contain passwords, so they stay out of command lines.
pub(super) struct Settings {
    nodes: String,
    backend: String,
    store: String,
    namespace: String,
    /// Whether the user has chosen the server's own locks, with the nodes [`LOCAL_NODES`].
    has_local_locks: bool,
    /// Flags that are passed to the server, but are not part of its identity.
    pub(super) flags: Vec<&'static str>,
    /// The prefix and the namespace, including those of the configuration file. A server that `redfence attach`
    /// starts has the same. `None` if that file keeps it from starting.
    pub(super) lock_names: Option<(String, String)>,
}

impl Settings {
    /// The configuration file does not count, because Python does not read it.
    pub(super) fn of(global: &GlobalArgs) -> Self {
        let given = |key, value: Option<&String>| match value {
            Some(value) if !global.from_file.contains_key(key) => value.clone(),
            _ => String::new(),
        };
        let backend = given("backend", global.backend.as_ref()).trim().to_owned();
        let store = match global.store_url.as_deref().map(str::trim).filter(|url| !url.is_empty()) {
            Some(url) => absolute_store(url),
            None if crate::parse::postgres_url(&backend).is_some() => backend.clone(),
            None => String::new(),
        };
        let flags = [
            (global.allow_weak_quorum, "--allow-weak-quorum"),
            (global.restart_after_total_loss, "--restart-after-total-loss"),
            (global.no_upgrade_nodes, "--no-upgrade-nodes"),
        ];
        let nodes = given("nodes", global.nodes.as_ref());
        let has_local_locks = nodes.trim() == LOCAL_NODES;
        Self {
            nodes: if has_local_locks { String::new() } else { nodes },
            has_local_locks,
            backend,
            store,
            namespace: given("namespace", Some(&global.namespace)),
            flags: flags.into_iter().filter_map(|(is_set, flag)| is_set.then_some(flag)).collect(),
            lock_names: (!global.has_invalid_file).then(|| (global.prefix.clone(), global.namespace.clone())),
        }
    }

    /// Whether the user has configured nodes or a back end, which replace the built-in node.
    pub(super) fn has_external_locks(&self) -> bool {
        !self.nodes.is_empty() || !self.backend.is_empty()
    }

    /// Whether the directory holds neither locks nor memory.
    pub(super) fn is_stateless(&self) -> bool {
        self.has_external_locks() && !self.store.is_empty()
    }

    pub(super) fn has_default_store(&self) -> bool {
        self.store.is_empty()
    }

    /// Whether the memory would end with the server.
    pub(super) fn has_transient_store(&self) -> bool {
        self.store == "in-process"
    }

    /// Whether every lease would end with the server.
    pub(super) fn has_transient_locks(&self) -> bool {
        self.nodes.trim().to_ascii_lowercase().starts_with("embedded")
            || self.backend.to_ascii_lowercase().starts_with("zookeeper")
    }

    /// Whether an older server may be replaced. Its successor would convert the lock nodes.
    pub(super) fn may_upgrade(&self) -> bool {
        !self.flags.contains(&"--no-upgrade-nodes")
    }

    pub(super) fn store_in(&self, directory: &Path) -> String {
        match self.store.is_empty() {
            true => format!("sqlite:{}", directory.join(files::STORE).display()),
            false => self.store.clone(),
        }
    }

    /// The environment variables that give another process these settings. It treats an empty one as unset.
    pub(super) fn variables(&self) -> [(&'static str, &str); 4] {
        [
            ("REDFENCE_NODES", &self.nodes),
            ("REDFENCE_BACKEND", &self.backend),
            ("REDFENCE_STORE", &self.store),
            ("REDFENCE_NAMESPACE", &self.namespace),
        ]
    }

    /// The digest of the `repr` of a Python tuple. With another digest, a running server of the last release would
    /// seem to have other settings.
    pub(super) fn identity(&self) -> String {
        let separates = |char: char| char == ',' || char.is_whitespace();
        let nodes = self.nodes.split(separates).filter(|url| !url.is_empty());
        let mut nodes: Vec<_> = nodes.map(without_trust).collect();
        nodes.sort_unstable();
        let nodes = nodes.iter().map(|url| python_repr(url)).collect::<Vec<_>>().join(", ");
        let mut parts =
            vec![format!("[{nodes}]"), python_repr(&self.backend), python_repr(&without_trust(&self.store))];
        parts.extend((!self.namespace.is_empty()).then(|| python_repr(&self.namespace)));
        digest(format!("({})", parts.join(", ")).as_bytes())
    }

    /// Why memory calls are refused: other machines may have the same locks, but would have another store.
    pub(super) fn store_refusal(&self, directory: &Path) -> Option<String> {
        if !self.has_external_locks() || !self.store.is_empty() {
            return None;
        }
        Some(format!(
            "the locks are shared between machines, but each machine would have its own memory; pass a store that all can \
             reach as --store or REDFENCE_STORE, or {} for this machine's. A new store is empty, so stop the writers, and \
             move any data with redfence memory export and import",
            self.store_in(directory)
        ))
    }

    /// Why locks are refused: other machines may have the same store, but would have other locks.
    pub(super) fn lock_refusal(&self) -> Option<&'static str> {
        let has_local_store =
            self.store.is_empty() || self.has_transient_store() || self.store.starts_with("sqlite:");
        if has_local_store || self.has_external_locks() || self.has_local_locks {
            return None;
        }
        Some(
            "the memory is shared between machines, but each machine would have its own locks; stop all clients, and pass \
             shared ones as --nodes or REDFENCE_NODES, or --nodes local if all clients are on this machine",
        )
    }

    /// Warns of settings that have no effect.
    pub(super) fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        if self.is_stateless() {
            warnings.push("--shared has no effect, because both the nodes and the store are set");
        }
        if std::env::var_os("REDFENCE_URL").is_some_and(|url| !url.is_empty()) {
            warnings.push("--shared ignores REDFENCE_URL, whose server Python's shared() uses instead");
        }
        warnings.into_iter().map(str::to_owned).collect()
    }
}

/// The URL without the option `trust_settings`, which selects no other data.
fn without_trust(url: &str) -> String {
    let Some((address, query)) = url.split_once('?') else { return url.to_owned() };
    let options: Vec<_> = query.split('&').filter(|option| !option.starts_with("trust_settings=")).collect();
    if options.is_empty() { address.to_owned() } else { format!("{address}?{}", options.join("&")) }
}

pub(super) fn digest(bytes: &[u8]) -> String {
    Sha256::digest(bytes).iter().take(8).map(|byte| format!("{byte:02x}")).collect()
}

/// The absolute path without symbolic links. Its last components need not exist.
pub(super) fn resolve(path: &Path) -> io::Result<PathBuf> {
    let mut resolved = PathBuf::new();
    for part in std::path::absolute(path)?.components() {
        match part {
            Component::ParentDir => drop(resolved.pop()),
            part => resolved.push(part),
        }
        resolved = resolved.canonicalize().unwrap_or(resolved);
    }
    Ok(resolved)
}

/// Any client can restart the server, possibly from another working directory.
fn absolute_store(url: &str) -> String {
    let file = url.strip_prefix("sqlite:").filter(|file| !["", ":memory:"].contains(file));
    let resolved = file.and_then(|file| resolve(Path::new(file)).ok());
    resolved.map_or_else(|| url.to_owned(), |file| format!("sqlite:{}", file.display()))
}

/// As Python's `str.isprintable`. An unassigned character is printable, since a later Unicode may assign it.
fn is_printable(char: char) -> bool {
    use GeneralCategory::{Control, Format, LineSeparator, ParagraphSeparator, PrivateUse, SpaceSeparator};
    match get_general_category(char) {
        Control | Format | PrivateUse | LineSeparator | ParagraphSeparator => false,
        SpaceSeparator => char == ' ',
        _ => true,
    }
}

fn python_repr(text: &str) -> String {
    let quote = if text.contains('\'') && !text.contains('"') { '"' } else { '\'' };
    let escape = |char: char| match (char, u32::from(char)) {
        _ if char == quote => format!("\\{quote}"),
        ('\\' | '\t' | '\n' | '\r', _) => char.escape_default().to_string(),
        ('\'' | '"', _) => char.to_string(),
        _ if is_printable(char) => char.to_string(),
        (_, code @ ..=0xff) => format!("\\x{code:02x}"),
        (_, code @ ..=0xffff) => format!("\\u{code:04x}"),
        (_, code) => format!("\\U{code:08x}"),
    };
    format!("{quote}{}{quote}", text.chars().map(escape).collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trust_in_the_settings_is_no_part_of_the_identity() {
        let identity = |nodes: &str, store: &str| {
            let [nodes, store, backend, namespace] = [nodes, store, "", ""].map(str::to_owned);
            Settings {
                nodes,
                backend,
                store,
                namespace,
                has_local_locks: false,
                flags: Vec::new(),
                lock_names: None,
            }
            .identity()
        };
        let trusting =
            identity("redis://a?trust_settings=yes,redis://b", "redis://c?trust_settings=yes&wait=1");
        assert_eq!(trusting, identity("redis://a,redis://b", "redis://c?wait=1"));
        assert_ne!(trusting, identity("redis://a,redis://b", "redis://c"));
    }

    /// The expected digests are those of every release.
    #[test]
    fn the_identity_is_that_of_release_0_3_0() {
        for (nodes, store, namespace, expected) in [
            ("", "", "", "1ac7c43be565135e"),
            (
                "redis://b, redis://:it's@a",
                "sqlite:/a\\'\"\té\u{301}\u{a0}\u{200b}",
                "x:",
                "a71ce9025e592e90",
            ),
        ] {
            let [nodes, store, namespace] = [nodes, store, namespace].map(str::to_owned);
            let settings = Settings {
                nodes,
                backend: String::new(),
                store,
                namespace,
                has_local_locks: false,
                flags: Vec::new(),
                lock_names: None,
            };
            assert_eq!(settings.identity(), expected);
        }
    }
}
