//! Converts between replies and Lua values, following Redis's rules.

use mlua::{Lua, Result, Table, Value};
use rkv_resp::reply::double;
use rkv_resp::{Protocol, Reply};

use super::binding::VALUE_BYTES;
use super::meter::Meter;

/// The maximum nesting depth of tables in a script's result.
const MAX_DEPTH: usize = 100;

/// The length from which Lua hashes only some bytes of a string.
const MIN_SAMPLED_BYTES: usize = 32;

fn one(lua: &Lua, name: &str, value: Value) -> Result<Value> {
    let table = lua.create_table_with_capacity(0, 1)?;
    table.raw_set(name, value)?;
    Ok(Value::Table(table))
}

fn text(lua: &Lua, text: &[u8]) -> Result<Value> {
    Ok(Value::String(lua.create_string(text)?))
}

fn array<'a>(
    lua: &Lua,
    items: impl Iterator<Item = &'a Reply>,
    is_resp3: bool,
    meter: &Meter,
) -> Result<Value> {
    let table = lua.create_table_with_capacity(items.size_hint().0, 0)?;
    for (at, item) in items.enumerate() {
        table.raw_set(at + 1, to_lua(lua, item, is_resp3, meter)?)?;
    }
    Ok(Value::Table(table))
}

/// Converts a reply to a Lua value. `is_resp3` is set after `redis.setresp(3)`.
pub(crate) fn to_lua(lua: &Lua, reply: &Reply, is_resp3: bool, meter: &Meter) -> Result<Value> {
    Ok(match reply {
        Reply::Simple(line) => one(lua, "ok", text(lua, line.as_bytes())?)?,
        Reply::Error(line) => one(lua, "err", text(lua, line.as_bytes())?)?,
        Reply::Integer(number) => Value::Number(*number as f64),
        Reply::Verbatim(bytes) if is_resp3 => {
            let fields = [
                ("format", text(lua, b"txt")?),
                ("string", text(lua, bytes)?),
            ];
            let fields = Value::Table(lua.create_table_from(fields)?);
            one(lua, "verbatim_string", fields)?
        }
        Reply::Bulk(bytes) | Reply::Verbatim(bytes) | Reply::Written(bytes) => {
            // Lua hashes only a sample of a long string. Interning many that differ elsewhere takes
            // quadratic time, which must remain interruptible.
            if bytes.len() >= MIN_SAMPLED_BYTES {
                meter.check_time()?;
            }
            text(lua, bytes)?
        }
        Reply::Null | Reply::NullArray if is_resp3 => Value::Nil,
        Reply::Null | Reply::NullArray => Value::Boolean(false),
        Reply::Double(number) if is_resp3 => one(lua, "double", Value::Number(*number))?,
        Reply::Double(number) => text(lua, double(*number).as_bytes())?,
        Reply::Decimal(digits) if is_resp3 => {
            one(lua, "double", Value::Number(digits.parse().unwrap_or(0.0)))?
        }
        Reply::Decimal(digits) => text(lua, digits.as_bytes())?,
        Reply::Bool(is) if is_resp3 => Value::Boolean(*is),
        Reply::Bool(is) => Value::Number(f64::from(u8::from(*is))),
        Reply::Array(items) => array(lua, items.iter(), is_resp3, meter)?,
        Reply::Set(items) if is_resp3 => {
            let table = lua.create_table()?;
            for item in items {
                table.raw_set(to_lua(lua, item, is_resp3, meter)?, true)?;
            }
            one(lua, "set", Value::Table(table))?
        }
        Reply::Set(items) => array(lua, items.iter(), is_resp3, meter)?,
        Reply::Map(pairs) | Reply::Keyed(pairs) if is_resp3 => {
            let table = lua.create_table()?;
            for (key, value) in pairs {
                table.raw_set(
                    to_lua(lua, key, true, meter)?,
                    to_lua(lua, value, true, meter)?,
                )?;
            }
            one(lua, "map", Value::Table(table))?
        }
        Reply::Pairs(pairs) | Reply::Keyed(pairs)
            if is_resp3 || matches!(reply, Reply::Keyed(_)) =>
        {
            let table = lua.create_table()?;
            for (one, other) in pairs {
                table.raw_push(array(lua, [one, other].into_iter(), is_resp3, meter)?)?;
            }
            Value::Table(table)
        }
        Reply::Map(pairs) | Reply::Pairs(pairs) | Reply::Keyed(pairs) => {
            let items = pairs.iter().flat_map(|(one, other)| [one, other]);
            array(lua, items, is_resp3, meter)?
        }
    })
}

