//! Finds the command that a request names, checks that it is allowed, and runs it.

use std::collections::HashMap;

use bytes::Bytes;

use super::keyspace::Keyspace;
use super::reply::{ErrorReply, Reply, Resp};
use super::session::Session;
use super::state::State;

/// Bit flags that say where a command may run.
pub(crate) mod flag {
    /// Not allowed in a script.
    pub(crate) const NO_SCRIPT: u8 = 1;
    /// Allowed before authentication.
    pub(crate) const NO_AUTH: u8 = 2;
    /// Allowed while a RESP2 connection is subscribed.
    pub(crate) const SUBSCRIBED: u8 = 4;
    /// Executed immediately, even after MULTI.
    pub(crate) const NOT_QUEUED: u8 = 8;
}

/// A component that needs a command.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum NeededBy {
    /// `backend::redlock`, which sends it.
    Lock,
    /// The lock's scripts, which call it where they run as Lua.
    Scripts,
    /// `RedisStore`, which sends it or calls it from its scripts.
    Store,
    /// Other Redlock clients (redlock-py, node-redlock) and the Redis clients that carry them.
    Clients,
    /// The append-only file, which a node replays when it starts.
    Log,
    /// Tests and operators, to inspect or clear a node.
    Tests,
}

pub(crate) type Handler = fn(&mut Call<'_>) -> Result<Reply, ErrorReply>;

/// One command, or one subcommand: a row of the table.
#[derive(Debug)]
pub(crate) struct Command {
    pub(crate) name: &'static str,
    /// The number of words, including the name. `-n` means at least `n`.
    pub(crate) arity: i64,
    pub(crate) flags: u8,
    pub(crate) run: Handler,
    #[cfg_attr(not(test), expect(dead_code, reason = "for readers: `commands.md` shows it"))]
    pub(crate) needed_by: &'static [NeededBy],
    /// What the command is used for.
    #[cfg_attr(not(test), expect(dead_code, reason = "for readers: `commands.md` shows it"))]
    pub(crate) purpose: &'static str,
}

impl Command {
    pub(crate) const fn flags(mut self, flags: u8) -> Self {
        self.flags = flags;
        self
    }

    const fn has_flag(&self, flag: u8) -> bool {
        self.flags & flag != 0
    }

    fn accepts(&self, words: usize) -> bool {
        let words = i64::try_from(words).unwrap_or(i64::MAX);
        if self.arity < 0 { words >= -self.arity } else { words == self.arity }
    }
}

/// A command being run: the node, the connection, and the words of the request.
pub(crate) struct Call<'a> {
    /// Runs the commands within a script or a transaction.
    pub(crate) dispatcher: &'a Dispatcher,
    pub(crate) state: &'a mut State,
    pub(crate) session: &'a mut Session,
    /// The command's name, then its arguments.
    pub(crate) args: &'a [Bytes],
}

impl<'a> Call<'a> {
    pub(crate) fn keyspace(&mut self) -> &mut Keyspace {
        &mut self.state.keyspace
    }

    pub(crate) fn now(&self) -> u64 {
        self.state.keyspace.now()
    }

    /// Parses the argument at this index with [`integer`].
    pub(crate) fn integer(&self, at: usize) -> Result<i64, ErrorReply> {
        self.args.get(at).and_then(|arg| integer(arg)).ok_or(ErrorReply::NOT_AN_INTEGER)
    }

    /// An argument in lower case, for comparison with keywords.
    pub(crate) fn word(&self, at: usize) -> String {
        self.args.get(at).map(|arg| lower(arg)).unwrap_or_default()
    }
}

/// Parses an integer as strictly as Redis: no plus sign and no leading zeros.
pub(crate) fn integer(text: &[u8]) -> Option<i64> {
    let number: i64 = std::str::from_utf8(text).ok()?.parse().ok()?;
    (number.to_string().as_bytes() == text).then_some(number)
}

pub(crate) fn lower(word: &[u8]) -> String {
    String::from_utf8_lossy(word).to_ascii_lowercase()
}

pub(crate) struct Dispatcher {
    table: &'static [Command],
    by_name: HashMap<&'static str, &'static Command>,
}

