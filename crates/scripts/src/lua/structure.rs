//! The `struct` library: packs and unpacks values in the layout of a C structure.

use std::rc::Rc;

use mlua::{BString, Error, Lua, MultiValue, Result, Table, Value, Variadic};

use super::binding::{function, push_result};
use super::meter::Meter;

/// The maximum size of an integer in bytes.
const MAX_INTEGER_BYTES: usize = 32;

/// One item of a format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Item {
    /// An integer of the given size.
    Integer {
        bytes: usize,
        is_signed: bool,
    },
    Float,
    Double,
    /// A fixed-length string. Length 0 means the whole string when packing, and the previously read
    /// number when unpacking.
    Characters(usize),
    /// A zero-terminated string.
    Text,
    /// A padding byte.
    Padding,
}

struct Format<'a> {
    rest: &'a [u8],
    is_little: bool,
    align: usize,
}

fn fail<T>(text: impl Into<String>) -> Result<T> {
    Err(Error::runtime(text.into()))
}

impl<'a> Format<'a> {
    fn new(rest: &'a [u8]) -> Format<'a> {
        Format {
            rest,
            is_little: true,
            align: 1,
        }
    }

    fn number(&mut self) -> Result<Option<usize>> {
        let digits = self.rest.iter().take_while(|byte| byte.is_ascii_digit());
        let (digits, rest) = self.rest.split_at(digits.count());
        self.rest = rest;
        let digits = str::from_utf8(digits).unwrap_or_default();
        match digits.parse::<u32>() {
            Ok(number) => Ok(usize::try_from(number).ok()),
            Err(_) if digits.is_empty() => Ok(None),
            Err(_) => fail("integral size overflow"),
        }
    }

    fn next(&mut self) -> Result<Option<Item>> {
        while let Some((option, rest)) = self.rest.split_first() {
            self.rest = rest;
            let integer = |bytes| Item::Integer {
                bytes,
                is_signed: option.is_ascii_lowercase(),
            };
            return Ok(Some(match option {
                b' ' => continue,
                b'<' | b'>' => {
                    self.is_little = *option == b'<';
                    continue;
                }
                b'!' => {
                    self.align = self.number()?.unwrap_or(8);
                    if !self.align.is_power_of_two() {
                        return fail("alignment is not a power of 2");
                    }
                    continue;
                }
                b'b' | b'B' => integer(1),
                b'h' | b'H' => integer(2),
                b'l' | b'L' | b'T' => integer(8),
                b'i' | b'I' => match self.number()?.unwrap_or(4) {
                    bytes @ 1..=MAX_INTEGER_BYTES => integer(bytes),
                    bytes => {
                        return fail(format!(
                            "integral size {bytes} is larger than limit of {MAX_INTEGER_BYTES}"
                        ));
                    }
                },
                b'f' => Item::Float,
                b'd' => Item::Double,
                b'c' => Item::Characters(self.number()?.unwrap_or(1)),
                b's' => Item::Text,
                b'x' => Item::Padding,
                other => return fail(format!("invalid format option '{}'", *other as char)),
            }));
        }
        Ok(None)
    }

    /// Returns the number of alignment bytes before `item` at `offset`.
    fn padding(&self, item: Item, offset: usize) -> usize {
        let size = match item {
            Item::Integer { bytes, .. } => bytes,
            Item::Float => 4,
            Item::Double => 8,
            Item::Characters(_) | Item::Text | Item::Padding => return 0,
        };
        offset.wrapping_neg() % size.min(self.align).max(1)
    }

    fn order(&self, mut bytes: Vec<u8>) -> Vec<u8> {
        if !self.is_little {
            bytes.reverse();
        }
        bytes
    }
}

/// Implements `struct.pack`.
fn pack(lua: &Lua, format: &[u8], values: &[Value], meter: &Meter) -> Result<Vec<u8>> {
    let mut format = Format::new(format);
    let mut values = values.iter();
    let mut out = Vec::new();
    while let Some(item) = format.next()? {
        meter.check_buffer(out.len())?;
        out.resize(out.len() + format.padding(item, out.len()), 0);
        if item == Item::Padding {
            out.push(0);
            continue;
        }
        let value = values.next().cloned().unwrap_or(Value::Nil);
        let number = || match lua.coerce_number(value.clone())? {
            Some(number) => Ok(number),
            None => fail("bad argument to 'pack' (number expected)"),
        };
        match item {
            Item::Integer { bytes, .. } => {
                let number = number()?;
                let bits = match number < 0.0 {
                    true => (number as i64).cast_unsigned(),
                    false => number as u64,
                };
                let fill = if number < 0.0 { 0xff } else { 0 };
                let mut all = bits.to_le_bytes().to_vec();
                all.resize(bytes, fill);
                out.extend(format.order(all));
            }
            Item::Float => out.extend(format.order((number()? as f32).to_le_bytes().to_vec())),
            Item::Double => out.extend(format.order(number()?.to_le_bytes().to_vec())),
            Item::Characters(_) | Item::Text => {
                let Some(text) = lua.coerce_string(value)? else {
                    return fail("bad argument to 'pack' (string expected)");
                };
                let text = text.as_bytes();
                match item {
                    Item::Characters(0) => out.extend_from_slice(&text),
                    Item::Characters(length) => match text.get(..length) {
                        Some(text) => out.extend_from_slice(text),
                        None => return fail("bad argument to 'pack' (string too short)"),
                    },
                    _ => {
                        out.extend_from_slice(&text);
                        out.push(0);
                    }
                }
            }
            Item::Padding => {}
        }
    }
    Ok(out)
}

/// Implements `struct.unpack`: returns the values and the position after them.
fn unpack(lua: &Lua, format: &[u8], data: &[u8], from: usize) -> Result<MultiValue> {
    let mut format = Format::new(format);
    let mut offset = from;
    let mut values: Vec<Value> = Vec::new();
    while let Some(item) = format.next()? {
        offset = offset.saturating_add(format.padding(item, offset));
        let take = |length: usize| {
            let end = offset.checked_add(length);
            match end.and_then(|end| data.get(offset..end)) {
                Some(bytes) => Ok(bytes),
                None => fail("data string too short"),
            }
        };
        let (value, length) = match item {
            Item::Integer { bytes, is_signed } => {
                let all = format.order(take(bytes)?.to_vec());
                let is_negative = is_signed && all.last().is_some_and(|last| last & 0x80 != 0);
                let mut bits = [if is_negative { 0xff } else { 0 }; 8];
                let significant = bytes.min(8);
                bits[..significant].copy_from_slice(&all[..significant]);
                let number = match is_signed {
                    true => i64::from_le_bytes(bits) as f64,
                    false => u64::from_le_bytes(bits) as f64,
                };
                (Value::Number(number), bytes)
            }
            Item::Float => {
                let bytes = format.order(take(4)?.to_vec());
                let bytes = bytes.try_into().unwrap_or_default();
                (Value::Number(f64::from(f32::from_le_bytes(bytes))), 4)
            }
            Item::Double => {
                let bytes = format.order(take(8)?.to_vec());
                let bytes = bytes.try_into().unwrap_or_default();
                (Value::Number(f64::from_le_bytes(bytes)), 8)
            }
            Item::Characters(0) => {
                let length = match values.pop() {
                    Some(Value::Number(length)) if length >= 0.0 => length as usize,
                    _ => return fail("format 'c0' needs a previous size"),
                };
                (Value::String(lua.create_string(take(length)?)?), length)
            }
            Item::Characters(length) => (Value::String(lua.create_string(take(length)?)?), length),
            Item::Text => {
                let rest = data.get(offset..).unwrap_or_default();
                let Some(length) = memchr::memchr(0, rest) else {
                    return fail("unfinished string in data");
                };
                let text = lua.create_string(&rest[..length])?;
                (Value::String(text), length + 1)
            }
            Item::Padding => {
                take(1)?;
                offset += 1;
                continue;
            }
        };
        push_result(&mut values, value)?;
        offset += length;
    }
    values.push(Value::Number((offset + 1) as f64));
    Ok(MultiValue::from_vec(values))
}

/// Implements `struct.size`.
fn size(format: &[u8]) -> Result<usize> {
    let mut format = Format::new(format);
    let mut size = 0_usize;
    while let Some(item) = format.next()? {
        size += format.padding(item, size);
        size = size.saturating_add(match item {
            Item::Integer { bytes, .. } => bytes,
            Item::Float => 4,
            Item::Double => 8,
            Item::Padding => 1,
            Item::Characters(0) | Item::Text => {
                return fail("variable-size format in size");
            }
            Item::Characters(length) => length,
        });
    }
    Ok(size)
}

/// Creates `struct`.
pub(crate) fn library(lua: &Lua, meter: &Rc<Meter>) -> Result<Table> {
    let library = lua.create_table()?;
    let shared_meter = meter.clone();
    let pack = move |lua: &Lua, (format, values): (BString, Variadic<Value>)| {
        lua.create_string(self::pack(lua, &format, &values, &shared_meter)?)
    };
    library.raw_set("pack", function(lua, "pack", pack)?)?;
    let unpack = |lua: &Lua, (format, data, from): (BString, BString, Option<usize>)| {
        let from = from.unwrap_or(1).saturating_sub(1);
        self::unpack(lua, &format, &data, from)
    };
    library.raw_set("unpack", function(lua, "unpack", unpack)?)?;
    let size = |_: &Lua, format: BString| self::size(&format);
    library.raw_set("size", function(lua, "size", size)?)?;
    Ok(library)
}
