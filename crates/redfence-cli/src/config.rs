//! The configuration file, which sets the defaults of options. An environment variable overrides it, and the
//! command line overrides both.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use clap::parser::ValueSource;
use clap::{ArgMatches, CommandFactory, FromArgMatches, ValueEnum};
use serde::Serialize;

use crate::args::{Cli, Command};
use crate::exit::Exit;
use crate::failure::Failure;
use crate::global::{GlobalArgs, ModeArg};
use crate::redact::{self, masked};
use crate::{output, parse};

/// Overrides the path of the configuration file.
const CONFIG_VARIABLE: &str = "REDFENCE_CONFIG";

/// The global options that the file may set.
const KEYS: [(&str, ValueKind); 16] = [
    ("nodes", ValueKind::Addresses),
    ("backend", ValueKind::Addresses),
    ("prefix", ValueKind::Text),
    ("allow-weak-quorum", ValueKind::Flag),
    ("mode", ValueKind::Mode),
    ("node-timeout", ValueKind::Duration),
    ("max-rejoin-wait", ValueKind::Duration),
    ("restart-after-total-loss", ValueKind::Flag),
    ("node-credentials", ValueKind::Path),
    ("node-ca", ValueKind::Path),
    ("node-certificate", ValueKind::Path),
    ("node-key", ValueKind::Path),
    ("store-credentials", ValueKind::Path),
    ("namespace", ValueKind::Text),
    ("no-upgrade-nodes", ValueKind::Flag),
    ("shared", ValueKind::Shared),
];

#[derive(Clone, Copy, PartialEq, Eq)]
enum ValueKind {
    /// May contain passwords.
    Addresses,
    Text,
    Flag,
    Mode,
    Duration,
    /// Relative to the file's directory.
    Path,
    /// A name, or a path if it contains a slash.
    Shared,
}

/// One setting in the file.
struct FileSetting {
    kind: ValueKind,
    /// As it would be written on the command line.
    value: String,
    line: usize,
}

type FileSettings = BTreeMap<&'static str, FileSetting>;

/// Parses the arguments, with defaults from the file. Like clap, exits after `--help` or a usage error.
pub(crate) fn arguments() -> Result<(Cli, Origins), Failure> {
    let file = config_path();
    let path = file.clone().unwrap_or_default();
    let file_settings = file.as_deref().map_or(Ok(FileSettings::new()), read);
    let mut command = without_empty_variables(Cli::command());
    for (key, FileSetting { kind, value, .. }) in file_settings.iter().flatten() {
        let value = match kind {
            ValueKind::Path => path.with_file_name(value).into_os_string(),
            ValueKind::Shared
                if value.contains('/') && !value.starts_with("~/") && !value.contains("://") =>
            {
                path.with_file_name(value).into_os_string()
            }
            _ => value.into(),
        };
        command = command.mut_arg(key.replace('-', "_"), |arg| {
            let hide = arg.is_hide_default_value_set()
                || matches!(kind, ValueKind::Addresses | ValueKind::Path | ValueKind::Shared);
            arg.default_value(value).hide_default_value(hide)
        });
    }
    let matches = command
        .try_get_matches_from_mut(std::env::args_os())
        .unwrap_or_else(|error| redact::usage_error(error).exit());
    let mut cli = Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    cli.global.log_format.install();
    cli.global.has_invalid_file = file_settings.is_err();
    // Help is available even if the file is invalid.
    let file_settings = match cli.command {
        Some(Command::Man { .. } | Command::Completions { .. }) => file_settings.unwrap_or_default(),
        // Attaching to a running shared server must not depend on the file either.
        #[cfg(all(unix, feature = "serve"))]
        Some(Command::Attach(_)) => file_settings.unwrap_or_default(),
        _ => file_settings?,
    };
    crate::variables::warn_of_ignored(&command, &matches, &KEYS.map(|(key, _)| key));
    let origins = Origins::of(&matches, file, &file_settings);
    for (key, _) in origins.by_key.iter().filter(|(_, origin)| *origin == "file") {
        cli.global.from_file.insert(key, format!("{}, line {}", path.display(), file_settings[key].line));
    }
    // The demos choose their own mode, and reject only an explicit --mode.
    let is_demo =
        matches!(cli.command, None | Some(Command::Tour(_) | Command::Simulate(_) | Command::Agents(_)));
    if is_demo && cli.global.from_file.remove("mode").is_some() {
        cli.global.mode = None;
    }
    cli.global.unset_empty_paths();
    let store = innermost(&matches).try_get_raw("store").ok().flatten().and_then(|mut values| values.next());
    let store = store.map(ToOwned::to_owned).or_else(|| non_empty_variable("REDFENCE_STORE"));
    cli.global.store_url = store.map(|url| url.to_string_lossy().into_owned());
    Ok((cli, origins))
}

