//! A Lua state with the functions that Redis scripts expect.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Instant;

use mlua::{
    Error, Function, HookTriggers, IntoLuaMulti, Lua, LuaOptions, MultiValue, Result, StdLib,
    Table, Value, VmState,
};

use super::binding::{LIBRARY_NAME, NAME, VALUE_BYTES, function, raised, text_of};
use super::compile::compile;
use super::meter::{Meter, aborted};
use super::random::Random;
use super::registration::{Loading, register_function};
use super::{bits, json, json_options, pack, redis_api, strings, structure};

/// The number of instructions between two checks of the limits. A single instruction can take
/// milliseconds.
const HOOK_INTERVAL: u32 = 500;

/// The number of references for which mlua's auxiliary stack is grown in advance.
const RESERVED_REFERENCES: usize = 7_500;

/// The message of Lua's allocation failure.
const OUT_OF_MEMORY: &str = "not enough memory";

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
        extensions.raw_set("cjson", json::library(&lua, meter, &json_options)?)?;
        extensions.raw_set("os", os_library(&lua)?)?;
        extensions.raw_set("cmsgpack", pack::library(&lua, meter)?)?;
        extensions.raw_set("struct", structure::library(&lua, meter)?)?;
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
    let shared_meter = meter.clone();
    let location = move |lua: &Lua, ()| {
        // Lua reports a stack that it cannot grow as an ordinary error. The script's values are
        // still live here, so this check aborts it for lack of memory instead.
        let _ = shared_meter.check_memory();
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
    (source, name): (mlua::LuaString, Option<mlua::LuaString>),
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
