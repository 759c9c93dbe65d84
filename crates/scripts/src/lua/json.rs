//! The `cjson` library: JSON encoding and decoding compatible with lua-cjson.

use std::cell::Cell;
use std::rc::Rc;

use mlua::{BString, Error, Lua, Result, Table, Value, Variadic};
use rkv_resp::reply::significant;

use super::binding::function;
use super::json_options::{AS_NULL, MAX_DEPTH, Options, SETTERS, set};
use super::meter::Meter;

/// The memory of an instance outside Lua, roughly.
const INSTANCE_BYTES: usize = 2 << 10;

/// Creates a `cjson` table that uses `options`.
pub(crate) fn library(lua: &Lua, meter: &Rc<Meter>, options: &Rc<Cell<Options>>) -> Result<Table> {
    let library = lua.create_table()?;
    let (shared_meter, shared) = (meter.clone(), options.clone());
    let encode = move |lua: &Lua, value: Value| {
        lua.create_string(self::encode(&value, &shared.get(), &shared_meter)?)
    };
    library.raw_set("encode", function(lua, "encode", encode)?)?;
    let (shared_meter, shared) = (meter.clone(), options.clone());
    let decode =
        move |lua: &Lua, text: BString| self::decode(lua, &text, &shared.get(), &shared_meter);
    library.raw_set("decode", function(lua, "decode", decode)?)?;
    for (name, parameters) in SETTERS {
        let shared = options.clone();
        let setter =
            move |lua: &Lua, args: Variadic<Value>| set(lua, (name, parameters), &args, &shared);
        library.raw_set(name, function(lua, name, setter)?)?;
    }
    // The memory is released when Lua collects this function.
    let (shared_meter, reservation) = (meter.clone(), meter.reserve(INSTANCE_BYTES)?);
    let new = move |lua: &Lua, ()| {
        let _ = &reservation;
        self::library(lua, &shared_meter, &Rc::default())
    };
    library.raw_set("new", function(lua, "new", new)?)?;
    library.raw_set("null", Value::NULL)?;
    library.raw_set("_NAME", "cjson")?;
    library.raw_set("_VERSION", "2.1.0")?;
    Ok(library)
}

/// Encodes a value as JSON.
fn encode(value: &Value, options: &Options, meter: &Meter) -> Result<Vec<u8>> {
    let out = Vec::new();
    let mut writer = Writer {
        out,
        options,
        meter,
    };
    writer.value(value, 0)?;
    Ok(writer.out)
}

fn fail<T>(text: impl Into<String>) -> Result<T> {
    Err(Error::runtime(text.into()))
}

struct Writer<'a> {
    out: Vec<u8>,
    options: &'a Options,
    meter: &'a Meter,
}

impl Writer<'_> {
    fn value(&mut self, value: &Value, depth: usize) -> Result<()> {
        let out = &mut self.out;
        match value {
            Value::Nil => out.extend_from_slice(b"null"),
            Value::LightUserData(pointer) if pointer.0.is_null() => out.extend_from_slice(b"null"),
            Value::Boolean(is) => out.extend_from_slice(is.to_string().as_bytes()),
            Value::Integer(number) => self.number(*number as f64)?,
            Value::Number(number) => self.number(*number)?,
            Value::String(text) => write_text(&text.as_bytes(), out),
            Value::Table(table) => self.table(table, depth + 1)?,
            other => {
                let kind = other.type_name();
                return fail(format!("Cannot serialise {kind}: type not supported"));
            }
        }
        self.meter.check(1)?;
        self.meter.check_buffer(self.out.len())
    }

    fn number(&mut self, number: f64) -> Result<()> {
        let text = match (number.is_finite(), self.options.encode_invalid_numbers) {
            (false, 0) => return fail("Cannot serialise number: must not be NaN or Inf"),
            (false, AS_NULL) => "null".to_owned(),
            _ => significant(number, self.options.encode_number_precision as i32),
        };
        self.out.extend_from_slice(text.as_bytes());
        Ok(())
    }

    /// Returns the length of a table that is encoded as an array, or `None` for an object. Fails if
    /// the array is too sparse.
    fn array_length(&self, table: &Table) -> Result<Option<usize>> {
        let (mut highest, mut count) = (0, 0usize);
        for pair in table.pairs::<Value, Value>() {
            match pair?.0 {
                Value::Integer(key @ 1..) => highest = highest.max(key as usize),
                _ => return Ok(None),
            }
            count += 1;
        }
        let options = self.options;
        let max_length = count.saturating_mul(options.sparse_ratio);
        match options.sparse_ratio > 0 && highest > max_length.max(options.sparse_safe) {
            true if options.sparse_convert == 0 => {
                fail("Cannot serialise table: excessively sparse array")
            }
            is_sparse => Ok((count > 0 && !is_sparse).then_some(highest)),
        }
    }

    fn table(&mut self, table: &Table, depth: usize) -> Result<()> {
        self.meter.descend(depth)?;
        if depth > self.options.encode_max_depth.min(MAX_DEPTH) {
            return fail(format!("Cannot serialise, excessive nesting ({depth})"));
        }
        if let Some(length) = self.array_length(table)? {
            self.out.push(b'[');
            for at in 1..=length {
                if at > 1 {
                    self.out.push(b',');
                }
                self.value(&table.raw_get(at)?, depth)?;
            }
            self.out.push(b']');
            return Ok(());
        }
        self.out.push(b'{');
        let mut is_first = true;
        for pair in table.pairs::<Value, Value>() {
            let (key, value) = pair?;
            if !std::mem::take(&mut is_first) {
                self.out.push(b',');
            }
            match key {
                Value::String(text) => write_text(&text.as_bytes(), &mut self.out),
                Value::Integer(_) | Value::Number(_) => {
                    self.out.push(b'"');
                    self.value(&key, depth)?;
                    self.out.push(b'"');
                }
                _ => return fail("Cannot serialise table: table key must be a number or string"),
            }
            self.out.push(b':');
            self.value(&value, depth)?;
        }
        self.out.push(b'}');
        Ok(())
    }
}