/// The value of `--shared`, if this command is to use that server.
pub(crate) fn shared_name(
    global: &GlobalArgs,
    command: Option<&Command>,
    origins: &Origins,
) -> Result<Option<String>, Failure> {
    let Some(name) = global.shared.clone() else { return Ok(None) };
    let is_explicit = origins.by_key.contains(&("shared", "command line"));
    let unsupported = match command {
        Some(Command::Config | Command::Completions { .. } | Command::Man { .. }) => return Ok(None),
        #[cfg(all(unix, feature = "serve"))]
        Some(Command::Attach(_)) => return Ok(None),
        // `memory` takes no locks, so with an explicit store it has no use for the server.
        Some(Command::Memory(_)) => global.store_url.as_ref().map(|_| "--store or REDFENCE_STORE"),
        None | Some(Command::Tour(_) | Command::Simulate(_) | Command::Agents(_) | Command::Node(_)) => {
            Some("this command")
        }
        #[cfg(feature = "mcp")]
        Some(Command::Mcp(args)) => args.embedded.map(|_| "--embedded"),
        // Python's local() starts a server that must stay private.
        #[cfg(feature = "serve")]
        Some(Command::Serve(args)) => {
            (!is_explicit || args.has_own_nodes()).then_some("--embedded or --data-dir")
        }
        Some(_) => None,
    };
    let conflicting_key = ["nodes", "backend"].into_iter().find(|key| global.from_file.contains_key(key));
    match (unsupported, global.from_file.get("shared").zip(conflicting_key)) {
        (Some(what), _) if is_explicit && !matches!(command, Some(Command::Memory(_))) => {
            Err(Failure::new(Exit::Usage, format!("--shared cannot be used with {what}")))
        }
        (Some(what), _) if is_explicit => {
            output::note!("warning: --shared has no effect, because {what} names the store");
            Ok(None)
        }
        (Some(_), _) => Ok(None),
        (None, Some((location, key))) => {
            let failure =
                Failure::new(Exit::Configuration, format!("{location}: shared and {key} are both set"));
            Err(failure.next("remove one of them"))
        }
        (None, None) => Ok(Some(name)),
    }
}

pub(crate) const fn shared_usage(command: Option<&Command>) -> crate::global::SharedUsage {
    let (needs_locks, only_reads) = match command {
        Some(Command::Acquire(_) | Command::Run { .. } | Command::Edit { .. }) => (true, false),
        Some(Command::Status(_)) => (true, true),
        #[cfg(feature = "serve")]
        Some(Command::Serve(_)) => (true, false),
        #[cfg(feature = "serve")]
        Some(Command::Overview(_)) => (false, true),
        Some(Command::List(_) | Command::Watch(_) | Command::Ready(_)) => (false, true),
        _ => (false, false),
    };
    let must_exist = matches!(command, Some(Command::Doctor(args)) if args.require_existing);
    crate::global::SharedUsage { needs_locks, only_reads, must_exist }
}

/// The matches of the innermost subcommand, which include all global options.
fn innermost(mut matches: &ArgMatches) -> &ArgMatches {
    while let Some((_, inner)) = matches.subcommand() {
        matches = inner;
    }
    matches
}

/// An empty environment variable counts as unset.
fn non_empty_variable(name: impl AsRef<std::ffi::OsStr>) -> Option<std::ffi::OsString> {
    std::env::var_os(name).filter(|value| !value.is_empty())
}

fn without_empty_variables(command: clap::Command) -> clap::Command {
    let is_empty =
        |arg: &clap::Arg| arg.get_env().and_then(std::env::var_os).is_some_and(|value| value.is_empty());
    command
        .mut_args(|arg| if is_empty(&arg) { arg.env(None) } else { arg })
        .mut_subcommands(without_empty_variables)
}