/// Returns roughly how much memory `reply` takes as a Lua value.
pub(crate) fn lua_bytes(reply: &Reply) -> usize {
    let contents = match reply {
        Reply::Bulk(bytes) | Reply::Verbatim(bytes) | Reply::Written(bytes) => bytes.len(),
        Reply::Array(items) | Reply::Set(items) => items.iter().map(lua_bytes).sum(),
        Reply::Map(pairs) | Reply::Pairs(pairs) | Reply::Keyed(pairs) => {
            let items = pairs.iter().flat_map(|(key, value)| [key, value]);
            items.map(lua_bytes).sum()
        }
        _ => 0,
    };
    VALUE_BYTES + contents
}

/// Converts a script's result to a reply for a client that uses `protocol`. Fails if it is too
/// large.
pub(crate) fn to_reply(
    value: &Value,
    is_resp3: bool,
    protocol: Protocol,
    meter: &Meter,
) -> Result<Reply> {
    let bytes = 0;
    let mut builder = ReplyBuilder {
        bytes,
        is_resp3,
        protocol,
        meter,
    };
    builder.reply(value, 0)
}

struct ReplyBuilder<'a> {
    /// The size of the reply so far. A value that is referenced several times counts each time.
    bytes: usize,
    is_resp3: bool,
    protocol: Protocol,
    meter: &'a Meter,
}

impl ReplyBuilder<'_> {
    fn reply(&mut self, value: &Value, depth: usize) -> Result<Reply> {
        self.bytes += size_of::<Reply>();
        self.meter.check(1)?;
        if self.bytes > self.meter.memory() {
            self.meter.abort(format!(
                "ERR the script was ended: its result is larger than {} bytes (limits.request_bytes); none of its writes were applied",
                self.meter.memory()
            ));
        }
        Ok(match value {
            Value::String(text) => {
                let text = text.as_bytes();
                self.bytes += text.len();
                Reply::bulk(text.to_vec())
            }
            Value::Integer(number) => Reply::Integer(*number),
            Value::Number(number) => Reply::Integer(*number as i64),
            Value::Boolean(is) if self.is_resp3 => Reply::Bool(*is),
            Value::Boolean(true) => Reply::Integer(1),
            Value::Table(_) if depth > MAX_DEPTH => Reply::error("ERR reached lua stack limit"),
            Value::Table(table) => self.table(table, depth + 1)?,
            _ => Reply::Null,
        })
    }

    fn verbatim(&mut self, format: &[u8], text: &[u8]) -> Reply {
        self.bytes += text.len();
        if self.protocol == Protocol::Resp2 {
            return Reply::bulk(text.to_vec());
        }
        let mut out = format!("={}\r\n", text.len() + 4).into_bytes();
        out.extend(format.iter().chain(b"   ").take(3));
        out.push(b':');
        out.extend_from_slice(text);
        out.extend_from_slice(b"\r\n");
        Reply::Written(out.into())
    }

    fn table(&mut self, table: &Table, depth: usize) -> Result<Reply> {
        let field = |name: &str| table.raw_get::<Value>(name);
        if let Value::String(text) = field("err")? {
            let text = text.to_string_lossy();
            self.bytes += text.len();
            return Ok(Reply::error(text.trim_start_matches('-').to_owned()));
        } else if let Value::String(text) = field("ok")? {
            let text = text.to_string_lossy();
            self.bytes += text.len();
            return Ok(Reply::simple(text));
        }
        match field("double")? {
            Value::Integer(number) => return Ok(Reply::Double(number as f64)),
            Value::Number(number) => return Ok(Reply::Double(number)),
            _ => {}
        }
        if let Value::String(digits) = field("big_number")? {
            let digits = digits.to_string_lossy().replace(['\r', '\n'], " ");
            self.bytes += digits.len();
            return Ok(match self.protocol {
                Protocol::Resp2 => Reply::bulk(digits),
                Protocol::Resp3 => Reply::Written(format!("({digits}\r\n").into()),
            });
        } else if let Value::Table(verbatim) = field("verbatim_string")?
            && let Value::String(format) = verbatim.raw_get("format")?
            && let Value::String(text) = verbatim.raw_get("string")?
        {
            return Ok(self.verbatim(&format.as_bytes(), &text.as_bytes()));
        } else if let Value::Table(map) = field("map")? {
            let mut pairs = Vec::new();
            for pair in map.pairs::<Value, Value>() {
                let (key, value) = pair?;
                pairs.push((self.reply(&key, depth)?, self.reply(&value, depth)?));
            }
            return Ok(Reply::Map(pairs));
        } else if let Value::Table(set) = field("set")? {
            let mut items = Vec::new();
            for pair in set.pairs::<Value, Value>() {
                items.push(self.reply(&pair?.0, depth)?);
            }
            return Ok(Reply::Set(items));
        }
        let mut items = Vec::new();
        for at in 1.. {
            match table.raw_get::<Value>(at)? {
                Value::Nil => break,
                value => items.push(self.reply(&value, depth)?),
            }
        }
        Ok(Reply::Array(items))
    }
}
