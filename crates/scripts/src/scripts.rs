//! Runs scripts.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use bytes::Bytes;

use mlua::{Error, Function, Lua, MultiValue, Value};
use rkv_resp::Reply;
use rkv_resp::reply::double;
use scoped_tls_hkt::{ReborrowMut, scoped_thread_local};
use xxhash_rust::xxh3::xxh3_64;

use crate::compile::compile;
use crate::convert::{lua_bytes, to_lua, to_reply};
use crate::meter::{Meter, aborted, is_out_of_memory};
use crate::random::Random;
use crate::sha1_hex;
use crate::state::{NAME, Raised, State, text_of};

/// So many compiled scripts are kept.
const COMPILED: usize = 1_000;
/// A state that holds more after a script is cleaned, and thrown away if that does not help.
const KEPT_BYTES: usize = 16 << 20;
/// What a command counts, in steps: it takes longer than an instruction.
const CALL_STEPS: u64 = 10;

/// What a script may use.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// Instructions of Lua, and steps of what Lua does not count.
    pub steps: u64,
    /// From its beginning on.
    pub time: Duration,
    /// Bytes that it may hold, and that its result may have.
    pub memory: usize,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            steps: 2_000_000_000,
            time: Duration::from_secs(5),
            memory: 64 << 20,
        }
    }
}

/// Ends the script that runs, from another thread.
#[derive(Debug, Clone, Default)]
pub struct Kill(Arc<AtomicU8>);

const IDLE: u8 = 0;
const RUNS: u8 = 1;
const IS_TO_END: u8 = 2;

impl Kill {
    /// Ends the script that runs; false: none does.
    pub fn kill(&self) -> bool {
        let change = self
            .0
            .compare_exchange(RUNS, IS_TO_END, Ordering::AcqRel, Ordering::Acquire);
        change != Err(IDLE)
    }

    pub(crate) fn begin(&self) {
        self.0.store(RUNS, Ordering::Release);
    }

    fn end(&self) {
        self.0.store(IDLE, Ordering::Release);
    }

    pub(crate) fn is_wanted(&self) -> bool {
        self.0.load(Ordering::Acquire) == IS_TO_END
    }
}

/// A script with what it is given.
#[derive(Debug, Clone, Copy)]
pub struct Script<'a> {
    /// Its text.
    pub source: &'a Bytes,
    /// `KEYS`
    pub keys: &'a [Bytes],
    /// `ARGV`
    pub args: &'a [Bytes],
    /// For `math.random`.
    pub seed: u64,
}

/// A script was ended, or could not go on: nothing that it did is to hold.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ended(pub String);

/// Carries out a command for a script; an error ends the script with this text.
pub type Call<'a> = &'a mut dyn FnMut(Vec<Bytes>) -> Result<Reply, String>;

/// A [`Call`] that is lent to `redis.call`.
struct Calling<'a>(Call<'a>);

impl<'a> ReborrowMut<'a> for Calling<'_> {
    type Result = Calling<'a>;

    fn reborrow_mut(&'a mut self) -> Calling<'a> {
        Calling(&mut *self.0)
    }
}

scoped_thread_local!(static mut CALL: for<'a> Calling<'a>);

/// States of Lua that are kept from one script to the next.
pub struct Scripts {
    limits: Limits,
    kill: Kill,
    kept: Option<Kept>,
    is_brief: bool,
    /// The text of the last one that was [`Ended`].
    ended: Option<Bytes>,
}

struct Kept {
    meter: Rc<Meter>,
    state: State,
    compiled: BTreeMap<u64, (Bytes, Function)>,
}

