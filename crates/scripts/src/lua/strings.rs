//! Replaces the `string` functions that Lua cannot interrupt: pattern matching and `rep`.

use std::cell::Cell;
use std::rc::Rc;

use mlua::{BString, Error, Function, Lua, LuaString, MultiValue, Result, Table, Value};

use super::binding::function;
use super::meter::{Meter, aborted};
use super::patterns::{self, Capture, Match, MatchError};

/// Installs the replacements in the `string` table.
pub(crate) fn replace(lua: &Lua, string: &Table, meter: &Rc<Meter>) -> Result<()> {
    let shared_meter = meter.clone();
    let run = move |lua: &Lua, args| find_or_match(lua, args, &shared_meter, true);
    string.raw_set("find", function(lua, "find", run)?)?;
    let shared_meter = meter.clone();
    let run = move |lua: &Lua, args| find_or_match(lua, args, &shared_meter, false);
    string.raw_set("match", function(lua, "match", run)?)?;
    let shared_meter = meter.clone();
    let run = move |lua: &Lua, (text, pattern)| gmatch(lua, text, pattern, &shared_meter);
    let gmatch = function(lua, "gmatch", run)?;
    string.raw_set("gmatch", &gmatch)?;
    string.raw_set("gfind", gmatch)?;
    let shared_meter = meter.clone();
    let run = move |lua: &Lua, args| replace_all(lua, args, &shared_meter);
    string.raw_set("gsub", function(lua, "gsub", run)?)?;
    let shared_meter = meter.clone();
    let run = move |lua: &Lua, (text, count): (LuaString, f64)| {
        let text = text.as_bytes();
        let count = if text.is_empty() { 0 } else { count as usize };
        shared_meter.check_buffer(text.len().saturating_mul(count))?;
        lua.create_string(text.repeat(count))
    };
    string.raw_set("rep", function(lua, "rep", run)?)
}

fn next_match(text: &[u8], pattern: &[u8], from: usize, meter: &Meter) -> Result<Option<Match>> {
    let spend = |steps| meter.spend(steps);
    patterns::find(text, pattern, from, &spend).map_err(|fault| match fault {
        MatchError::Malformed(text) => Error::runtime(text),
        MatchError::Aborted => aborted(),
    })
}

fn value(lua: &Lua, text: &[u8], capture: Capture) -> Result<Value> {
    Ok(match capture {
        Capture::Substring(from, to) => Value::String(lua.create_string(&text[from..to])?),
        Capture::Position(at) => Value::Integer(at as i64 + 1),
    })
}

/// Returns the captures of a match, or the whole match if the pattern has none.
fn values(lua: &Lua, text: &[u8], matched: &Match) -> Result<Vec<Value>> {
    if matched.captures.is_empty() {
        let entire_match = Capture::Substring(matched.start, matched.end);
        return Ok(vec![value(lua, text, entire_match)?]);
    }
    let captures = matched.captures.iter();
    captures.map(|it| value(lua, text, *it)).collect()
}

/// Implements `string.find` and `string.match`.
fn find_or_match(
    lua: &Lua,
    (text, pattern, from, is_plain): (LuaString, LuaString, Option<f64>, Option<bool>),
    meter: &Meter,
    is_find: bool,
) -> Result<MultiValue> {
    let (text, pattern) = (text.as_bytes(), pattern.as_bytes());
    let from = match from.unwrap_or(1.0) as i64 {
        from @ 1.. => from.unsigned_abs() as usize - 1,
        0 => 0,
        from => text.len().saturating_sub(from.unsigned_abs() as usize),
    };
    let from = from.min(text.len());
    if is_find && (is_plain == Some(true) || patterns::is_plain(&pattern)) {
        meter.check(1 + (text.len() - from) as u64 / 64)?;
        let at = memchr::memmem::find(&text[from..], &pattern);
        return Ok(match at {
            Some(at) => {
                let start = (from + at) as i64;
                let end = start + pattern.len() as i64;
                MultiValue::from_vec(vec![Value::Integer(start + 1), Value::Integer(end)])
            }
            None => MultiValue::from_vec(vec![Value::Nil]),
        });
    }
    let Some(matched) = next_match(&text, &pattern, from, meter)? else {
        return Ok(MultiValue::from_vec(vec![Value::Nil]));
    };
    if !is_find {
        return Ok(MultiValue::from_vec(values(lua, &text, &matched)?));
    }
    let mut all = vec![
        Value::Integer(matched.start as i64 + 1),
        Value::Integer(matched.end as i64),
    ];
    for capture in &matched.captures {
        all.push(value(lua, &text, *capture)?);
    }
    Ok(MultiValue::from_vec(all))
}