/// The file to read, if there is one.
fn config_path() -> Option<PathBuf> {
    if let Some(named) = non_empty_variable(CONFIG_VARIABLE) {
        return Some(named.into());
    }
    let home = || non_empty_variable("HOME").map(|home| PathBuf::from(home).join(".config"));
    let folder = non_empty_variable("XDG_CONFIG_HOME").map(PathBuf::from).or_else(home)?;
    Some(folder.join("redfence/config.toml")).filter(|file| file.is_file())
}

fn read(file: &Path) -> Result<FileSettings, Failure> {
    let invalid_file = |what: String| {
        let what = format!("the configuration file {}: {what}", file.display());
        Failure::new(Exit::Configuration, what).next("see redfence config --help for an example")
    };
    let text = redfence::text::read(file).map_err(|error| invalid_file(error.to_string()))?;
    parse_settings(&text).map_err(invalid_file)
}

/// Parses the file, and omits settings whose value is empty.
fn parse_settings(text: &str) -> Result<FileSettings, String> {
    let line_at = |offset| 1 + text.bytes().take(offset).filter(|byte| *byte == b'\n').count();
    // The parser's message would show the line, and there may be a password in it.
    let table: BTreeMap<toml::Spanned<String>, toml::Value> = toml::from_str(text).map_err(|error| {
        let line = error.span().map_or(1, |span| line_at(span.start));
        format!("line {line}: invalid TOML: {}", error.message())
    })?;
    let mut entries = FileSettings::new();
    for (key, value) in table {
        let line = line_at(key.span().start);
        let (key, kind) = find_key(key.get_ref()).map_err(|why| format!("line {line}: {why}"))?;
        if kind == ValueKind::Duration && !value.is_str() && !value.is_array() {
            return Err(format!(
                "line {line}: {key}: expected a quoted number with a unit, such as \"500ms\""
            ));
        }
        let value = to_argument(value).and_then(|value| kind.check(&value).map(|()| value));
        let value = value.map_err(|why| format!("line {line}: {key}: {why}"))?;
        if !value.is_empty() && entries.insert(key, FileSetting { kind, value, line }).is_some() {
            return Err(format!("line {line}: {key} is set twice"));
        }
    }
    Ok(entries)
}

fn find_key(key: &str) -> Result<(&'static str, ValueKind), String> {
    let name = key.replace('_', "-");
    KEYS.into_iter().find(|(known, _)| *known == name).ok_or_else(|| {
        let all = KEYS.map(|(known, _)| known).join(", ");
        format!("unknown setting \"{}\"; expected one of {all}", redact::argument(key))
    })
}

fn to_argument(value: toml::Value) -> Result<String, String> {
    match value {
        toml::Value::String(text) => Ok(text),
        toml::Value::Boolean(on) => Ok(on.to_string()),
        // An array, as of nodes, is equivalent to a comma-separated list.
        toml::Value::Array(parts) => {
            Ok(parts.into_iter().map(to_argument).collect::<Result<Vec<_>, _>>()?.join(","))
        }
        _ => Err("the value must be a string, a boolean or an array of strings".to_owned()),
    }
}

impl ValueKind {
    /// clap would report an invalid default as a mistake on the command line.
    fn check(self, value: &str) -> Result<(), String> {
        match self {
            _ if value.is_empty() => Ok(()),
            Self::Flag if value.parse::<bool>().is_err() => Err("expected true or false".to_owned()),
            Self::Mode if ModeArg::from_str(value, true).is_err() => {
                Err("expected fenced or classic".to_owned())
            }
            Self::Duration => parse::duration(value).map(drop),
            Self::Path if value.contains("-----BEGIN") => {
                Err("expected a file name, not PEM text".to_owned())
            }
            _ => Ok(()),
        }
    }
}

/// Where each setting comes from.
#[derive(Debug)]
pub(crate) struct Origins {
    file: Option<PathBuf>,
    by_key: Vec<(&'static str, &'static str)>,
}

