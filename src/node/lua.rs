//! Runs scripts in Lua 5.1, as Redis does.
//!
//! A script gets `KEYS`, `ARGV`, `redis.call`, `redis.pcall`, `redis.error_reply`, `redis.status_reply`,
//! Lua's base functions, and the libraries `string`, `table` and `math`. Conversions and error messages
//! follow Redis 7.0. A script runs atomically.
//!
//! The rest of `redis` is missing, as are `math.random`, `cjson`, `cmsgpack`, `bit`, `struct`, coroutines and
//! `loadstring`. The libraries and `_G` are read-only proxies, in which `pairs` finds nothing. The order of
//! `pairs` can differ from that in Redis.
//!
//! A script that exceeds its instruction or memory limit is killed, and its changes remain. Work inside a
//! call of the string library is not counted, so a backtracking pattern can still take long. Run only trusted
//! scripts.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::fmt;
use std::rc::Rc;

use bytes::Bytes;
use mlua::chunk::ChunkMode;
use mlua::{Function, HookTriggers, Lua, LuaOptions, MultiValue, StdLib, Table, Value, VmState};

use super::dispatch::Call;
use super::reply::{ErrorReply, Reply};

/// Instructions that one script may take: about a second.
const MAX_INSTRUCTIONS: u32 = 50_000_000;
/// The number of instructions between two checks of the limit.
const HOOK_INTERVAL: u32 = 10_000;
/// Memory of one interpreter, in bytes.
const MAX_MEMORY: usize = 64 * 1024 * 1024;
/// Compiled scripts kept by one interpreter.
const MAX_COMPILED: usize = 256;
/// Limits on the size and nesting of a script's reply. A table may contain itself.
const MAX_ELEMENTS: usize = 1024 * 1024;
const MAX_DEPTH: usize = 64;

/// One script to run.
pub(crate) struct ScriptCall<'a> {
    pub(crate) digest: &'a str,
    pub(crate) text: &'a [u8],
    pub(crate) keys: &'a [Bytes],
    pub(crate) argv: &'a [Bytes],
}

/// Runs a script.
pub(crate) fn run(caller: &mut Call<'_>, job: &ScriptCall<'_>) -> Result<Reply, ErrorReply> {
    with_engine(|engine| engine.run(caller, job))
}

/// Checks that the script compiles.
pub(crate) fn check(text: &[u8]) -> Result<(), ErrorReply> {
    with_engine(|engine| engine.compile(text).map(drop))
}

thread_local! {
    // An interpreter cannot move between threads. Scripts leave no state in it, so all nodes share the
    // thread's one.
    static ENGINE: RefCell<Option<Engine>> = const { RefCell::new(None) };
}

fn with_engine<T>(job: impl FnOnce(&mut Engine) -> Result<T, ErrorReply>) -> Result<T, ErrorReply> {
    ENGINE.with(|slot| {
        let mut slot =
            slot.try_borrow_mut().map_err(|_| ErrorReply::new("ERR a script cannot run inside a script"))?;
        let engine = match &mut *slot {
            Some(engine) => engine,
            empty => empty.insert(Engine::new().map_err(interpreter_error)?),
        };
        let outcome = job(engine);
        if engine.must_replace.get() {
            *slot = None;
        }
        outcome
    })
}

fn interpreter_error(error: mlua::Error) -> ErrorReply {
    format!("ERR the script interpreter failed: {error}").into()
}

/// A command's error, wrapped as a Lua error.
#[derive(Debug)]
struct CommandError(ErrorReply);

impl fmt::Display for CommandError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.0)
    }
}

impl std::error::Error for CommandError {}

/// The message of a Lua error value.
fn text_of(problem: &Value) -> String {
    match problem {
        Value::Table(table) => {
            let text = table.raw_get::<Option<mlua::LuaString>>("err").ok().flatten();
            text.map_or_else(|| "ERR unknown error".to_owned(), |text| text.to_string_lossy())
        }
        Value::Error(error) => match error.downcast_ref::<CommandError>() {
            Some(raised) => raised.to_string(),
            None => format!("ERR {}", first_line(&error.to_string())),
        },
        Value::String(text) => format!("ERR {}", text.to_string_lossy()),
        other => format!("ERR {}", other.to_string().unwrap_or_else(|_| other.type_name().to_owned())),
    }
}

fn first_line(text: &str) -> &str {
    text.lines().next().unwrap_or_default()
}

/// An interpreter.
struct Engine {
    lua: Lua,
    runner: Function,
    compiled: HashMap<String, Function>,
    /// Set if a script was killed or used much memory. The interpreter is then replaced.
    must_replace: Rc<Cell<bool>>,
}

impl Engine {
    fn new() -> mlua::Result<Self> {
        let lua = Lua::new_with(StdLib::STRING | StdLib::TABLE | StdLib::MATH, LuaOptions::default())?;
        lua.set_memory_limit(MAX_MEMORY)?;
        let native = natives(&lua)?;
        let runner = lua.load(include_str!("prelude.lua")).set_name("@prelude").call(native)?;
        Ok(Self { lua, runner, compiled: HashMap::new(), must_replace: Rc::default() })
    }

