//! The Lua interpreter and its sandbox.
//!
//! - `compile`: parses source text.
//! - `state`: builds the environment that scripts see, together with `prelude.lua`.
//! - `binding`: wraps the Rust functions in that environment.
//! - `redis_api`, `registration`: the `redis` table of scripts, and that of loading libraries.
//! - `meter`: measures and limits resource use.
//! - `convert`: converts between replies and Lua values.
//! - `strings`, `patterns`: interruptible replacements for functions of `string`.
//! - `json`, `pack`, `bits`, `structure`: the libraries `cjson`, `cmsgpack`, `bit` and `struct`.
//! - `json_options`: the settings of `cjson`.
//! - `random`: the generator behind `math.random`.

mod binding;
mod bits;
mod compile;
mod convert;
mod json;
mod json_options;
mod meter;
mod pack;
mod patterns;
mod random;
mod redis_api;
mod registration;
mod state;
mod strings;
mod structure;

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;

use bytes::Bytes;
use mlua::state::{GcIncParams, GcMode};
use mlua::{Error, Lua, Table, Value};
use rkv_resp::Reply;
use xxhash_rust::xxh3::xxh3_64;

use self::binding::{LIBRARY_NAME, NAME, text_of, without_memory_limit};
use self::compile::compile;
use self::convert::to_reply;
use self::meter::{Meter, is_out_of_memory};
use self::redis_api::with_host;
use self::registration::Registration;
use self::state::State;
use crate::invocation::{Aborted, Call, Host, Limits, RunOptions, Runner, Script};
use crate::library::Library;
use crate::{sha1_hex, shebang};

/// The maximum number of cached scripts and libraries.
const MAX_CACHED_SCRIPTS: usize = 1_000;
/// If a Lua state uses more memory after a script, it is garbage-collected, and discarded if that
/// does not help.
const MAX_RETAINED_BYTES: usize = 16 << 20;

/// A value, or the text of an error reply. The outer error aborts the script.
type OrReply<T> = mlua::Result<Result<T, String>>;

/// A Lua state that is created on first use, and reused between scripts.
#[derive(Default)]
pub(crate) struct Interpreter {
    runtime: Option<Runtime>,
}

struct Runtime {
    meter: Rc<Meter>,
    state: State,
    /// The compiled scripts, and the callbacks of the loaded libraries. The key is a hash of the
    /// source and whether it is a library.
    compiled: BTreeMap<(u64, bool), (Bytes, Value)>,
    /// The size of the sources in `compiled`.
    source_bytes: usize,
}

pub(crate) fn check(source: &Bytes) -> Result<(), String> {
    let (_, code) = shebang::parse_script(source)?;
    let compiled = Lua::new_with(mlua::StdLib::NONE, Default::default()).and_then(|lua| {
        lua.set_memory_limit(2 * Limits::default().memory)?;
        compile(&lua, code, NAME).map(drop)
    });
    compiled.map_err(|error| compile_error(&error))
}

fn compile_error(error: &Error) -> String {
    let text = match error {
        Error::SyntaxError { message, .. } => message.clone(),
        error => text_of(error),
    };
    format!("ERR Error compiling script (new function): {text}")
}

impl Interpreter {
    /// See [`Scripts::run_with`](crate::Scripts::run_with).
    pub(crate) fn run(
        &mut self,
        runner: Runner<'_>,
        script: Script<'_>,
        options: RunOptions<'_>,
        host: &mut dyn Host,
    ) -> Result<Reply, Aborted> {
        self.metered(runner, None, |runtime| runtime.run(script, options, host))
    }

    /// See [`Scripts::describe`](crate::Scripts::describe).
    pub(crate) fn describe(
        &mut self,
        runner: Runner<'_>,
        source: &Bytes,
    ) -> Result<Library, String> {
        let (name, code) = shebang::parse_library(source)?;
        let timeout = Some("ERR Error registering functions: ERR FUNCTION LOAD timeout");
        let loaded = self.metered(runner, timeout, |runtime| {
            Ok(runtime.load(code)?.map(|it| it.functions))
        });
        Ok(Library {
            name,
            source: source.clone(),
            functions: loaded.map_err(|Aborted(text)| text)??,
        })
    }

