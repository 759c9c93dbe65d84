//! `redis.register_function`, which a library calls while it is loaded.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;

use bytes::Bytes;
use mlua::{Lua, Result, Table, Value, Variadic};

use super::binding::function;
use super::meter::Meter;
use super::redis_api::raise;
use crate::library::Function;
use crate::shebang::{Flags, INVALID_NAME, valid_name};

/// The functions that a library has registered so far.
pub(crate) struct Registration {
    /// The callbacks by name. One table takes only one of mlua's references.
    pub(crate) callbacks: Table,
    pub(crate) functions: Vec<Function>,
    lowercase_names: BTreeSet<String>,
    /// The size of `functions`, which is outside Lua's memory.
    bytes: usize,
}

/// `None` unless a library is being loaded.
pub(crate) type Loading = Rc<RefCell<Option<Registration>>>;

impl Registration {
    pub(crate) fn new(lua: &Lua) -> Result<Registration> {
        Ok(Registration {
            callbacks: lua.create_table()?,
            functions: Vec::new(),
            lowercase_names: BTreeSet::new(),
            bytes: 0,
        })
    }

    fn add(&mut self, args: Arguments, meter: &Meter) -> Result<()> {
        let missing =
            |argument| raise(format!("ERR redis.register_function must get a {argument}"));
        let name = args.name.ok_or_else(|| missing("function name argument"))?;
        let callback = args.callback.ok_or_else(|| missing("callback argument"))?;
        let name = valid_name(&name.as_bytes()).ok_or_else(|| raise(INVALID_NAME))?;
        if !self.lowercase_names.insert(name.to_ascii_lowercase()) {
            return Err(raise("ERR Function already exists in the library"));
        }
        let description = args.description.as_ref();
        let description = description.map(|text| Bytes::copy_from_slice(&text.as_bytes()));
        self.bytes += size_of::<Function>() + 2 * name.len();
        self.bytes += description.as_ref().map_or(0, Bytes::len);
        meter.check_buffer(self.bytes)?;
        self.callbacks.raw_set(name.as_str(), callback)?;
        self.functions.push(Function {
            name,
            description,
            flags: args.flags,
        });
        Ok(())
    }
}

/// Creates `redis.register_function`.
pub(crate) fn register_function(
    lua: &Lua,
    loading: &Loading,
    meter: &Rc<Meter>,
) -> Result<mlua::Function> {
    let (loading, meter) = (loading.clone(), meter.clone());
    let register = move |lua: &Lua, args: Variadic<Value>| match &mut *loading.borrow_mut() {
        Some(registration) => registration.add(Arguments::parse(lua, &args, &meter)?, &meter),
        None => Err(raise(
            "ERR redis.register_function can only be called on FUNCTION LOAD command",
        )),
    };
    function(lua, "register_function", register)
}

#[derive(Default)]
struct Arguments {
    name: Option<mlua::LuaString>,
    callback: Option<mlua::Function>,
    description: Option<mlua::LuaString>,
    flags: Flags,
}

impl Arguments {
    fn parse(lua: &Lua, args: &[Value], meter: &Meter) -> Result<Arguments> {
        match args {
            [Value::Table(named)] => Arguments::named(lua, named, meter),
            [_] => Err(raise(
                "ERR calling redis.register_function with a single argument is only applicable to \
                 Lua table (representing named arguments).",
            )),
            [name, callback] => Ok(Arguments {
                name: Some(string(lua, name, "first argument")?),
                callback: Some(callable(callback, "second argument")?),
                ..Arguments::default()
            }),
            _ => Err(raise(
                "ERR wrong number of arguments to redis.register_function",
            )),
        }
    }

    fn named(lua: &Lua, named: &Table, meter: &Meter) -> Result<Arguments> {
        let mut args = Arguments::default();
        for pair in named.pairs::<Value, Value>() {
            meter.check(1)?;
            let (key, value) = pair?;
            let key = lua.coerce_string(key)?.ok_or_else(|| {
                raise("ERR named argument key given to redis.register_function is not a string")
            })?;
            match &key.as_bytes().to_ascii_lowercase()[..] {
                b"function_name" => {
                    args.name = Some(string(lua, &value, "function_name argument given")?);
                }
                b"description" => {
                    args.description = Some(string(lua, &value, "description argument given")?);
                }
                b"callback" => args.callback = Some(callable(&value, "callback argument given")?),
                b"flags" => args.flags = flags(&value, meter)?,
                _ => {
                    return Err(raise(
                        "ERR unknown argument given to redis.register_function",
                    ));
                }
            }
        }
        Ok(args)
    }
}

fn wrong_type(argument: &str, expected: &str) -> mlua::Error {
    raise(format!(
        "ERR {argument} to redis.register_function must be a {expected}"
    ))
}

fn string(lua: &Lua, value: &Value, argument: &str) -> Result<mlua::LuaString> {
    let text = lua.coerce_string(value.clone())?;
    text.ok_or_else(|| wrong_type(argument, "string"))
}

fn callable(value: &Value, argument: &str) -> Result<mlua::Function> {
    let callback = value.as_function().cloned();
    callback.ok_or_else(|| wrong_type(argument, "function"))
}

fn flags(value: &Value, meter: &Meter) -> Result<Flags> {
    let invalid = || wrong_type("flags argument", "table representing function flags");
    let names = value.as_table().ok_or_else(invalid)?;
    let mut flags = Flags::default();
    for name in names.sequence_values::<Value>() {
        meter.check(1)?;
        let combined = match name? {
            Value::String(name) => flags.with(&name.as_bytes().to_ascii_lowercase()),
            _ => None,
        };
        flags = combined.ok_or_else(|| raise("ERR unknown flag given"))?;
    }
    Ok(flags)
}
