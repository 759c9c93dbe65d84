//! A Lua state with the functions that Redis scripts expect.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Instant;

use mlua::{
    BString, Error, FromLuaMulti, Function, HookTriggers, IntoLuaMulti, Lua, LuaOptions,
    MultiValue, Result, StdLib, Table, Value, Variadic, VmState,
};

use super::compile::compile;
use super::meter::{Meter, aborted};
use super::random::Random;
use super::registration::{Loading, register_function};
use super::{bits, json_options, pack, redis_api, strings, structure};

/// The number of instructions between two checks of the limits. A single instruction can take
/// milliseconds.
const HOOK_INTERVAL: u32 = 500;

/// The maximum number of values that a host function returns. Each may take one of mlua's 8,000
/// references, of which cached scripts take up to 1,000.
const MAX_RESULTS: usize = 6_900;

/// The number of references for which mlua's auxiliary stack is grown in advance.
const RESERVED_REFERENCES: usize = 7_500;

/// The size of a value in a Lua table.
pub(crate) const VALUE_BYTES: usize = 16;

/// The message of Lua's allocation failure.
const OUT_OF_MEMORY: &str = "not enough memory";

/// The chunk name of scripts, shown in error messages.
pub(crate) const NAME: &str = "@user_script";

/// The chunk name of libraries.
pub(crate) const LIBRARY_NAME: &str = "@user_function";

/// A sandboxed Lua state. The end of `prelude.lua` describes its three functions.
pub(crate) struct State {
    pub(crate) lua: Lua,
    pub(crate) run_script: Function,
    pub(crate) call_function: Function,
    pub(crate) load_library: Function,
    pub(crate) loading: Loading,
    /// Whether the script has selected RESP3 replies.
    pub(crate) is_resp3: Rc<Cell<bool>>,
    random: Rc<Cell<Random>>,
    json_options: Rc<Cell<json_options::Options>>,
}

/// Runs `make` without the allocator's limit, which costs mlua a protected call per value. The
/// caller must bound the size of the values and check the memory afterwards.
pub(crate) fn without_memory_limit<T>(lua: &Lua, make: impl FnOnce() -> Result<T>) -> Result<T> {
    let limit = lua.set_memory_limit(0)?;
    let made = make();
    lua.set_memory_limit(limit)?;
    made
}

/// Wraps `run` as a Lua function that checks the memory limit and adds the caller's line to errors.
pub(crate) fn function<A: FromLuaMulti, R: IntoLuaMulti>(
    lua: &Lua,
    name: &'static str,
    run: impl Fn(&Lua, A) -> Result<R> + 'static,
) -> Result<Function> {
    let meter = lua.app_data_ref::<Rc<Meter>>().map(|it| Rc::clone(&it));
    let meter = meter.ok_or_else(|| Error::runtime("the Lua state has no meter"))?;
    lua.create_function(move |lua, args: MultiValue| {
        let count = args.len();
        let result = meter.guard(|| run(lua, A::from_lua_args(args, 1, Some(name), lua)?));
        result.map_err(|error| {
            let text = match &error {
                Error::RuntimeError(text) => shortened(text),
                Error::BadArgument { pos, cause, .. } => bad_argument(name, *pos, count, cause),
                _ => return error,
            };
            let location = lua.inspect_stack(1, |frame| {
                let is_library = frame.source().source.as_deref() == Some(LIBRARY_NAME);
                let chunk = if is_library { LIBRARY_NAME } else { NAME };
                frame.current_line().map(|line| (&chunk[1..], line))
            });
            Error::RuntimeError(match location.flatten() {
                Some((chunk, line)) => format!("{chunk}:{line}: {text}"),
                None => text,
            })
        })
    })
}

/// Returns the start of an error message. A script can keep the errors of host functions, and their
/// messages are outside Lua's memory.
fn shortened(text: &str) -> String {
    const MAX_BYTES: usize = 1 << 10;
    let mut ends = (0..=text.len().min(MAX_BYTES)).rev();
    let end = ends.find(|end| text.is_char_boundary(*end));
    text[..end.unwrap_or(0)].to_owned()
}

