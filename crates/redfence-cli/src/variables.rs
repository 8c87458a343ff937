//! Warns of environment variables that look like settings, but that nothing reads.
//!
//! Obeying one such as `REDFENCE_PREFIX` would separate this client's locks from those of releases that ignore it.
//! Names that resemble no setting belong to the user's own scripts, and get no warning.

use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command};

use crate::output::note;

const PREFIX: &str = "REDFENCE_";

/// What a command or the Python client reads.
const SETTINGS: [&str; 18] = [
    "ALLOW_WEAK_QUORUM",
    "AUTH_TOKEN",
    "BACKEND",
    "BIN",
    "CLOCK",
    "CONFIG",
    "EMBEDDINGS_KEY",
    "LOG_FORMAT",
    "METRICS",
    "NAMESPACE",
    "NODES",
    "NODE_PASSWORD",
    "NO_UPGRADE_NODES",
    "READY_NODE",
    "RESTART_AFTER_TOTAL_LOSS",
    "SHARED",
    "STORE",
    "URL",
];

/// What `run` passes to its command.
const EXPORTED: [&str; 11] = [
    "BACKEND_ID",
    "BARRIER",
    "ENCLOSING_FENCES",
    "ENCLOSING_RUNS",
    "OWNER",
    "PERMIT",
    "RESOURCE",
    "STATE_FILE",
    "TOKEN",
    "TOKENS",
    "VALID_UNTIL_UNIX_MS",
];

/// `file_keys` are the options that the configuration file can set.
pub(crate) fn warn_of_ignored(command: &Command, matches: &ArgMatches, file_keys: &[&str]) {
    if let Some((name, matches)) = matches.subcommand()
        && let Some(command) = command.find_subcommand(name)
    {
        return warn_of_ignored(command, matches, file_keys);
    }
    // Kubernetes sets NAME_PORT to such a URL for each service.
    let set = std::env::vars_os()
        .filter(|(_, value)| !value.is_empty() && !value.as_encoded_bytes().starts_with(b"tcp://"));
    let mut names: Vec<_> =
        set.filter_map(|(name, _)| Some(name.to_str()?.strip_prefix(PREFIX)?.to_owned())).collect();
    let is_in_run = names.iter().any(|name| name == "RESOURCE");
    names.retain(|name| !(SETTINGS.contains(&&**name) || is_in_run && EXPORTED.contains(&&**name)));
    names.sort();
    for name in names {
        if let Some(advice) = advice(&name, command, matches, file_keys) {
            note!("warning: {PREFIX}{name} is ignored; {advice}");
        }
    }
}

fn advice(name: &str, command: &Command, matches: &ArgMatches, file_keys: &[&str]) -> Option<String> {
    let name = name.to_ascii_uppercase().replace('-', "_");
    let name = match &*name {
        "LOG" | "LOG_LEVEL" => return Some("set RUST_LOG".to_owned()),
        "PASSWORD" | "PASSWORD_FILE" | "NODE_PASSWORD_FILE" => "NODE_CREDENTIALS",
        "NODE" | "REDIS" | "REDIS_URL" => "NODES",
        name => {
            ["_URL", "_FILE", "_PATH", "_MS"].iter().find_map(|end| name.strip_suffix(end)).unwrap_or(name)
        }
    };
    let variable = |arg: &Arg| Some(arg.get_long()?.to_ascii_uppercase().replace('-', "_"));
    let options = command.get_arguments().filter(|arg| !["help", "version"].contains(&arg.get_id().as_str()));
    let known = SETTINGS.map(str::to_owned).into_iter().chain(options.filter_map(variable));
    let distance = |known: &str| match name.contains('_') && known.starts_with(&format!("{name}_")) {
        true => 1,
        false => strsim::osa_distance(name, known),
    };
    let (distance, nearest) = known.map(|known| (distance(&known), known)).min()?;
    if distance > nearest.len().min(10) / 5 {
        return None;
    }
    let option = command.get_arguments().find(|arg| variable(arg).as_ref() == Some(&nearest));
    // The user's own script may have passed the variable as that option.
    if option.and_then(|arg| matches.value_source(arg.get_id().as_str())) == Some(ValueSource::CommandLine) {
        return None;
    }
    // A setting is read from the environment, so suggest its variable instead of its option.
    let key = if SETTINGS.contains(&&*nearest) { None } else { option.and_then(Arg::get_long) };
    Some(match key {
        Some(key) if file_keys.contains(&key) => {
            format!("pass --{key}, or set {key} in the configuration file")
        }
        Some(key) => format!("pass --{key}"),
        None => format!("did you mean {PREFIX}{nearest}?"),
    })
}
