//! The `cmsgpack` library: MessagePack encoding and decoding.

use std::rc::Rc;

use mlua::{BString, Error, Lua, MultiValue, Result, Table, Value, Variadic};

use super::binding::{function, push_result};
use super::meter::Meter;

/// The maximum nesting depth when encoding. Deeper tables become nil, as in lua-cmsgpack.
const MAX_ENCODE_DEPTH: usize = 16;
/// The maximum nesting depth when decoding.
const MAX_DECODE_DEPTH: usize = 1_000;

/// Appends the encoding of `value` to `out`.
fn encode(value: &Value, meter: &Meter, out: &mut Vec<u8>) -> Result<()> {
    write(value, 0, meter, out)
}

fn write(value: &Value, depth: usize, meter: &Meter, out: &mut Vec<u8>) -> Result<()> {
    match value {
        Value::Boolean(is) => out.push(0xc2 + u8::from(*is)),
        Value::Integer(number) => write_integer(*number, out),
        Value::Number(number) if number.fract() == 0.0 && number.abs() < 9.2e18 => {
            write_integer(*number as i64, out);
        }
        Value::Number(number) if f64::from(*number as f32) == *number => {
            out.push(0xca);
            out.extend_from_slice(&(*number as f32).to_be_bytes());
        }
        Value::Number(number) => {
            out.push(0xcb);
            out.extend_from_slice(&number.to_be_bytes());
        }
        Value::String(text) => {
            let text = text.as_bytes();
            write_length(
                text.len(),
                (0xa0, 32),
                &[(0xd9, 1), (0xda, 2), (0xdb, 4)],
                out,
            );
            out.extend_from_slice(&text);
        }
        Value::Table(table) if depth < MAX_ENCODE_DEPTH => {
            write_table(table, depth + 1, meter, out)?
        }
        _ => out.push(0xc0),
    }
    meter.check(1)?;
    meter.check_buffer(out.len())
}

fn write_integer(number: i64, out: &mut Vec<u8>) {
    let (kind, bytes) = match number {
        -32..128 => return out.push(number as u8),
        128..0x100 => (0xcc, 1),
        0x100..0x1_0000 => (0xcd, 2),
        0x1_0000..0x1_0000_0000 => (0xce, 4),
        0x1_0000_0000.. => (0xcf, 8),
        -0x80..-32 => (0xd0, 1),
        -0x8000..-0x80 => (0xd1, 2),
        -0x8000_0000..-0x8000 => (0xd2, 4),
        _ => (0xd3, 8),
    };
    out.push(kind);
    out.extend_from_slice(&number.to_be_bytes()[8 - bytes..]);
}

/// Writes a length header: within the type byte if it is below `short.1`, otherwise in the smallest
/// of the `long` formats that fits.
fn write_length(length: usize, short: (u8, usize), long: &[(u8, usize)], out: &mut Vec<u8>) {
    if length < short.1 {
        return out.push(short.0 | length as u8);
    }
    let fits = |(_, bytes): &&(u8, usize)| *bytes == 4 || length < 1 << (8 * bytes);
    let (kind, bytes) = long.iter().find(fits).expect("4 bytes are enough");
    out.push(*kind);
    out.extend_from_slice(&(length as u64).to_be_bytes()[8 - bytes..]);
}

fn write_table(table: &Table, depth: usize, meter: &Meter, out: &mut Vec<u8>) -> Result<()> {
    let (mut count, mut highest, mut is_array) = (0, 0, true);
    for pair in table.pairs::<Value, Value>() {
        count += 1;
        match pair?.0 {
            Value::Integer(key @ 1..) => highest = highest.max(key),
            _ => is_array = false,
        }
    }
    if is_array && usize::try_from(highest) == Ok(count) {
        write_length(count, (0x90, 16), &[(0xdc, 2), (0xdd, 4)], out);
        for at in 1..=highest {
            write(&table.raw_get(at)?, depth, meter, out)?;
        }
        return Ok(());
    }
    write_length(count, (0x80, 16), &[(0xde, 2), (0xdf, 4)], out);
    for pair in table.pairs::<Value, Value>() {
        let (key, value) = pair?;
        write(&key, depth, meter, out)?;
        write(&value, depth, meter, out)?;
    }
    Ok(())
}