/// Appends `value` to the results of a function. Fails if there are too many.
pub(crate) fn push_result(results: &mut Vec<Value>, value: Value) -> Result<()> {
    if results.len() >= MAX_RESULTS {
        return Err(Error::runtime("too many results to unpack"));
    }
    results.push(value);
    Ok(())
}

/// Formats an argument error as Lua does.
fn bad_argument(name: &str, position: usize, count: usize, cause: &Error) -> String {
    let Error::FromLuaConversionError { from, to, .. } = cause else {
        return format!("bad argument #{position} to '{name}' ({cause})");
    };
    let expected = match to.as_str() {
        "f64" | "usize" => "number",
        _ => "string",
    };
    let got = if position > count { "no value" } else { from };
    format!("bad argument #{place} to '{name}' ({expected} expected, got {got})")
}

impl State {
    pub(crate) fn new(meter: &Rc<Meter>) -> Result<State> {
        let libraries = StdLib::TABLE | StdLib::STRING | StdLib::MATH;
        // A script must not go on, and keep its writes, after a panic in a host function.
        let options = LuaOptions::new().catch_rust_panics(false);
        let lua = Lua::new_with(libraries, options)?;
        lua.set_app_data(meter.clone());
        reserve_unprotected_allocations(&lua)?;
        install_limit_hook(&lua, meter)?;
        let globals = lua.globals();
        let string: Table = globals.raw_get("string")?;
        strings::replace(&lua, &string, meter)?;
        let is_resp3 = Rc::new(Cell::new(false));
        let random = Rc::new(Cell::new(Random::new(0)));
        let extensions = lua.create_table()?;
        extensions.raw_set("bit", bits::library(&lua)?)?;
        let json_options = Rc::default();
        extensions.raw_set("cjson", json_options::library(&lua, meter, &json_options)?)?;
        extensions.raw_set("os", os_library(&lua)?)?;
        extensions.raw_set("cmsgpack", pack_library(&lua, meter)?)?;
        extensions.raw_set("struct", structure_library(&lua, meter)?)?;
        extensions.raw_set("redis", redis_api::library(&lua, meter, &is_resp3)?)?;
        let (loading, for_libraries) = (Loading::default(), redis_api::common(&lua)?);
        let register = register_function(&lua, &loading, meter)?;
        for_libraries.raw_set("register_function", register)?;
        let host = host(&lua, &random, meter)?;
        let prelude = compile(&lua, include_bytes!("prelude.lua"), "=redis")?;
        let (run_script, call_function, load_library) =
            prelude.call((host, extensions, for_libraries))?;
        meter.limit_memory(&lua)?;
        Ok(State {
            lua,
            run_script,
            call_function,
            load_library,
            loading,
            is_resp3,
            random,
            json_options,
        })
    }

    /// Undoes the settings of the previous script, and seeds `math.random`.
    pub(crate) fn reset(&self, seed: u64) {
        self.is_resp3.set(false);
        self.random.set(Random::new(seed as i32));
        self.json_options.take();
    }
}

/// Makes the allocations that would otherwise happen before a memory check and outside a protected
/// call, where a failure exits the process.
fn reserve_unprotected_allocations(lua: &Lua) -> Result<()> {
    // mlua takes a reference for each argument before it calls a host function.
    let references = (0..RESERVED_REFERENCES).map(|_| lua.create_string(""));
    references.collect::<Result<Vec<_>>>()?;
    // Lua creates this string after a coroutine has failed, unless it already exists.
    lua.set_named_registry_value("error in error handling", true)
}

