//! Reads one URL as the address of any back end.

use super::config::{BackendConfig, Endpoint};
use crate::lease::error::ConfigError;

/// Replaces the back end of `config` with the one that `url` names.
pub(crate) fn apply(url: &str, config: &mut BackendConfig) -> Result<(), ConfigError> {
    (config.nodes, config.node_infos, config.etcd) = Default::default();
    config.postgres = None;
    config.zookeeper = None;
    let (written, rest) = url.trim().split_once("://").ok_or(ConfigError::UnknownScheme)?;
    // The scheme may be repeated before each member.
    let members = rest.replace(&format!("{written}://"), "");
    let list = |text: &str, scheme: &str| -> Vec<_> {
        let entries =
            text.split(|char: char| char == ',' || char.is_whitespace()).filter(|entry| !entry.is_empty());
        entries.map(|entry| Endpoint(format!("{scheme}{entry}"))).collect()
    };
    let scheme = written.to_ascii_lowercase();
    match scheme.as_str() {
        "etcd" => config.etcd = list(&members, "http://"),
        "etcds" => config.etcd = list(&members, "https://"),
        "zookeeper" => config.zookeeper = Some(Endpoint(members)),
        _ => match scheme.split('+').next() {
            Some("redis" | "rediss" | "valkey" | "valkeys" | "unix") => config.nodes = list(url, ""),
            Some("postgres" | "postgresql") => config.postgres = Some(Endpoint(format!("{scheme}://{rest}"))),
            _ => return Err(ConfigError::UnknownScheme),
        },
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_scheme_chooses_the_back_end_and_replaces_the_previous_one() {
        let mut config = BackendConfig::default();
        for (url, expected) in [
            ("redis://a, rediss://b,unix:///c", "redis://a rediss://b unix:///c|||"),
            ("redis://u:p@a redis://b,", "redis://u:p@a redis://b|||"),
            ("etcd://u:p@a:1,etcd://u:p@b:2", "|http://u:p@a:1 http://u:p@b:2||"),
            ("ETCDS://a:1, b:2", "|https://a:1 https://b:2||"),
            ("zookeeper://a:1,b:2/app", "||a:1,b:2/app|"),
            (" PostgreSQL://a:1,b:2/db\n", "|||postgresql://a:1,b:2/db"),
            ("postgresql+psycopg://a/db", "|||postgresql+psycopg://a/db"),
            ("redis+sentinel://a:1,b:2/main", "redis+sentinel://a:1 b:2/main|||"),
        ] {
            apply(url, &mut config).unwrap();
            let given = [
                &config.nodes[..],
                &config.etcd[..],
                config.zookeeper.as_slice(),
                config.postgres.as_slice(),
            ];
            let joined = given.map(|list| Vec::from_iter(list.iter().map(|entry| &*entry.0)).join(" "));
            assert_eq!(joined.join("|"), expected);
        }
        for wrong in ["", "a:1", "consul://a:1", "mysql+x://a"] {
            assert_eq!(apply(wrong, &mut config), Err(ConfigError::UnknownScheme), "{wrong:?}");
        }
    }
}