fn write_text(text: &[u8], out: &mut Vec<u8>) {
    out.push(b'"');
    for byte in text {
        match byte {
            b'"' => out.extend_from_slice(b"\\\""),
            b'\\' => out.extend_from_slice(b"\\\\"),
            b'/' => out.extend_from_slice(b"\\/"),
            8 => out.extend_from_slice(b"\\b"),
            9 => out.extend_from_slice(b"\\t"),
            10 => out.extend_from_slice(b"\\n"),
            12 => out.extend_from_slice(b"\\f"),
            13 => out.extend_from_slice(b"\\r"),
            0..32 | 127 => out.extend_from_slice(format!("\\u{byte:04x}").as_bytes()),
            byte => out.push(*byte),
        }
    }
    out.push(b'"');
}

/// Decodes a JSON text. Fails if it is malformed or too deeply nested.
fn decode(lua: &Lua, text: &[u8], options: &Options, meter: &Meter) -> Result<Value> {
    let mut reader = Reader {
        lua,
        text,
        at: 0,
        depth: 0,
        options,
        meter,
    };
    let value = reader.value()?;
    reader.skip_whitespace();
    match reader.at == text.len() {
        true => Ok(value),
        false => reader.unexpected("the end"),
    }
}

/// Parses a number. Unless `is_strict` is set, also accepts infinity, NaN, hexadecimal digits, a
/// plus sign and leading zeros.
fn parse_number(text: &str, is_strict: bool) -> Option<f64> {
    let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
    match unsigned.as_bytes() {
        [b'0', b'0'..=b'9' | b'x' | b'X', ..] | [b'A'..=b'z', ..] if is_strict => None,
        [b'0', b'x' | b'X', ..] => {
            let number = u64::from_str_radix(&unsigned[2..], 16).ok()? as f64;
            Some(if text.starts_with('-') {
                -number
            } else {
                number
            })
        }
        _ => text.parse().ok(),
    }
}

struct Reader<'a> {
    lua: &'a Lua,
    text: &'a [u8],
    at: usize,
    depth: usize,
    options: &'a Options,
    meter: &'a Meter,
}