/// Installs the hook that checks the limits. Must run before any coroutine exists, because each
/// inherits the hook of its creator. Once a script is aborted, every line raises an error, so
/// catching it gets the script no further.
fn install_limit_hook(lua: &Lua, meter: &Rc<Meter>) -> Result<()> {
    let meter = meter.clone();
    let triggers = HookTriggers::new().every_nth_instruction(HOOK_INTERVAL);
    lua.set_global_hook(triggers, move |lua, _| {
        if meter.spend(u64::from(HOOK_INTERVAL)) {
            return Ok(VmState::Continue);
        }
        lua.set_global_hook(HookTriggers::EVERY_LINE, |_, _| Err(aborted()))?;
        Err(aborted())
    })
}

/// An error reply that a function of the `redis` table raises.
#[derive(Debug)]
pub(crate) struct Raised(pub(crate) String);

impl std::fmt::Display for Raised {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Raised {}

fn raised(error: &Error) -> Option<&Raised> {
    match error {
        Error::CallbackError { cause, .. } => raised(cause),
        error => error.downcast_ref(),
    }
}

/// Returns an error's message without mlua's wrappers.
pub(crate) fn text_of(error: &Error) -> String {
    match error {
        Error::CallbackError { cause, .. } | Error::BadArgument { cause, .. } => text_of(cause),
        Error::RuntimeError(text) => text.clone(),
        error => match raised(error) {
            Some(Raised(text)) => text.clone(),
            None => error.to_string(),
        },
    }
}

/// Creates the table of host functions that only the prelude calls.
fn host(lua: &Lua, random: &Rc<Cell<Random>>, meter: &Rc<Meter>) -> Result<Table> {
    let host = lua.create_table()?;
    host.raw_set("max_list_length", meter.memory() / VALUE_BYTES)?;
    // Raises an error if the script has been aborted, or if `caught` is an allocation failure.
    let shared_meter = meter.clone();
    let check = move |_: &Lua, caught: Value| match caught {
        Value::String(text) if text == OUT_OF_MEMORY => Err(shared_meter.out_of_memory()),
        _ => Ok(()),
    };
    host.raw_set("check", function(lua, "check", check)?)?;
    let shared_meter = meter.clone();
    let spend = move |_: &Lua, steps: u64| shared_meter.check(steps);
    host.raw_set("spend", function(lua, "spend", spend)?)?;
    host.raw_set("loadstring", function(lua, "loadstring", load_string)?)?;
    let text = |lua: &Lua, value: Value| match value {
        Value::Error(error) => {
            let text = lua.create_string(text_of(&error))?;
            Ok((Value::String(text), raised(&error).is_some()))
        }
        other => Ok((other, false)),
    };
    host.raw_set("text", lua.create_function(text)?)?;
    let location = |lua: &Lua, ()| {
        for level in 0..200 {
            let frame = lua.inspect_stack(level, |frame| {
                let source = frame.source().source.map(|source| source.into_owned());
                (source, frame.current_line())
            });
            match frame {
                Some((Some(source), Some(line))) if source == NAME || source == LIBRARY_NAME => {
                    return Ok((Some(source), Some(line)));
                }
                Some(_) => {}
                None => break,
            }
        }
        Ok((None, None))
    };
    host.raw_set("place", lua.create_function(location)?)?;
    let from = random.clone();
    let next_random = move |_: &Lua, ()| {
        let mut random = from.get();
        let value = random.next();
        from.set(random);
        Ok(value)
    };
    host.raw_set("random", function(lua, "random", next_random)?)?;
    let into = random.clone();
    let seed = move |_: &Lua, seed: f64| {
        into.set(Random::new(seed as i64 as i32));
        Ok(())
    };
    host.raw_set("seed", function(lua, "randomseed", seed)?)?;
    Ok(host)
}

/// `loadstring`: returns the function, or `nil` and the syntax error.
fn load_string(
    lua: &Lua,
    (source, name): (mlua::String, Option<mlua::String>),
) -> Result<MultiValue> {
    /// Lua shows fewer bytes of a chunk name than this.
    const MAX_NAME_BYTES: usize = 256;
    let name = name.as_ref().unwrap_or(&source).as_bytes();
    let name = name
        .iter()
        .take(MAX_NAME_BYTES)
        .take_while(|byte| **byte != 0);
    let name = Vec::from_iter(name.copied());
    match compile(lua, &source.as_bytes(), &String::from_utf8_lossy(&name)) {
        Err(Error::SyntaxError { message, .. }) => (Value::Nil, message).into_lua_multi(lua),
        function => function?.into_lua_multi(lua),
    }
}

/// Creates `os`. Its clock counts the seconds since the creation of the state.
fn os_library(lua: &Lua) -> Result<Table> {
    let created = Instant::now();
    let clock = move |_: &Lua, ()| Ok(created.elapsed().as_micros() as f64 / 1e6);
    lua.create_table_from([("clock", function(lua, "clock", clock)?)])
}

fn pack_library(lua: &Lua, meter: &Rc<Meter>) -> Result<Table> {
    let library = lua.create_table()?;
    let shared_meter = meter.clone();
    let encode = move |lua: &Lua, values: Variadic<Value>| {
        if values.is_empty() {
            return Err(Error::runtime(
                "bad argument #0 to 'pack' (MessagePack pack needs input.)",
            ));
        }
        let mut out = Vec::new();
        for value in values.iter() {
            pack::encode(value, &shared_meter, &mut out)?;
        }
        lua.create_string(out)
    };
    library.raw_set("pack", function(lua, "pack", encode)?)?;
    let shared_meter = meter.clone();
    let decode = move |lua: &Lua, bytes: BString| {
        let (mut rest, mut values) = (&bytes[..], Vec::new());
        while !rest.is_empty() {
            push_result(&mut values, pack::decode(lua, &mut rest, &shared_meter)?)?;
        }
        Ok(MultiValue::from_vec(values))
    };
    library.raw_set("unpack", function(lua, "unpack", decode)?)?;
    let shared_meter = meter.clone();
    let unpack_some = move |lua: &Lua, bytes: &[u8], limit: usize, from: usize| {
        let Some(mut rest) = bytes.get(from..) else {
            return Err(Error::runtime(format!(
                "Start offset {from} greater than input length {}.",
                bytes.len()
            )));
        };
        let mut values = vec![Value::Nil];
        while !rest.is_empty() && values.len() <= limit {
            push_result(&mut values, pack::decode(lua, &mut rest, &shared_meter)?)?;
        }
        values[0] = Value::Number(match rest.is_empty() {
            true => -1.0,
            false => (bytes.len() - rest.len()) as f64,
        });
        Ok(MultiValue::from_vec(values))
    };
    let unpack_some = Rc::new(unpack_some);
    let run = unpack_some.clone();
    let one = move |lua: &Lua, (bytes, from): (BString, Option<usize>)| {
        run(lua, &bytes, 1, from.unwrap_or(0))
    };
    library.raw_set("unpack_one", function(lua, "unpack_one", one)?)?;
    let limited = move |lua: &Lua, (bytes, limit, from): (BString, usize, Option<usize>)| {
        unpack_some(lua, &bytes, limit, from.unwrap_or(0))
    };
    library.raw_set("unpack_limit", function(lua, "unpack_limit", limited)?)?;
    Ok(library)
}

fn structure_library(lua: &Lua, meter: &Rc<Meter>) -> Result<Table> {
    let library = lua.create_table()?;
    let shared_meter = meter.clone();
    let pack = move |lua: &Lua, (format, values): (BString, Variadic<Value>)| {
        lua.create_string(structure::pack(lua, &format, &values, &shared_meter)?)
    };
    library.raw_set("pack", function(lua, "pack", pack)?)?;
    let unpack = |lua: &Lua, (format, data, from): (BString, BString, Option<usize>)| {
        let from = from.unwrap_or(1).saturating_sub(1);
        structure::unpack(lua, &format, &data, from)
    };
    library.raw_set("unpack", function(lua, "unpack", unpack)?)?;
    let size = |_: &Lua, format: BString| structure::size(&format);
    library.raw_set("size", function(lua, "size", size)?)?;
    Ok(library)
}