/// Implements `string.gmatch`: returns an iterator over the matches.
fn gmatch(lua: &Lua, text: BString, pattern: BString, meter: &Rc<Meter>) -> Result<Function> {
    /// The memory of the closure and of mlua's wrappers around it.
    const ITERATOR_BYTES: usize = 256;
    let reservation = meter.reserve(ITERATOR_BYTES + text.len() + pattern.len())?;
    let position = Cell::new(0);
    let meter = meter.clone();
    function(lua, "gmatch", move |lua, ()| {
        // The copies of both strings live until Lua collects the iterator.
        let _ = &reservation;
        let from = position.get();
        // `^` is not an anchor in `gmatch` and matches itself.
        let matched = match from > text.len() {
            true => None,
            false if pattern.first() == Some(&b'^') => {
                let escaped = [b"%", &pattern[..]].concat();
                next_match(&text, &escaped, from, &meter)?
            }
            false => next_match(&text, &pattern, from, &meter)?,
        };
        let Some(matched) = matched else {
            position.set(text.len() + 1);
            return Ok(MultiValue::from_vec(vec![Value::Nil]));
        };
        position.set(matched.end + usize::from(matched.end == matched.start));
        Ok(MultiValue::from_vec(values(lua, &text, &matched)?))
    })
}

/// Implements `string.gsub`.
fn replace_all(
    lua: &Lua,
    (text, pattern, by, limit): (LuaString, LuaString, Value, Option<f64>),
    meter: &Rc<Meter>,
) -> Result<(LuaString, i64)> {
    let by = match by {
        Value::Integer(_) | Value::Number(_) => match lua.coerce_string(by)? {
            Some(text) => Value::String(text),
            None => Value::Nil,
        },
        by => by,
    };
    if !matches!(by, Value::String(_) | Value::Table(_) | Value::Function(_)) {
        return Err(Error::runtime(
            "bad argument #3 to 'gsub' (string/function/table expected)",
        ));
    }
    let (text, pattern) = (text.as_bytes(), pattern.as_bytes());
    let limit = limit.map_or(u64::MAX, |limit| limit as u64);
    let is_anchored = pattern.first() == Some(&b'^');
    let (mut out, mut copied, mut from, mut count) = (Vec::new(), 0, 0, 0);
    while count < limit && from <= text.len() {
        let Some(matched) = next_match(&text, &pattern, from, meter)? else {
            break;
        };
        count += 1;
        out.extend_from_slice(&text[copied..matched.start]);
        // A function or a metamethod may call `gsub` again while this buffer is held.
        let calls_lua = !matches!(by, Value::String(_));
        let reservation = calls_lua.then(|| meter.reserve(out.len())).transpose()?;
        replacement(lua, &text, &matched, &by, meter, &mut out)?;
        drop(reservation);
        copied = matched.end;
        from = matched.end;
        if matched.end == matched.start {
            // After an empty match, copy the next character unchanged.
            let end = text.len().min(from + 1);
            out.extend_from_slice(&text[from..end]);
            copied = end;
            from += 1;
        }
        meter.check_buffer(out.len())?;
        if is_anchored {
            break;
        }
    }
    out.extend_from_slice(text.get(copied..).unwrap_or_default());
    Ok((lua.create_string(out)?, count as i64))
}

/// Appends the replacement for one match to `out`.
fn replacement(
    lua: &Lua,
    text: &[u8],
    matched: &Match,
    by: &Value,
    meter: &Meter,
    out: &mut Vec<u8>,
) -> Result<()> {
    let entire_match = &text[matched.start..matched.end];
    let new = match by {
        Value::String(by) => return expand_template(text, matched, &by.as_bytes(), meter, out),
        Value::Table(table) => {
            let key = values(lua, text, matched)?.into_iter().next();
            table.get::<Value>(key.unwrap_or(Value::Nil))?
        }
        Value::Function(function) => {
            let args = MultiValue::from_vec(values(lua, text, matched)?);
            function.call::<Value>(args)?
        }
        _ => Value::Nil,
    };
    match new {
        Value::Nil | Value::Boolean(false) => out.extend_from_slice(entire_match),
        Value::String(new) => out.extend_from_slice(&new.as_bytes()),
        Value::Integer(_) | Value::Number(_) => {
            let new = lua.coerce_string(new)?;
            out.extend_from_slice(&new.map(|new| new.as_bytes().to_vec()).unwrap_or_default());
        }
        other => {
            let kind = other.type_name();
            return Err(Error::runtime(format!(
                "invalid replacement value (a {kind})"
            )));
        }
    }
    Ok(())
}

/// Appends the template `by` to `out`, with references such as `%1` replaced by their captures.
fn expand_template(
    text: &[u8],
    matched: &Match,
    by: &[u8],
    meter: &Meter,
    out: &mut Vec<u8>,
) -> Result<()> {
    let mut bytes = by.iter();
    while let Some(byte) = bytes.next() {
        let escaped = match byte {
            b'%' => bytes.next(),
            byte => {
                out.push(*byte);
                continue;
            }
        };
        let capture = match escaped {
            Some(b'0') => Capture::Substring(matched.start, matched.end),
            Some(b'1') if matched.captures.is_empty() => {
                Capture::Substring(matched.start, matched.end)
            }
            Some(digit @ b'1'..=b'9') => {
                let capture = matched.captures.get(usize::from(digit - b'1'));
                *capture.ok_or_else(|| Error::runtime("invalid capture index"))?
            }
            other => {
                out.extend(other);
                continue;
            }
        };
        match capture {
            Capture::Substring(from, to) => out.extend_from_slice(&text[from..to]),
            Capture::Position(at) => out.extend_from_slice((at + 1).to_string().as_bytes()),
        }
        meter.check_buffer(out.len())?;
    }
    Ok(())
}
