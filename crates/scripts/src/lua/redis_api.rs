//! The `redis` table, which is also named `server`.

use std::cell::Cell;
use std::rc::Rc;

use bytes::Bytes;
use mlua::{Error, Function, Lua, MultiValue, Result, Table, Value, Variadic};
use rkv_resp::reply::double;
use rkv_resp::{REDIS_VERSION, REDIS_VERSION_NUMBER, Reply};
use scoped_tls_hkt::{ReborrowMut, scoped_thread_local};

use super::binding::{Raised, function, without_memory_limit};
use super::convert::{lua_bytes, to_lua};
use super::meter::{Meter, aborted};
use crate::invocation::Host;
use crate::sha1_hex;

/// The steps charged per command, which takes longer than an instruction.
const CALL_STEPS: u64 = 10;
/// The length at which a message of `redis.log` is truncated.
const MAX_LOG_BYTES: usize = 1 << 10;

const LOG_LEVELS: [&str; 4] = ["LOG_DEBUG", "LOG_VERBOSE", "LOG_NOTICE", "LOG_WARNING"];
const REPLICATION_FLAGS: [(&str, u8); 5] = [
    ("REPL_NONE", 0),
    ("REPL_AOF", 1),
    ("REPL_SLAVE", 2),
    ("REPL_REPLICA", 2),
    ("REPL_ALL", 3),
];

/// The [`Host`] of the running script.
struct BorrowedHost<'a>(&'a mut dyn Host);

impl<'a> ReborrowMut<'a> for BorrowedHost<'_> {
    type Result = BorrowedHost<'a>;

    fn reborrow_mut(&'a mut self) -> BorrowedHost<'a> {
        BorrowedHost(&mut *self.0)
    }
}

scoped_thread_local!(static mut HOST: for<'a> BorrowedHost<'a>);

/// Calls `run`, during which the functions of this module use `host`.
pub(crate) fn with_host<T>(host: &mut dyn Host, run: impl FnOnce() -> T) -> T {
    HOST.set(BorrowedHost(host), run)
}

/// Returns an error that a script raises as the reply `text`, without a line number in front.
pub(crate) fn raise(text: impl Into<String>) -> Error {
    Error::external(Raised(text.into()))
}

/// Creates the part of the table that a library can also use while it is loaded.
pub(crate) fn common(lua: &Lua) -> Result<Table> {
    let library = lua.create_table()?;
    library.raw_set("log", function(lua, "log", log)?)?;
    for (level, name) in LOG_LEVELS.into_iter().enumerate() {
        library.raw_set(name, level)?;
    }
    // Valkey defines `VALKEY_VERSION`, and its manual calls that `SERVER_VERSION`.
    for product in ["REDIS", "VALKEY", "SERVER"] {
        library.raw_set(format!("{product}_VERSION_NUM"), REDIS_VERSION_NUMBER)?;
        library.raw_set(format!("{product}_VERSION"), REDIS_VERSION)?;
    }
    // The same name as in the reply to HELLO.
    library.raw_set("SERVER_NAME", "redis")?;
    Ok(library)
}

/// Creates the table that scripts and functions see. `redis.setresp` sets `is_resp3`.
pub(crate) fn library(lua: &Lua, meter: &Rc<Meter>, is_resp3: &Rc<Cell<bool>>) -> Result<Table> {
    let library = common(lua)?;
    library.raw_set("call", command(lua, true, meter, is_resp3)?)?;
    library.raw_set("pcall", command(lua, false, meter, is_resp3)?)?;
    let shared_meter = meter.clone();
    let check = move |_: &Lua, args: MultiValue| {
        shared_meter.check(CALL_STEPS)?;
        let args = arguments(args, &shared_meter)?.map_err(raise)?;
        let is_permitted = HOST.with(|host| host.0.permits(&args));
        is_permitted.ok_or_else(|| raise("ERR Invalid command passed to redis.acl_check_cmd()"))
    };
    library.raw_set("acl_check_cmd", function(lua, "acl_check_cmd", check)?)?;
    library.raw_set("error_reply", function(lua, "error_reply", error_reply)?)?;
    library.raw_set("status_reply", function(lua, "status_reply", status_reply)?)?;
    let digest = |lua: &Lua, args: Variadic<Value>| {
        let text = lua.coerce_string(only(args, "ERR wrong number of arguments")?)?;
        Ok(text.map_or_else(|| sha1_hex(b""), |text| sha1_hex(&text.as_bytes())))
    };
    library.raw_set("sha1hex", function(lua, "sha1hex", digest)?)?;
    let shared_flag = is_resp3.clone();
    let setresp = move |lua: &Lua, args: Variadic<Value>| {
        let version = only(args, "ERR redis.setresp() requires one argument.")?;
        match integer(lua, version)? {
            Some(version @ (2 | 3)) => shared_flag.set(version == 3),
            _ => return Err(raise("ERR RESP version must be 2 or 3.")),
        }
        Ok(())
    };
    library.raw_set("setresp", function(lua, "setresp", setresp)?)?;
    library.raw_set("set_repl", function(lua, "set_repl", set_repl)?)?;
    for (name, value) in REPLICATION_FLAGS {
        library.raw_set(name, value)?;
    }
    // Effects are always replicated, and there is no debugger.
    for (name, result) in [
        ("replicate_commands", Some(true)),
        ("breakpoint", Some(false)),
        ("debug", None),
    ] {
        let constant = move |_: &Lua, ()| Ok(Variadic::from_iter(result));
        library.raw_set(name, function(lua, name, constant)?)?;
    }
    Ok(library)
}