    fn compile(&self, text: &[u8]) -> Result<Function, ErrorReply> {
        let chunk = self.lua.load(text).set_name("@user_script").set_mode(ChunkMode::Text);
        chunk.into_function().map_err(|error| {
            let why = match &error {
                mlua::Error::SyntaxError { message, .. } => message.clone(),
                other => other.to_string(),
            };
            format!("ERR Error compiling script (new function): {}", first_line(&why)).into()
        })
    }

    fn function(&mut self, job: &ScriptCall<'_>) -> Result<Function, ErrorReply> {
        if let Some(function) = self.compiled.get(job.digest) {
            return Ok(function.clone());
        }
        let function = self.compile(job.text)?;
        if self.compiled.len() >= MAX_COMPILED {
            self.compiled.clear();
        }
        self.compiled.insert(job.digest.to_owned(), function.clone());
        Ok(function)
    }

    fn run(&mut self, caller: &mut Call<'_>, job: &ScriptCall<'_>) -> Result<Reply, ErrorReply> {
        let function = self.function(job)?;
        self.limit_instructions().map_err(interpreter_error)?;
        let outcome = self.call(function, caller, job);
        self.lua.remove_hook();
        if self.must_replace.get() {
            return Err(ErrorReply::new(
                "ERR Script killed: it took more instructions than this node allows",
            ));
        }
        // Lua 5.1 does not collect garbage when an allocation fails, so replace the interpreter before it is
        // full.
        self.must_replace.set(self.lua.used_memory() > MAX_MEMORY / 2);
        outcome
    }

    /// Kills the script at the instruction limit. The error is then raised at every instruction, so that
    /// `pcall` cannot suppress it.
    fn limit_instructions(&self) -> mlua::Result<()> {
        let executed = Cell::new(0_u32);
        let must_replace = Rc::clone(&self.must_replace);
        let killed = || mlua::Error::runtime("Script killed");
        self.lua.set_hook(HookTriggers::new().every_nth_instruction(HOOK_INTERVAL), move |lua, _| {
            executed.set(executed.get() + HOOK_INTERVAL);
            if executed.get() < MAX_INSTRUCTIONS {
                return Ok(VmState::Continue);
            }
            must_replace.set(true);
            lua.set_hook(HookTriggers::new().every_nth_instruction(1), move |_, _| Err(killed()))?;
            Err(killed())
        })
    }

    fn call(
        &self,
        script: Function,
        caller: &mut Call<'_>,
        job: &ScriptCall<'_>,
    ) -> Result<Reply, ErrorReply> {
        let host = RefCell::new(caller);
        let dispatch = |lua: &Lua, args: MultiValue| -> Result<Reply, ErrorReply> {
            let words = words(lua, args)?;
            let mut host = host
                .try_borrow_mut()
                .map_err(|_| ErrorReply::new("ERR a command cannot run inside a command"))?;
            let Call { dispatcher, state, session, .. } = &mut **host;
            dispatcher.dispatch_from_script(state, session, &words)
        };
        let outcome = self.lua.scope(|scope| {
            let call = scope.create_function(|lua, args: MultiValue| match dispatch(lua, args) {
                Ok(Reply::Error(fault)) | Err(fault) => Err(mlua::Error::external(CommandError(fault))),
                Ok(reply) => to_lua(lua, reply),
            })?;
            let protected = scope.create_function(|lua, args: MultiValue| {
                to_lua(lua, dispatch(lua, args).unwrap_or_else(Reply::Error))
            })?;
            let keys = strings(&self.lua, job.keys)?;
            let argv = strings(&self.lua, job.argv)?;
            let (succeeded, value): (bool, Value) =
                self.runner.call((script, call, protected, keys, argv))?;
            if succeeded {
                return Ok(to_reply(&value, &mut ReplySize::default()));
            }
            let (text, line) = message_and_line(&value);
            let location = line.map(|line| format!(", on @user_script:{line}.")).unwrap_or_default();
            Ok(Reply::Error(format!("{text} script: {}{location}", job.digest).into()))
        });
        match outcome {
            Ok(Reply::Error(fault)) => Err(fault),
            Ok(reply) => Ok(reply),
            Err(error) => {
                self.must_replace
                    .set(self.must_replace.get() || matches!(error, mlua::Error::MemoryError(_)));
                Err(interpreter_error(error))
            }
        }
    }
}

fn strings(lua: &Lua, words: &[Bytes]) -> mlua::Result<Table> {
    let table = lua.create_table_with_capacity(words.len(), 0)?;
    for word in words {
        table.raw_push(lua.create_string(word)?)?;
    }
    Ok(table)
}

/// The Rust functions that `prelude.lua` calls.
fn natives(lua: &Lua) -> mlua::Result<Table> {
    let native = lua.create_table()?;
    native.set("told", lua.create_function(|lua, problem: Value| error_table(lua, &text_of(&problem)))?)?;
    native.set("blame", lua.create_function(locate_error)?)?;
    Ok(native)
}

