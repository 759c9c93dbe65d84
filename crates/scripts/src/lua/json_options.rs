//! The options of `cjson`.

use std::cell::Cell;

use mlua::{Error, IntoLua, Lua, Result, Value, Variadic};

/// The default nesting limit. Higher settings are accepted, but this one still applies, because it
/// bounds the recursion.
pub(crate) const MAX_DEPTH: usize = 1_000;

/// The values of a switch, by their number.
const SWITCH: &[&str] = &["off", "on"];
/// The value of `encode_invalid_numbers` that encodes them as `null`.
pub(crate) const AS_NULL: usize = 2;

/// The options of one `cjson` instance. A switch is 0 or 1.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Options {
    pub(crate) encode_max_depth: usize,
    pub(crate) decode_max_depth: usize,
    pub(crate) encode_number_precision: usize,
    pub(crate) encode_invalid_numbers: usize,
    pub(crate) decode_invalid_numbers: usize,
    /// Whether an excessively sparse array is encoded as an object instead of being rejected.
    pub(crate) sparse_convert: usize,
    pub(crate) sparse_ratio: usize,
    pub(crate) sparse_safe: usize,
    /// Has no effect, because no buffer is kept.
    encode_keep_buffer: usize,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            encode_max_depth: MAX_DEPTH,
            decode_max_depth: MAX_DEPTH,
            encode_number_precision: 14,
            encode_invalid_numbers: 0,
            decode_invalid_numbers: 1,
            sparse_convert: 0,
            sparse_ratio: 2,
            sparse_safe: 10,
            encode_keep_buffer: 1,
        }
    }
}

#[derive(Clone, Copy)]
pub(super) enum Kind {
    /// An integer in this inclusive range.
    Integer(usize, usize),
    /// A boolean, or one of these names.
    Choice(&'static [&'static str]),
}

const MAX_INTEGER: usize = i32::MAX as usize;
const COUNT: Kind = Kind::Integer(0, MAX_INTEGER);
const DEPTH: Kind = Kind::Integer(1, MAX_INTEGER);

pub(super) type Parameter = (Kind, fn(&mut Options) -> &mut usize);

/// The functions that set options, with their parameters. Each returns the resulting values.
pub(super) const SETTERS: [(&str, &[Parameter]); 7] = [
    (
        "encode_max_depth",
        &[(DEPTH, |it| &mut it.encode_max_depth)],
    ),
    (
        "decode_max_depth",
        &[(DEPTH, |it| &mut it.decode_max_depth)],
    ),
    (
        "encode_number_precision",
        &[(Kind::Integer(1, 14), |it| &mut it.encode_number_precision)],
    ),
    (
        "encode_invalid_numbers",
        &[(Kind::Choice(&["off", "on", "null"]), |it| {
            &mut it.encode_invalid_numbers
        })],
    ),
    (
        "decode_invalid_numbers",
        &[(Kind::Choice(SWITCH), |it| &mut it.decode_invalid_numbers)],
    ),
    (
        "encode_keep_buffer",
        &[(Kind::Choice(SWITCH), |it| &mut it.encode_keep_buffer)],
    ),
    (
        "encode_sparse_array",
        &[
            (Kind::Choice(SWITCH), |it| &mut it.sparse_convert),
            (COUNT, |it| &mut it.sparse_ratio),
            (COUNT, |it| &mut it.sparse_safe),
        ],
    ),
];

impl Kind {
    /// Parses a value. Fails with the reason.
    fn parse(self, lua: &Lua, value: &Value) -> std::result::Result<usize, String> {
        let expected = |kind| format!("{kind} expected, got {}", value.type_name());
        match (self, value) {
            (Kind::Choice(_), Value::Boolean(is_on)) => Ok(usize::from(*is_on)),
            (Kind::Choice(names), Value::String(name)) => {
                let position = names.iter().position(|it| name == it);
                position.ok_or_else(|| format!("invalid option '{}'", name.to_string_lossy()))
            }
            (Kind::Choice(_), _) => Err(expected("string")),
            (Kind::Integer(min, max), _) => {
                let number = lua.coerce_number(value.clone()).ok().flatten();
                let number = number.ok_or_else(|| expected("number"))?;
                let number = usize::try_from(number as i64).ok();
                let number = number.filter(|it| (min..=max).contains(it));
                number.ok_or_else(|| format!("expected integer between {min} and {max}"))
            }
        }
    }

    fn to_lua(self, lua: &Lua, value: usize) -> Result<Value> {
        match self {
            Kind::Choice(names) if value >= SWITCH.len() => names[value].into_lua(lua),
            Kind::Choice(_) => Ok(Value::Boolean(value == 1)),
            Kind::Integer(..) => value.into_lua(lua),
        }
    }
}

pub(super) fn set(
    lua: &Lua,
    (name, parameters): (&str, &[Parameter]),
    args: &[Value],
    shared: &Cell<Options>,
) -> Result<Variadic<Value>> {
    let bad = |at: usize, reason: &str| {
        Error::runtime(format!("bad argument #{} to '{name}' ({reason})", at + 1))
    };
    if args.len() > parameters.len() {
        return Err(bad(parameters.len(), "found too many arguments"));
    }
    let (mut options, mut results) = (shared.get(), Variadic::new());
    for (at, (kind, field)) in parameters.iter().enumerate() {
        let field = field(&mut options);
        if let Some(value) = args.get(at).filter(|it| !it.is_nil()) {
            *field = kind.parse(lua, value).map_err(|reason| bad(at, &reason))?;
        }
        results.push(kind.to_lua(lua, *field)?);
    }
    shared.set(options);
    Ok(results)
}
