//! Connection commands: `HELLO`, `AUTH`, `PING` and `QUIT`.

use crate::node::dispatch::{Call, lower};
use crate::node::reply::{ErrorReply, Reply, Resp};
use crate::node::state::REDIS_VERSION;

const WRONG_PASSWORD: ErrorReply =
    ErrorReply::new("WRONGPASS invalid username-password pair or user is disabled.");

/// Authenticates the connection if the user and password are correct.
fn check_password(call: &mut Call<'_>, user: &[u8], password: &[u8]) -> Result<(), ErrorReply> {
    let is_correct = match &call.state.identity.password {
        // Without a password, the default user may give any.
        None => true,
        Some(expected) => expected.as_bytes() == password,
    };
    if user != b"default" || !is_correct {
        return Err(WRONG_PASSWORD);
    }
    call.session.authenticated = true;
    Ok(())
}

pub(super) fn auth(call: &mut Call<'_>) -> Result<Reply, ErrorReply> {
    match call.args {
        [_, password] if call.state.identity.password.is_some() => {
            check_password(call, b"default", password)?
        }
        [_, _] => {
            return Err(ErrorReply::new(
                "ERR AUTH <password> called without any password configured for the default user. Are you sure your configuration is correct?",
            ));
        }
        [_, user, password] => check_password(call, user, password)?,
        _ => return Err(ErrorReply::SYNTAX),
    }
    Ok(Reply::OK)
}

pub(super) fn hello(call: &mut Call<'_>) -> Result<Reply, ErrorReply> {
    let version = match call.args.get(1) {
        None => call.session.resp,
        Some(_) => match call.integer(1) {
            Ok(2) => Resp::V2,
            Ok(3) => Resp::V3,
            Ok(_) => return Err(ErrorReply::new("NOPROTO unsupported protocol version")),
            Err(_) => return Err(ErrorReply::new("ERR Protocol version is not an integer or out of range")),
        },
    };
    let mut rest = call.args.get(2..).unwrap_or_default();
    while let [word, tail @ ..] = rest {
        rest = match (lower(word).as_str(), tail) {
            ("auth", [user, password, tail @ ..]) => {
                check_password(call, user, password)?;
                tail
            }
            _ => {
                return Err(
                    format!("ERR Syntax error in HELLO option '{}'", String::from_utf8_lossy(word)).into()
                );
            }
        };
    }
    if !call.session.authenticated {
        return Err(ErrorReply::new(
            "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO AUTH <user> <pass> option can be used to authenticate the client and select the RESP protocol version at the same time",
        ));
    }
    call.session.resp = version;
    Ok(hello_reply(call))
}

fn hello_reply(call: &Call<'_>) -> Reply {
    let version = if call.session.resp == Resp::V2 { 2 } else { 3 };
    let id = i64::try_from(call.session.id).unwrap_or(0);
    let pairs = [
        ("server", Reply::bulk("redis")),
        ("version", Reply::bulk(REDIS_VERSION)),
        ("proto", Reply::Int(version)),
        ("id", Reply::Int(id)),
        ("mode", Reply::bulk("standalone")),
        ("role", Reply::bulk("master")),
        ("modules", Reply::Array(Vec::new())),
    ];
    Reply::Map(pairs.map(|(key, value)| (Reply::bulk(key), value)).into())
}

pub(super) fn quit(call: &mut Call<'_>) -> Result<Reply, ErrorReply> {
    call.session.closing = true;
    Ok(Reply::OK)
}

pub(super) fn ping(call: &mut Call<'_>) -> Result<Reply, ErrorReply> {
    let subscriber = call.session.resp == Resp::V2 && !call.session.channels.is_empty();
    match call.args {
        [_] if subscriber => Ok(Reply::Array(vec![Reply::bulk("pong"), Reply::bulk("")])),
        [_, text] if subscriber => Ok(Reply::Array(vec![Reply::bulk("pong"), Reply::Bulk(text.clone())])),
        [_] => Ok(Reply::Status("PONG".into())),
        [_, text] => Ok(Reply::Bulk(text.clone())),
        _ => Err(ErrorReply::new("ERR wrong number of arguments for 'ping' command")),
    }
}