impl Dispatcher {
    pub(crate) fn new(table: &'static [Command]) -> Self {
        Self { table, by_name: table.iter().map(|command| (command.name, command)).collect() }
    }

    /// Executes one request of a connection, or queues it after MULTI.
    pub(crate) fn dispatch(&self, state: &mut State, session: &mut Session, args: &[Bytes]) -> Reply {
        let found = self.find(args).and_then(|command| check_allowed(session, command).map(|()| command));
        let command = match found {
            Ok(command) => command,
            Err(fault) => {
                if let Some(transaction) = &mut session.transaction {
                    transaction.has_error = true;
                }
                return Reply::Error(fault);
            }
        };
        if let Some(transaction) = &mut session.transaction
            && !command.has_flag(flag::NOT_QUEUED)
        {
            transaction.commands.push(args.to_vec());
            return Reply::Status("QUEUED".into());
        }
        (command.run)(&mut Call { dispatcher: self, state, session, args }).into()
    }

    /// Executes one request of a script. Errors have the wording that Redis uses in scripts.
    pub(crate) fn dispatch_from_script(
        &self,
        state: &mut State,
        session: &mut Session,
        args: &[Bytes],
    ) -> Result<Reply, ErrorReply> {
        let name = args.first().map(|name| lower(name)).unwrap_or_default();
        if self.top_level(&name).is_none() && !self.has_subcommands(&name) {
            return Err(ErrorReply::new("ERR Unknown Redis command called from script"));
        }
        let arity = |_| ErrorReply::new("ERR Wrong number of args calling Redis command from script");
        let command = self.find(args).map_err(arity)?;
        if command.has_flag(flag::NO_SCRIPT) {
            return Err(ErrorReply::new("ERR This Redis command is not allowed from script"));
        }
        (command.run)(&mut Call { dispatcher: self, state, session, args })
    }

    /// The command that a request names.
    fn find(&self, args: &[Bytes]) -> Result<&'static Command, ErrorReply> {
        let name = args.first().map(|name| lower(name)).unwrap_or_default();
        let wrong_arity =
            |name: &str| ErrorReply::from(format!("ERR wrong number of arguments for '{name}' command"));
        let command = match (self.top_level(&name), args.get(1)) {
            (Some(command), _) => command,
            (None, _) if !self.has_subcommands(&name) => return Err(unknown(args)),
            (None, None) => return Err(wrong_arity(&name)),
            (None, Some(second)) => {
                self.by_name.get(format!("{name}|{}", lower(second)).as_str()).ok_or_else(|| {
                    let word = String::from_utf8_lossy(second);
                    let parent = name.to_ascii_uppercase();
                    format!("ERR unknown subcommand '{word}'. Try {parent} HELP.")
                })?
            }
        };
        if command.accepts(args.len()) { Ok(command) } else { Err(wrong_arity(command.name)) }
    }

    /// Looks up a command that has no subcommands.
    fn top_level(&self, name: &str) -> Option<&'static Command> {
        self.by_name.get(name).copied().filter(|command| !command.name.contains('|'))
    }

    fn has_subcommands(&self, name: &str) -> bool {
        self.table
            .iter()
            .any(|command| command.name.split_once('|').is_some_and(|(parent, _)| parent == name))
    }
}

fn unknown(args: &[Bytes]) -> ErrorReply {
    let show = |arg: &Bytes| String::from_utf8_lossy(&arg[..arg.len().min(128)]).into_owned();
    let name = args.first().map(show).unwrap_or_default();
    let shown: String = args.iter().skip(1).take(20).map(|arg| format!("'{}' ", show(arg))).collect();
    format!("ERR unknown command '{name}', with args beginning with: {shown}").into()
}

const NO_AUTH: ErrorReply = ErrorReply::new("NOAUTH Authentication required.");

/// Whether the command may run on this connection now.
fn check_allowed(session: &Session, command: &Command) -> Result<(), ErrorReply> {
    if !session.authenticated && !command.has_flag(flag::NO_AUTH) {
        return Err(NO_AUTH);
    }
    if session.resp == Resp::V2 && !session.channels.is_empty() && !command.has_flag(flag::SUBSCRIBED) {
        let name = command.name;
        return Err(format!(
            "ERR Can't execute '{name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context"
        )
        .into());
    }
    Ok(())
}