/// Decodes the first value in `bytes` and advances `bytes` past it.
fn decode(lua: &Lua, bytes: &mut &[u8], meter: &Meter) -> Result<Value> {
    read(lua, bytes, 0, meter)
}

fn bad<T>() -> Result<T> {
    Err(Error::runtime("Bad data format in input."))
}

fn take<'a>(bytes: &mut &'a [u8], count: usize) -> Result<&'a [u8]> {
    match bytes.split_at_checked(count) {
        Some((taken, rest)) => {
            *bytes = rest;
            Ok(taken)
        }
        None => Err(Error::runtime("Missing bytes in input.")),
    }
}

fn number(bytes: &mut &[u8], count: usize) -> Result<u64> {
    let taken = take(bytes, count)?;
    Ok(taken
        .iter()
        .fold(0, |sum, byte| sum << 8 | u64::from(*byte)))
}

fn read(lua: &Lua, bytes: &mut &[u8], depth: usize, meter: &Meter) -> Result<Value> {
    meter.check(1)?;
    meter.descend(depth)?;
    if depth > MAX_DECODE_DEPTH {
        return Err(Error::runtime(format!(
            "tables are nested more than {MAX_DECODE_DEPTH} levels deep"
        )));
    }
    let kind = take(bytes, 1)?[0];
    let unsigned = |number: u64| Value::Number(number as f64);
    let signed = |number: i64| Value::Number(number as f64);
    let length = match kind {
        0..0x80 => return Ok(Value::Integer(i64::from(kind))),
        0xe0.. => return Ok(Value::Integer(i64::from(kind.cast_signed()))),
        0xc0 => return Ok(Value::Nil),
        0xc2 | 0xc3 => return Ok(Value::Boolean(kind == 0xc3)),
        0xca => {
            let bits = number(bytes, 4)? as u32;
            return Ok(Value::Number(f64::from(f32::from_bits(bits))));
        }
        0xcb => return Ok(Value::Number(f64::from_bits(number(bytes, 8)?))),
        0xcc..=0xcf => return Ok(unsigned(number(bytes, 1 << (kind - 0xcc))?)),
        0xd0..=0xd3 => {
            let size = 1 << (kind - 0xd0);
            let shift = 64 - 8 * size as u32;
            let number = number(bytes, size)?.cast_signed();
            return Ok(signed(number << shift >> shift));
        }
        0x80..0xa0 => u64::from(kind & 0x0f),
        0xa0..0xc0 => u64::from(kind & 0x1f),
        0xc4 | 0xd9 => number(bytes, 1)?,
        0xc5 | 0xda | 0xdc | 0xde => number(bytes, 2)?,
        0xc6 | 0xdb | 0xdd | 0xdf => number(bytes, 4)?,
        _ => return bad(),
    };
    let length = usize::try_from(length).or_else(|_| bad())?;
    match kind {
        0x90..0xa0 | 0xdc | 0xdd => {
            let table = lua.create_table()?;
            for at in 1..=length {
                table.raw_set(at, read(lua, bytes, depth + 1, meter)?)?;
            }
            Ok(Value::Table(table))
        }
        0x80..0x90 | 0xde | 0xdf => {
            let table = lua.create_table()?;
            for _ in 0..length {
                let key = read(lua, bytes, depth + 1, meter)?;
                let value = read(lua, bytes, depth + 1, meter)?;
                table.raw_set(key, value)?;
            }
            Ok(Value::Table(table))
        }
        _ => Ok(Value::String(lua.create_string(take(bytes, length)?)?)),
    }
}

/// Creates `cmsgpack`.
pub(crate) fn library(lua: &Lua, meter: &Rc<Meter>) -> Result<Table> {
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
            self::encode(value, &shared_meter, &mut out)?;
        }
        lua.create_string(out)
    };
    library.raw_set("pack", function(lua, "pack", encode)?)?;
    let shared_meter = meter.clone();
    let decode = move |lua: &Lua, bytes: BString| {
        let (mut rest, mut values) = (&bytes[..], Vec::new());
        while !rest.is_empty() {
            push_result(&mut values, self::decode(lua, &mut rest, &shared_meter)?)?;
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
            push_result(&mut values, self::decode(lua, &mut rest, &shared_meter)?)?;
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