/// Returns the single argument, or raises `otherwise`.
fn only(mut args: Variadic<Value>, otherwise: &str) -> Result<Value> {
    let last = args.pop().filter(|_| args.is_empty());
    last.ok_or_else(|| raise(otherwise))
}

fn integer(lua: &Lua, value: Value) -> Result<Option<i64>> {
    Ok(lua.coerce_number(value)?.map(|number| number as i64))
}

fn wrong_arguments(lua: &Lua) -> Result<Table> {
    lua.create_table_from([("err", "ERR wrong number or type of arguments")])
}

/// `redis.error_reply`. The first of several words is the error code.
fn error_reply(lua: &Lua, args: Variadic<Value>) -> Result<Table> {
    let [Value::String(text)] = &args[..] else {
        return wrong_arguments(lua);
    };
    let text = text.as_bytes();
    let text = text.strip_prefix(b"-").unwrap_or(&text);
    let is_text = |byte: &u8| !matches!(byte, b'\r' | b'\n');
    let text = &text[..text.iter().rposition(is_text).map_or(0, |last| last + 1)];
    let code: &[u8] = if text.contains(&b' ') { b"" } else { b"ERR " };
    lua.create_table_from([("err", lua.create_string([code, text].concat())?)])
}

fn status_reply(lua: &Lua, args: Variadic<Value>) -> Result<Table> {
    match &args[..] {
        [Value::String(text)] => lua.create_table_from([("ok", text)]),
        _ => wrong_arguments(lua),
    }
}

/// `redis.set_repl` only validates its argument, because replicas must not diverge.
fn set_repl(lua: &Lua, args: Variadic<Value>) -> Result<()> {
    let flags = only(args, "ERR redis.set_repl() requires one argument.")?;
    match integer(lua, flags)? {
        None | Some(0..=3) => Ok(()),
        _ => Err(raise(
            "ERR Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.",
        )),
    }
}

fn log(lua: &Lua, args: Variadic<Value>) -> Result<()> {
    let [level, words @ ..] = &args[..] else {
        return Err(raise("ERR redis.log() requires two arguments or more."));
    };
    let level = match integer(lua, level.clone())? {
        _ if words.is_empty() => Err("ERR redis.log() requires two arguments or more."),
        Some(level @ 0..=3) => Ok(level as u8),
        Some(_) => Err("ERR Invalid log level."),
        None => Err("ERR First argument must be a number (log level)."),
    };
    let level = level.map_err(raise)?;
    let mut message = Vec::new();
    for word in words {
        if let Some(word) = lua.coerce_string(word.clone())? {
            let separator: &[u8] = if message.is_empty() { b"" } else { b" " };
            let (word, room) = (word.as_bytes(), MAX_LOG_BYTES - message.len());
            message.extend(separator.iter().chain(word.iter()).take(room));
        }
    }
    HOST.with(|host| host.0.log(level, &String::from_utf8_lossy(&message)));
    Ok(())
}

/// Creates `redis.call` if `raises` is set, otherwise `redis.pcall`, which returns errors.
fn command(
    lua: &Lua,
    raises: bool,
    meter: &Rc<Meter>,
    is_resp3: &Rc<Cell<bool>>,
) -> Result<Function> {
    let (meter, is_resp3) = (meter.clone(), is_resp3.clone());
    lua.create_function(move |lua, args: MultiValue| {
        meter.check(CALL_STEPS)?;
        let reply = match arguments(args, &meter)? {
            Ok(args) => HOST.with(|host| host.0.call(args)).map_err(|reason| {
                meter.abort(reason);
                aborted()
            })?,
            Err(text) => Reply::error(text),
        };
        match reply {
            Reply::Error(text) if raises => Err(raise(text)),
            reply => {
                meter.check_buffer(lua_bytes(&reply))?;
                let value =
                    without_memory_limit(lua, || to_lua(lua, &reply, is_resp3.get(), &meter));
                meter.check_memory().and(value)
            }
        }
    })
}

/// A command with its arguments, or the error text for invalid ones.
type Command = std::result::Result<Vec<Bytes>, &'static str>;

/// Converts the arguments of `redis.call`.
fn arguments(args: MultiValue, meter: &Meter) -> Result<Command> {
    if args.is_empty() {
        return Ok(Err(
            "ERR Please specify at least one argument for this redis lib call",
        ));
    }
    let (mut taken, mut bytes) = (Vec::with_capacity(args.len()), 0);
    for value in args {
        taken.push(match value {
            Value::String(text) => Bytes::copy_from_slice(&text.as_bytes()),
            Value::Integer(number) => Bytes::from(double(number as f64)),
            Value::Number(number) => Bytes::from(double(number)),
            _ => {
                return Ok(Err(
                    "ERR Lua redis lib command arguments must be strings or integers",
                ));
            }
        });
        bytes += taken.last().map_or(0, Bytes::len);
        meter.check_buffer(bytes)?;
    }
    Ok(Ok(taken))
}