    /// Calls `run` within the limits. `timeout` replaces the message of the time limit.
    fn metered<T>(
        &mut self,
        runner: Runner<'_>,
        timeout: Option<&str>,
        run: impl FnOnce(&mut Runtime) -> mlua::Result<T>,
    ) -> Result<T, Aborted> {
        let runtime = match self.runtime.take() {
            Some(runtime) => Ok(runtime),
            None => Runtime::new(runner),
        };
        let mut runtime = runtime.map_err(|error| Aborted(format!("ERR {}", text_of(&error))))?;
        let (limits, _, is_brief) = runner;
        runtime.meter.begin(limits.time, is_brief);
        // mlua panics if it runs out of references. That must not fail the scripts of other
        // clients.
        let result = catch_unwind(AssertUnwindSafe(|| run(&mut runtime)));
        let result = result.unwrap_or_else(|_| {
            Err(Error::runtime(
                "the script could not be run; none of its writes were applied",
            ))
        });
        if result.as_ref().is_err_and(is_out_of_memory) {
            runtime.meter.out_of_memory();
        }
        if let Some(reason) = runtime.meter.abort_reason() {
            let timeout = timeout.filter(|_| runtime.meter.is_late());
            return Err(Aborted(timeout.map_or(reason, str::to_owned)));
        }
        match result {
            Ok(value) => {
                if runtime.is_reusable() {
                    self.runtime = Some(runtime);
                }
                Ok(value)
            }
            Err(error) => Err(Aborted(format!("ERR {}", text_of(&error)))),
        }
    }
}

impl Runtime {
    fn new((limits, kill, is_brief): Runner<'_>) -> mlua::Result<Runtime> {
        let meter = Rc::new(Meter::new(limits, kill.clone()));
        let state = State::new(&meter)?;
        if !is_brief {
            // An incremental step does a fixed amount of work however much was allocated, so the
            // garbage of large strings would outgrow the allocator's limit. 0 selects whole cycles.
            let whole_cycles = GcIncParams::default().step_multiplier(0);
            state.lua.gc_set_mode(GcMode::Incremental(whole_cycles));
        }
        Ok(Runtime {
            state,
            meter,
            compiled: BTreeMap::new(),
            source_bytes: 0,
        })
    }

    fn is_reusable(&self) -> bool {
        let lua = &self.state.lua;
        // The next script starts with this memory, which must leave it most of its limit.
        let max_bytes = MAX_RETAINED_BYTES.min(self.meter.memory() / 2);
        let retained = || lua.used_memory() + self.meter.reserved() + self.source_bytes;
        if retained() > max_bytes && lua.gc_collect().is_err() {
            return false;
        }
        retained() <= max_bytes && self.compiled.len() < MAX_CACHED_SCRIPTS
    }

    /// Returns the compiled script or the library's callbacks, from the cache if possible.
    fn cached(&mut self, source: &Bytes, is_library: bool) -> OrReply<Value> {
        let key = (xxh3_64(source), is_library);
        if let Some((cached_source, value)) = self.compiled.get(&key)
            && cached_source == source
        {
            return Ok(Ok(value.clone()));
        }
        let value = match is_library {
            true => match shebang::parse_library(source) {
                Ok((_, code)) => self.load(code)?.map(|it| Value::Table(it.callbacks)),
                Err(text) => Err(text),
            },
            false => self.compile(source)?,
        };
        if let Ok(value) = &value {
            self.source_bytes += source.len();
            let source = Bytes::copy_from_slice(source);
            self.compiled.insert(key, (source, value.clone()));
        }
        Ok(value)
    }

    fn compile(&self, source: &Bytes) -> OrReply<Value> {
        let code = match shebang::parse_script(source) {
            Ok((_, code)) => code,
            Err(text) => return Ok(Err(text)),
        };
        match compile(&self.state.lua, code, NAME) {
            Err(error @ Error::SyntaxError { .. }) => Ok(Err(compile_error(&error))),
            function => Ok(Ok(Value::Function(function?))),
        }
    }

