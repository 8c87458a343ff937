//! Authenticates clients by bearer token or by their user, and checks the `Host` and `Origin` headers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use axum::extract::{FromRequestParts, Request};
use axum::http::{HeaderMap, StatusCode, header, request::Parts};
use redfence::sync::RwLock;
use subtle::ConstantTimeEq;

use super::connections::Connection;
use super::problem::Problem;
use super::tokens::ClientConfig;
use crate::service::client::Client;

impl<S: Sync> FromRequestParts<S> for Client {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Problem> {
        let client = parts.extensions.get::<Self>().cloned();
        client.ok_or_else(|| {
            Problem::new(StatusCode::UNAUTHORIZED, "unauthorized", "the request was not authenticated")
        })
    }
}

/// Maps bearer tokens to clients. Without a token file, it admits every request. Clones share the table.
#[derive(Clone)]
pub(super) struct Access(Option<Arc<RwLock<TokenTable>>>);

#[derive(Default)]
struct TokenTable {
    tokens: Vec<(String, Client)>,
    /// Removed clients stay, without rights: their sessions may outlive them, and they may be added again.
    clients: BTreeMap<String, Client>,
}

impl Access {
    /// With `requires_tokens`, admits nobody until [`replace`](Self::replace) is called.
    pub(super) fn new(requires_tokens: bool) -> Self {
        Self(requires_tokens.then(Arc::default))
    }

    /// Admits exactly these clients from now on.
    pub(super) fn replace(&self, entries: Vec<ClientConfig>) {
        let Some(table) = &self.0 else { return };
        let TokenTable { tokens, clients } = &mut *table.write();
        let names: BTreeSet<_> = entries.iter().map(|entry| &entry.name).collect();
        for (_, removed) in clients.iter().filter(|(name, _)| !names.contains(name)) {
            removed.grant(String::new(), BTreeSet::new());
        }
        tokens.clear();
        for entry in entries {
            let new = |name: &String| Client::new(name.clone(), String::new(), BTreeSet::new());
            let client = clients.entry(entry.name.clone()).or_insert_with_key(new);
            tokens.extend(entry.tokens().into_iter().map(|token| (token.to_owned(), client.clone())));
            client.grant(entry.prefix, entry.rights);
        }
    }

    pub(super) fn requires_tokens(&self) -> bool {
        self.0.is_some()
    }

    /// Identifies the client by its bearer token.
    fn client(&self, headers: &HeaderMap) -> Result<Client, Problem> {
        let Some(table) = &self.0 else { return Ok(Client::anonymous()) };
        let unauthorized = |detail| Problem::new(StatusCode::UNAUTHORIZED, "unauthorized", detail);
        let authorization = headers.get(header::AUTHORIZATION).map(|value| value.as_bytes());
        let (scheme, token) = authorization
            .and_then(|authorization| authorization.split_at_checked("Bearer ".len()))
            .ok_or_else(|| unauthorized("send the header Authorization: Bearer TOKEN"))?;
        if !scheme.eq_ignore_ascii_case(b"Bearer ") {
            return Err(unauthorized("send the header Authorization: Bearer TOKEN"));
        }
        // Compare every token, in constant time, so that timing reveals nothing about any of them.
        let table = table.read();
        let mut found = None;
        for (known, client) in &table.tokens {
            if bool::from(known.as_bytes().ct_eq(token.trim_ascii())) {
                found = Some(client);
            }
        }
        found.cloned().ok_or_else(|| unauthorized("unknown bearer token"))
    }
}

/// Authenticates the client, and adds it to the request's extensions.
pub(super) fn authenticate(access: &Access, request: &mut Request) -> Result<(), Problem> {
    if request.extensions().get::<Arc<Connection>>().is_some_and(|connection| connection.is_stranger) {
        return Err(Problem::forbidden(
            "this server admits only its own user and root; for other users, start it with --tokens or \
             --allow-local-users",
        ));
    }
    let client = access.client(request.headers())?;
    request.extensions_mut().insert(client);
    Ok(())
}

/// Protects against DNS rebinding, in which a web page points its own host name at this machine to reach
/// local servers. Such a request has an unknown `Host`, or an `Origin` header.
pub(super) fn check_host(allowed_hosts: &[String], request: &Request) -> Result<(), Problem> {
    if request.headers().contains_key(header::ORIGIN) {
        return Err(Problem::forbidden("web pages may not call this server"));
    }
    let host = request.headers().get(header::HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
    if !is_allowed(host, allowed_hosts) {
        return Err(Problem::forbidden(format_args!(
            "the Host header {host:?} is not allowed: use the server's address, or allow the name with \
             --allow-host"
        )));
    }
    Ok(())
}

fn is_allowed(host: &str, allowed: &[String]) -> bool {
    let name = match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name,
        _ => host,
    };
    let is_address = |text: &str| text.parse::<std::net::IpAddr>().is_ok();
    is_address(name)
        || is_address(name.trim_start_matches('[').trim_end_matches(']'))
        || name.eq_ignore_ascii_case("localhost")
        || allowed.iter().any(|allowed| allowed.eq_ignore_ascii_case(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_is_called_by_its_address_or_by_an_allowed_name() {
        let allowed = ["locks.internal".to_owned()];
        for good in ["127.0.0.1:7420", "[::1]:7420", "[::1]", "LOCALHOST", "locks.internal:80"] {
            assert!(is_allowed(good, &allowed), "{good}");
        }
        for wrong in ["", "evil.example", "evil.example:7420", "127.0.0.1.evil.example", "localhost.evil:1"] {
            assert!(!is_allowed(wrong, &allowed), "{wrong}");
        }
    }
}