fn error_table(lua: &Lua, text: &str) -> mlua::Result<Table> {
    lua.create_table_from([("err", text)])
}

/// The `xpcall` handler. It runs before the stack unwinds, and returns the message and the script's line.
fn locate_error(lua: &Lua, problem: Value) -> mlua::Result<Table> {
    let line = (0..16).find_map(|level| {
        let found = lua.inspect_stack(level, |frame| {
            let in_script = frame.source().source.is_some_and(|source| source == "@user_script");
            if in_script { frame.current_line() } else { None }
        });
        found.flatten()
    });
    let located = error_table(lua, &text_of(&problem))?;
    located.raw_set("line", line)?;
    Ok(located)
}

fn message_and_line(value: &Value) -> (String, Option<usize>) {
    let line = value.as_table().and_then(|table| table.raw_get::<Option<usize>>("line").ok().flatten());
    (text_of(value), line)
}

/// The words of a command, from the arguments of `redis.call`.
fn words(lua: &Lua, args: MultiValue) -> Result<Vec<Bytes>, ErrorReply> {
    if args.is_empty() {
        return Err(ErrorReply::new("ERR Please specify at least one argument for this redis lib call"));
    }
    args.into_iter().map(|arg| word(lua, arg)).collect()
}

fn word(lua: &Lua, value: Value) -> Result<Bytes, ErrorReply> {
    match value {
        Value::String(text) => Ok(Bytes::copy_from_slice(&text.as_bytes())),
        // As `%.17g` writes it: no exponent below 10^17.
        Value::Integer(number) if number.unsigned_abs() < 100_000_000_000_000_000 => {
            Ok(number.to_string().into())
        }
        Value::Integer(number) => format_float(lua, number as f64),
        Value::Number(number) => format_float(lua, number),
        _ => Err(ErrorReply::new("ERR Lua redis lib command arguments must be strings or integers")),
    }
}

fn format_float(lua: &Lua, number: f64) -> Result<Bytes, ErrorReply> {
    let format = || lua.globals().get::<Table>("string")?.get::<Function>("format");
    let text = format()
        .and_then(|format| format.call::<mlua::LuaString>(("%.17g", number)))
        .map_err(interpreter_error)?;
    Ok(Bytes::copy_from_slice(&text.as_bytes()))
}

/// Converts a command's reply to a Lua value.
fn to_lua(lua: &Lua, reply: Reply) -> mlua::Result<Value> {
    let array = |items: Vec<Reply>| -> mlua::Result<Value> {
        let table = lua.create_table_with_capacity(items.len(), 0)?;
        for (at, item) in items.into_iter().enumerate() {
            table.raw_set(at + 1, to_lua(lua, item)?)?;
        }
        Ok(Value::Table(table))
    };
    match reply {
        Reply::Status(text) => Ok(Value::Table(lua.create_table_from([("ok", &*text)])?)),
        Reply::Error(fault) => Ok(Value::Table(error_table(lua, &fault.0)?)),
        Reply::Int(number) => Ok(Value::Number(number as f64)),
        Reply::Bulk(data) => Ok(Value::String(lua.create_string(&data)?)),
        Reply::Verbatim(text) => Ok(Value::String(lua.create_string(text)?)),
        Reply::Null => Ok(Value::Boolean(false)),
        Reply::Array(items) | Reply::Push(items) | Reply::Sequence(items) => array(items),
        Reply::Map(pairs) => array(pairs.into_iter().flat_map(|(key, value)| [key, value]).collect()),
    }
}

/// The size of the reply so far.
#[derive(Default)]
struct ReplySize {
    elements: usize,
    depth: usize,
}

/// Converts a script's result to a reply.
fn to_reply(value: &Value, size: &mut ReplySize) -> Reply {
    size.elements += 1;
    match value {
        Value::Boolean(true) => Reply::Int(1),
        Value::Integer(number) => Reply::Int(*number),
        // Truncated towards zero, as in Redis.
        Value::Number(number) => Reply::Int(*number as i64),
        Value::String(text) => Reply::bulk(text.as_bytes()),
        Value::Table(table) => table_to_reply(table, size),
        _ => Reply::Null,
    }
}

fn table_to_reply(table: &Table, size: &mut ReplySize) -> Reply {
    let field = |name: &str| table.raw_get::<Value>(name).ok().filter(|value| !value.is_nil());
    if let Some(Value::String(text)) = field("err") {
        return Reply::Error(text.to_string_lossy().into());
    }
    if let Some(Value::String(text)) = field("ok") {
        return Reply::Status(text.to_string_lossy().into());
    }
    if size.depth >= MAX_DEPTH {
        return Reply::Error(ErrorReply::new("ERR reached lua stack limit"));
    }
    size.depth += 1;
    let mut items = Vec::new();
    while size.elements < MAX_ELEMENTS {
        match table.raw_get::<Value>(items.len() + 1) {
            Ok(Value::Nil) | Err(_) => break,
            Ok(item) => items.push(to_reply(&item, size)),
        }
    }
    size.depth -= 1;
    Reply::Array(items)
}
