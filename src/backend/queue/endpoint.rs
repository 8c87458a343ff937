//! Parses and validates the addresses of etcd and ZooKeeper members.

use crate::lease::error::ConfigError;
use crate::proto::values::tally::MAX_NODES;

/// How the addresses of one service are written.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AddressFormat {
    pub(crate) backend: &'static str,
    pub(crate) expected: &'static str,
}

/// The parts of what [`AddressFormat::host_and_port`] returns. An IPv6 address loses its brackets.
pub(crate) fn split(address: &str) -> (&str, u16) {
    let (host, port) = address.rsplit_once(':').unwrap_or_default();
    (host.trim_matches(['[', ']']), port.parse().unwrap_or(0))
}

impl AddressFormat {
    /// The error for an invalid address. `position` is its position in the list, starting at 1.
    pub(crate) fn invalid(self, position: usize, reason: &str) -> ConfigError {
        let backend = self.backend;
        let expected = self.expected;
        ConfigError::BadEndpoint { backend, place: position, reason: reason.to_owned(), expected }
    }

    /// Parses the address at `position` into `host:port`. The port is optional if there is a default.
    pub(crate) fn host_and_port(
        self,
        position: usize,
        text: &str,
        default_port: Option<u16>,
    ) -> Result<String, ConfigError> {
        let (host, port) = match text.rsplit_once(':') {
            // In an IPv6 address without a port, the last colon is inside the brackets.
            Some((host, port)) if !port.ends_with(']') => (host, Some(port)),
            _ => (text, None),
        };
        if host.is_empty() {
            return Err(self.invalid(position, "no host"));
        }
        if host.contains(|c: char| c.is_whitespace() || "/?#@".contains(c)) {
            return Err(self.invalid(position, "not a host name"));
        }
        let port = match (port, default_port) {
            (Some(port), _) => port.parse::<u16>().ok().filter(|port| *port > 0),
            (None, default_port) => default_port,
        };
        match port {
            Some(port) => Ok(format!("{host}:{port}")),
            None => Err(self.invalid(position, "no port")),
        }
    }

    /// Rejects duplicates, and more addresses than a report can hold.
    pub(crate) fn check_distinct(addresses: &[String]) -> Result<(), ConfigError> {
        if addresses.len() > MAX_NODES {
            return Err(ConfigError::TooManyNodes { given: addresses.len(), max: MAX_NODES });
        }
        for (index, address) in addresses.iter().enumerate() {
            if let Some(first) = addresses[..index].iter().position(|before| before == address) {
                let first = first + 1;
                let second = index + 1;
                return Err(ConfigError::DuplicateNode { address: address.clone(), first, second });
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    const ADDRESS_FORMAT: AddressFormat = AddressFormat { backend: "test", expected: "host:port" };

    #[test]
    fn addresses_are_parsed_and_errors_show_no_password() {
        let read = |text, default_port| ADDRESS_FORMAT.host_and_port(1, text, default_port);
        assert_eq!(read("a:1", None).unwrap(), "a:1");
        assert_eq!(read("a", Some(2181)).unwrap(), "a:2181");
        assert_eq!(read("[::1]:5", None).unwrap(), "[::1]:5");
        assert_eq!(read("[::1]", Some(7)).unwrap(), "[::1]:7");
        for wrong in ["", ":1", "a", "a:", "a:x", "a:0", "a:70000", "a b:1", "a/b:1", "u:p@a:1"] {
            let error = read(wrong, None).unwrap_err();
            assert_matches!(error, ConfigError::BadEndpoint { .. }, "{wrong:?}");
            assert!(!error.to_string().contains("u:p"), "{error}");
        }
    }
}