impl Origins {
    fn of(matches: &ArgMatches, file: Option<PathBuf>, file_settings: &FileSettings) -> Self {
        let innermost = innermost(matches);
        let origin = |(key, _): &(&'static str, ValueKind)| {
            let origin = match innermost.value_source(&key.replace('-', "_")) {
                Some(ValueSource::CommandLine) => "command line",
                Some(ValueSource::EnvVariable) => "environment",
                _ if file_settings.contains_key(key) => "file",
                _ => "default",
            };
            (*key, origin)
        };
        let by_key = KEYS.iter().map(origin).collect();
        Self { file, by_key }
    }
}

#[derive(Debug, Serialize)]
struct Setting {
    name: &'static str,
    value: Option<String>,
    origin: &'static str,
}

#[derive(Debug, Serialize)]
struct Settings {
    schema: &'static str,
    file: Option<String>,
    settings: Vec<Setting>,
}

/// `redfence config`: the settings in force, and where each comes from.
pub(crate) fn show(global: &GlobalArgs, origins: &Origins) -> Result<Exit, Failure> {
    let path = |path: &Option<PathBuf>| path.as_ref().map(|path| path.display().to_string());
    let value = |name: &str| match name {
        "nodes" => global.nodes.as_deref().map(masked),
        "backend" => global.backend.as_deref().map(masked),
        "shared" => global.shared.as_deref().map(redact::argument),
        "prefix" => Some(global.prefix.clone()),
        "namespace" => Some(redact::argument(&global.namespace)).filter(|text| !text.is_empty()),
        "allow-weak-quorum" => Some(global.allow_weak_quorum.to_string()),
        "node-timeout" => Some(humantime::format_duration(global.node_timeout).to_string()),
        "max-rejoin-wait" => Some(humantime::format_duration(global.max_rejoin_wait).to_string()),
        "restart-after-total-loss" => Some(global.restart_after_total_loss.to_string()),
        "no-upgrade-nodes" => Some(global.no_upgrade_nodes.to_string()),
        "node-credentials" => path(&global.node_credentials),
        "node-ca" => path(&global.node_ca),
        "node-certificate" => path(&global.node_certificate),
        "node-key" => path(&global.node_key),
        "store-credentials" => path(&global.store_credentials),
        _ => Some(format!("{:?}", global.mode()).to_lowercase()),
    };
    let setting =
        |(name, origin): &(&'static str, &'static str)| Setting { name, value: value(name), origin };
    let settings = Settings {
        schema: "redfence.config/1",
        file: origins.file.as_ref().map(|file| file.display().to_string()),
        settings: origins.by_key.iter().map(setting).collect(),
    };
    if global.json {
        output::json(&settings)?;
        return Ok(Exit::Ok);
    }
    let mut table = output::table(&["setting", "value", "from"]);
    for Setting { name, value, origin } in settings.settings {
        table.add_row([name, &output::escaped(value.as_deref().unwrap_or("-")), origin]);
    }
    output::line(table);
    output::line(format_args!("file: {}", settings.file.as_deref().unwrap_or("none")));
    Ok(Exit::Ok)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_sets_only_global_options() {
        let text = "nodes = [\"redis://a\", \"redis://b\"]\nallow_weak_quorum = true\nmode = \"Classic\"\nbackend = ''";
        let file_settings = parse_settings(text).unwrap();
        let file_settings: Vec<_> =
            file_settings.iter().map(|(key, entry)| (*key, entry.value.as_str(), entry.line)).collect();
        assert_eq!(
            file_settings,
            [("allow-weak-quorum", "true", 2), ("mode", "Classic", 3), ("nodes", "redis://a,redis://b", 1)]
        );
        for (text, part) in [
            ("node = \"a\"", "line 1: unknown setting \"node\""),
            ("nodes = 1", "must be a string"),
            ("\nnodes = redis://:hunter2@a", "line 2: invalid TOML"),
            ("prefix = 'a'\nprefix = 'b'", "line 2: invalid TOML"),
            ("node-timeout = '1s'\nnode_timeout = '2s'", "line 2: node-timeout is set twice"),
            ("\n\nmode = 'hunter2'", "line 3: mode: expected fenced or classic"),
            ("allow-weak-quorum = 'yes'", "expected true or false"),
            ("node-timeout = 500", "number with a unit"),
            ("node-timeout = '5'", "a number with a unit"),
        ] {
            let error = parse_settings(text).err().unwrap();
            assert!(error.contains(part) && !error.contains("hunter2"), "{error}");
        }
    }
}