    /// Runs the top-level code of a library.
    fn load(&self, code: &[u8]) -> OrReply<Registration> {
        let state = &self.state;
        let chunk = match compile(&state.lua, code, LIBRARY_NAME) {
            Err(Error::SyntaxError { message, .. }) => {
                return Ok(Err(format!("ERR Error compiling function: {message}")));
            }
            chunk => chunk?,
        };
        self.meter.check_memory()?;
        state.loading.replace(Some(Registration::new(&state.lua)?));
        // The environment of this code has no commands, and its log messages are discarded.
        let mut host: Call<'_> = &mut |_| Err("ERR a library cannot run commands".to_owned());
        let result = with_host(&mut host, || state.load_library.call(chunk));
        let registration = state.loading.take();
        let registration = registration.filter(|it| !it.functions.is_empty());
        Ok(match self.finished(result?)? {
            Ok(_) => registration.ok_or_else(|| "ERR No functions registered".to_owned()),
            Err(raised) => Err(format!(
                "ERR Error registering functions: {}",
                message(&raised)?
            )),
        })
    }

    fn run(
        &mut self,
        script: Script<'_>,
        options: RunOptions<'_>,
        host: &mut dyn Host,
    ) -> mlua::Result<Reply> {
        let cached = self.cached(script.source, options.function.is_some())?;
        let state = &self.state;
        let lua = &state.lua;
        let (run, function) = match (cached, options.function) {
            (Err(text), _) => return Ok(Reply::error(text)),
            (Ok(Value::Table(callbacks)), Some(call)) => {
                let callback = callbacks.raw_get(lua.create_string(call.name)?)?;
                (&state.call_function, callback)
            }
            (Ok(function), _) => (&state.run_script, function),
        };
        state.reset(script.seed);
        let list = |items: &[Bytes]| {
            let table = lua.create_table_with_capacity(items.len(), 0)?;
            for (at, item) in items.iter().enumerate() {
                table.raw_set(at + 1, lua.create_string(item)?)?;
            }
            Ok::<_, Error>(table)
        };
        let given = without_memory_limit(lua, || {
            Ok((function, list(script.keys)?, list(script.args)?))
        })?;
        self.meter.check_memory()?;
        match self.finished(with_host(host, || run.call(given))?)? {
            Ok(value) => to_reply(&value, state.is_resp3.get(), options.protocol, &self.meter),
            Err(raised) => match options.function {
                Some(call) => failure(&raised, &String::from_utf8_lossy(call.name)),
                None => failure(&raised, &sha1_hex(script.source)),
            },
        }
    }

    /// Interprets the result of a protected call: its value, or the table that describes its error.
    fn finished(&self, (is_done, value): (bool, Value)) -> mlua::Result<Result<Value, Table>> {
        self.meter.check_memory()?;
        match value {
            value if is_done => Ok(Ok(value)),
            Value::Table(raised) => Ok(Err(raised)),
            // The error handler did not run, usually for lack of memory, so there is no location.
            other => {
                let text = other.to_string()?;
                match text.contains("not enough memory") {
                    true => Err(Error::MemoryError(text)),
                    false => Err(Error::runtime(text)),
                }
            }
        }
    }
}

fn field(raised: &Table, name: &str) -> mlua::Result<Option<String>> {
    let text = raised.raw_get::<Option<mlua::LuaString>>(name)?;
    Ok(text.map(|text| text.to_string_lossy()))
}

fn message(raised: &Table) -> mlua::Result<String> {
    Ok(field(raised, "err")?.unwrap_or_else(|| "ERR unknown error".to_owned()))
}

/// Returns the reply for a script or function called `name` that raised an error.
fn failure(raised: &Table, name: &str) -> mlua::Result<Reply> {
    let text = message(raised)?;
    let location = field(raised, "source")?.zip(field(raised, "line")?);
    Ok(Reply::error(match location {
        Some((source, line)) => format!("{text} script: {name}, on {source}:{line}."),
        None => format!("{text} script: {name}"),
    }))
}