impl Reader<'_> {
    fn unexpected<T>(&self, expected: &str) -> Result<T> {
        let token = match self.text.get(self.at) {
            None => "T_END",
            Some(b'{') => "T_OBJ_BEGIN",
            Some(b'}') => "T_OBJ_END",
            Some(b'[') => "T_ARR_BEGIN",
            Some(b']') => "T_ARR_END",
            Some(b'"') => "T_STRING",
            Some(b':') => "T_COLON",
            Some(b',') => "T_COMMA",
            Some(b'0'..=b'9' | b'-') => "T_NUMBER",
            _ => "invalid token",
        };
        let at = self.at + 1;
        fail(format!(
            "Expected {expected} but found {token} at character {at}"
        ))
    }

    fn skip_whitespace(&mut self) {
        let rest = &self.text[self.at..];
        let blank = |byte: &u8| !matches!(byte, b' ' | b'\t' | b'\n' | b'\r');
        self.at += rest.iter().position(blank).unwrap_or(rest.len());
    }

    fn consume(&mut self, word: &[u8]) -> bool {
        let matches = self.text[self.at..].starts_with(word);
        if matches {
            self.at += word.len();
        }
        matches
    }

    fn value(&mut self) -> Result<Value> {
        self.skip_whitespace();
        self.meter.check(1)?;
        match self.text.get(self.at) {
            Some(b'{') => self.nested(Self::object),
            Some(b'[') => self.nested(Self::array),
            Some(b'"') => {
                let text = self.string()?;
                Ok(Value::String(self.lua.create_string(text)?))
            }
            Some(b'-' | b'0'..=b'9') => self.number(),
            _ if self.consume(b"true") => Ok(Value::Boolean(true)),
            _ if self.consume(b"false") => Ok(Value::Boolean(false)),
            _ if self.consume(b"null") => Ok(Value::NULL),
            Some(b'+' | b'i' | b'I' | b'n' | b'N') if self.options.decode_invalid_numbers == 1 => {
                self.number().or_else(|_| self.unexpected("value"))
            }
            _ => self.unexpected("value"),
        }
    }

    fn nested(&mut self, read: fn(&mut Self) -> Result<Value>) -> Result<Value> {
        self.depth += 1;
        self.meter.descend(self.depth)?;
        if self.depth > self.options.decode_max_depth.min(MAX_DEPTH) {
            let at = self.at + 1;
            let depth = self.depth;
            return fail(format!(
                "Found too many nested data structures ({depth}) at character {at}"
            ));
        }
        self.at += 1;
        self.skip_whitespace();
        let value = read(self);
        self.depth -= 1;
        value
    }

    fn array(&mut self) -> Result<Value> {
        let table = self.lua.create_table()?;
        if self.consume(b"]") {
            return Ok(Value::Table(table));
        }
        loop {
            let value = self.value()?;
            table.raw_push(value)?;
            self.skip_whitespace();
            if self.consume(b"]") {
                return Ok(Value::Table(table));
            } else if !self.consume(b",") {
                return self.unexpected("comma or array end");
            }
        }
    }

    fn object(&mut self) -> Result<Value> {
        let table = self.lua.create_table()?;
        if self.consume(b"}") {
            return Ok(Value::Table(table));
        }
        loop {
            self.skip_whitespace();
            if self.text.get(self.at) != Some(&b'"') {
                return self.unexpected("object key string");
            }
            let key = self.string()?;
            let key = self.lua.create_string(key)?;
            self.skip_whitespace();
            if !self.consume(b":") {
                return self.unexpected("colon");
            }
            let value = self.value()?;
            table.raw_set(key, value)?;
            self.skip_whitespace();
            if self.consume(b"}") {
                return Ok(Value::Table(table));
            } else if !self.consume(b",") {
                return self.unexpected("comma or object end");
            }
        }
    }

    fn number(&mut self) -> Result<Value> {
        let rest = &self.text[self.at..];
        let is_part = |byte: &u8| byte.is_ascii_alphanumeric() || b"-+.".contains(byte);
        let length = rest.iter().take_while(|byte| is_part(byte)).count();
        let text = str::from_utf8(&rest[..length]).ok();
        let is_strict = self.options.decode_invalid_numbers == 0;
        match text.and_then(|text| parse_number(text, is_strict)) {
            Some(number) => {
                self.at += length;
                Ok(Value::Number(number))
            }
            None => fail(format!(
                "Expected value but found invalid number at character {}",
                self.at + 1
            )),
        }
    }

    /// Parses a string, starting at its opening quote.
    fn string(&mut self) -> Result<Vec<u8>> {
        let begin = self.at + 1;
        self.at += 1;
        let mut out = Vec::new();
        loop {
            let rest = &self.text[self.at..];
            let Some(length) = memchr::memchr2(b'"', b'\\', rest) else {
                return fail(format!(
                    "Expected value but found unexpected end of string at character {begin}"
                ));
            };
            out.extend_from_slice(&rest[..length]);
            self.at += length + 1;
            if rest[length] == b'"' {
                return Ok(out);
            }
            let escape = self.text.get(self.at).copied();
            self.at += 1;
            out.push(match escape {
                Some(byte @ (b'"' | b'\\' | b'/')) => byte,
                Some(b'b') => 8,
                Some(b'f') => 12,
                Some(b'n') => 10,
                Some(b'r') => 13,
                Some(b't') => 9,
                Some(b'u') => {
                    let code_point = self.code_point()?;
                    let mut bytes = [0; 4];
                    out.extend_from_slice(code_point.encode_utf8(&mut bytes).as_bytes());
                    continue;
                }
                _ => return self.bad_escape(),
            });
        }
    }

    fn bad_escape<T>(&self) -> Result<T> {
        let at = self.at;
        fail(format!(
            "Expected value but found invalid escape code at character {at}"
        ))
    }

    /// Parses the code point after `\u`, including the second half of a surrogate pair.
    fn code_point(&mut self) -> Result<char> {
        let first = self.code_unit()?;
        if !(0xd800..0xdc00).contains(&first) {
            return char::from_u32(first).map_or_else(|| self.bad_escape(), Ok);
        }
        if !self.consume(b"\\u") {
            return self.bad_escape();
        }
        let second = self.code_unit()?;
        let code_point =
            0x1_0000 + ((first - 0xd800) << 10) + (second.wrapping_sub(0xdc00) & 0x3ff);
        match (0xdc00..0xe000).contains(&second) {
            true => char::from_u32(code_point).map_or_else(|| self.bad_escape(), Ok),
            false => self.bad_escape(),
        }
    }

    fn code_unit(&mut self) -> Result<u32> {
        let digits = self.text.get(self.at..self.at + 4);
        let digits = digits.filter(|digits| digits.iter().all(u8::is_ascii_hexdigit));
        let digits = digits.and_then(|digits| str::from_utf8(digits).ok());
        match digits.and_then(|digits| u32::from_str_radix(digits, 16).ok()) {
            Some(code_unit) => {
                self.at += 4;
                Ok(code_unit)
            }
            None => self.bad_escape(),
        }
    }
}