/// Whether a text is a script; else the error.
pub fn check(source: &Bytes) -> Result<(), String> {
    let compiled = Lua::new_with(mlua::StdLib::NONE, Default::default()).and_then(|lua| {
        lua.set_memory_limit(2 * Limits::default().memory)?;
        compile(&lua, source, NAME).map(drop)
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

impl Scripts {
    /// None has run. `kill` ends the one that does.
    pub fn new(limits: Limits, kill: Kill) -> Scripts {
        Scripts {
            limits,
            kill,
            kept: None,
            is_brief: false,
            ended: None,
        }
    }

    /// The same for scripts that are run again elsewhere if they do not end within these limits.
    pub fn brief(limits: Limits, kill: Kill) -> Scripts {
        Scripts {
            is_brief: true,
            ..Scripts::new(limits, kill)
        }
    }

    /// Whether what takes long is to be left to others.
    pub fn is_brief(&self) -> bool {
        self.is_brief
    }

    /// The text of a script that was [`Ended`] since the last time.
    pub fn take_ended(&mut self) -> Option<Bytes> {
        self.ended.take()
    }

    /// Runs a script to its end, one way or the other. An error that it raises is a reply, and what it did before holds, as in Redis.
    pub fn run(&mut self, script: Script<'_>, call: Call<'_>) -> Result<Reply, Ended> {
        let result = self.run_one(script, call);
        if result.is_err() {
            self.ended = Some(script.source.clone());
        }
        result
    }

    fn run_one(&mut self, script: Script<'_>, call: Call<'_>) -> Result<Reply, Ended> {
        let kept = match self.kept.take() {
            Some(kept) => Ok(kept),
            None => Kept::new(self.limits, &self.kill),
        };
        let mut kept = kept.map_err(|error| Ended(format!("ERR {}", text_of(&error))))?;
        kept.meter.begin();
        // mlua panics if it runs out of references. That must not fail the scripts of other clients.
        let result = catch_unwind(AssertUnwindSafe(|| kept.run(script, call)));
        self.kill.end();
        let result = result.unwrap_or_else(|_| {
            Err(Error::runtime(
                "the script could not be run; nothing of it was applied",
            ))
        });
        if result.as_ref().is_err_and(is_out_of_memory) {
            kept.meter.out_of_memory();
        }
        if let Some(why) = kept.meter.over() {
            return Err(Ended(why));
        }
        match result {
            Ok(reply) => {
                if kept.is_reusable() {
                    self.kept = Some(kept);
                }
                Ok(reply)
            }
            Err(error) => Err(Ended(format!("ERR {}", text_of(&error)))),
        }
    }
}

impl Kept {
    fn new(limits: Limits, kill: &Kill) -> mlua::Result<Kept> {
        let meter = Rc::new(Meter::new(limits, kill.clone()));
        Ok(Kept {
            state: State::new(&meter)?,
            meter,
            compiled: BTreeMap::new(),
        })
    }

    fn is_reusable(&self) -> bool {
        let lua = &self.state.lua;
        if lua.used_memory() > KEPT_BYTES && lua.gc_collect().is_err() {
            return false;
        }
        lua.used_memory() <= KEPT_BYTES && self.compiled.len() < COMPILED
    }

    /// Returns the compiled script, from the cache if possible.
    fn compile(&mut self, source: &Bytes) -> mlua::Result<Function> {
        let hash = xxh3_64(source);
        if let Some((known, function)) = self.compiled.get(&hash)
            && known == source
        {
            return Ok(function.clone());
        }
        let function = compile(&self.state.lua, source, NAME)?;
        let source = Bytes::copy_from_slice(source);
        self.compiled.insert(hash, (source, function.clone()));
        Ok(function)
    }

    fn run(&mut self, script: Script<'_>, call: Call<'_>) -> mlua::Result<Reply> {
        let function = match self.compile(script.source) {
            Err(error @ Error::SyntaxError { .. }) => {
                return Ok(Reply::error(compile_error(&error)));
            }
            function => function?,
        };
        let State {
            lua,
            run,
            is_resp3,
            random,
        } = &self.state;
        is_resp3.set(false);
        random.set(Random::new(script.seed as i32));
        let list = |items: &[Bytes]| {
            let table = lua.create_table_with_capacity(items.len(), 0)?;
            for (at, item) in items.iter().enumerate() {
                table.raw_set(at + 1, lua.create_string(item)?)?;
            }
            Ok::<_, Error>(table)
        };
        let given = at_once(lua, || {
            Ok((function, list(script.keys)?, list(script.args)?))
        })?;
        self.meter.check_memory()?;
        let (is_done, value): (bool, Value) = CALL.set(Calling(call), || run.call(given))?;
        self.meter.check_memory()?;
        match value {
            Value::Table(raised) if !is_done => failure(&raised, script.source),
            // Out of memory: nothing could be said of where.
            other if !is_done => {
                let text = other.to_string()?;
                match text.contains("not enough memory") {
                    true => Err(Error::MemoryError(text)),
                    false => Err(Error::runtime(text)),
                }
            }
            value => to_reply(&value, is_resp3.get(), &self.meter),
        }
    }
}

/// Runs `make` without the allocator's limit, which costs mlua a protected call per value. The caller
/// must bound the size of the values and check the memory afterwards.
fn at_once<T>(lua: &Lua, make: impl FnOnce() -> mlua::Result<T>) -> mlua::Result<T> {
    let limit = lua.set_memory_limit(0)?;
    let made = make();
    lua.set_memory_limit(limit)?;
    made
}

/// `redis.call`, or `redis.pcall`, which returns errors.
pub(crate) fn command(
    lua: &Lua,
    raises: bool,
    meter: &Rc<Meter>,
    is_resp3: &Rc<Cell<bool>>,
) -> mlua::Result<Function> {
    let (meter, is_resp3) = (meter.clone(), is_resp3.clone());
    lua.create_function(move |lua, args: MultiValue| {
        meter.check(CALL_STEPS)?;
        let reply = match arguments(args, &meter)? {
            Ok(args) => CALL.with(|call| (call.0)(args)).map_err(|why| {
                meter.end(why);
                aborted()
            })?,
            Err(reply) => reply,
        };
        match reply {
            Reply::Error(text) if raises => Err(Error::external(Raised(text.into()))),
            reply => {
                meter.room(lua_bytes(&reply))?;
                let value = at_once(lua, || to_lua(lua, &reply, is_resp3.get()));
                meter.check_memory().and(value)
            }
        }
    })
}

/// What `redis.call` is given; an error is its reply.
fn arguments(args: MultiValue, meter: &Meter) -> mlua::Result<Result<Vec<Bytes>, Reply>> {
    if args.is_empty() {
        let text = "ERR Please specify at least one argument for this redis lib call";
        return Ok(Err(Reply::error(text)));
    }
    let (mut taken, mut bytes) = (Vec::with_capacity(args.len()), 0);
    for value in args {
        taken.push(match value {
            Value::String(text) => Bytes::copy_from_slice(&text.as_bytes()),
            Value::Integer(number) => Bytes::from(double(number as f64)),
            Value::Number(number) => Bytes::from(double(number)),
            _ => {
                let text = "ERR Lua redis lib command arguments must be strings or integers";
                return Ok(Err(Reply::error(text)));
            }
        });
        bytes += taken.last().map_or(0, Bytes::len);
        meter.room(bytes)?;
    }
    Ok(Ok(taken))
}

/// The reply to a script that raised an error.
fn failure(raised: &mlua::Table, source: &Bytes) -> mlua::Result<Reply> {
    let field = |name: &str| raised.raw_get::<Option<mlua::String>>(name);
    let text = field("err")?.map(|text| text.to_string_lossy());
    let text = text.unwrap_or_else(|| "ERR unknown error".to_owned());
    let name = sha1_hex(source);
    Ok(Reply::error(match (field("source")?, field("line")?) {
        (Some(source), Some(line)) => {
            let (source, line) = (source.to_string_lossy(), line.to_string_lossy());
            format!("{text} script: {name}, on {source}:{line}.")
        }
        _ => format!("{text} script: {name}"),
    }))
}
