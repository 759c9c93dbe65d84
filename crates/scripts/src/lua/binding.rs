//! Exposes Rust functions to Lua, within the limits of a script and with the errors of Lua.

use std::rc::Rc;

use mlua::{Error, FromLuaMulti, Function, IntoLuaMulti, Lua, MultiValue, Result, Value};

use super::meter::Meter;

/// The maximum number of values that a host function returns. Each may take one of mlua's 8,000
/// references, of which cached scripts take up to 1,000.
const MAX_RESULTS: usize = 6_900;

/// The size of a value in a Lua table.
pub(crate) const VALUE_BYTES: usize = 16;

/// The chunk name of scripts, shown in error messages.
pub(crate) const NAME: &str = "@user_script";

/// The chunk name of libraries.
pub(crate) const LIBRARY_NAME: &str = "@user_function";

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
    format!("bad argument #{position} to '{name}' ({expected} expected, got {got})")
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

pub(crate) fn raised(error: &Error) -> Option<&Raised> {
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
