//! Encodes replies in RESP2 or RESP3.
//!
//! RESP3 types are downgraded for RESP2 as in Redis. Maps and arrays of pairs become flat arrays of
//! twice the length, sets become arrays, doubles and verbatim strings become bulk strings, and
//! booleans become 0 or 1.

use std::borrow::Cow;
use std::fmt::Write;

use bytes::{BufMut, Bytes, BytesMut};

/// The protocol version of a connection. RESP2 until HELLO changes it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum Protocol {
    /// The original protocol, with five types.
    #[default]
    Resp2,
    /// Adds maps, sets, doubles and other types.
    Resp3,
}

impl Protocol {
    /// Returns the version number that HELLO reports.
    pub fn number(self) -> i64 {
        match self {
            Protocol::Resp2 => 2,
            Protocol::Resp3 => 3,
        }
    }
}

/// A reply, independent of the protocol version.
#[derive(Debug, Clone, PartialEq)]
pub enum Reply {
    /// A simple string, such as `+OK`. Line breaks are sent as spaces.
    Simple(Cow<'static, str>),
    /// An error that starts with its code, such as `-ERR syntax error`. Line breaks are sent as
    /// spaces.
    Error(Cow<'static, str>),
    /// An integer.
    Integer(i64),
    /// A binary-safe string.
    Bulk(Bytes),
    /// A null bulk string.
    Null,
    /// A null array.
    NullArray,
    /// An array.
    Array(Vec<Reply>),
    /// A map, sent in this order. A flat array in RESP2.
    Map(Vec<(Reply, Reply)>),
    /// A map that becomes an array of two-element arrays in RESP2.
    Keyed(Vec<(Reply, Reply)>),
    /// An array of two-element arrays. A flat array in RESP2.
    Pairs(Vec<(Reply, Reply)>),
    /// An unordered set.
    Set(Vec<Reply>),
    /// A floating-point number.
    Double(f64),
    /// A floating-point number that is already formatted.
    Decimal(String),
    /// Human-readable text, such as the output of INFO.
    Verbatim(Bytes),
    /// A boolean.
    Bool(bool),
    /// A reply that [`Reply::write`] has already encoded, in the connection's protocol.
    Written(Bytes),
}

impl Reply {
    /// `+OK`
    pub const OK: Reply = Reply::Simple(Cow::Borrowed("OK"));
    /// `+PONG`
    pub const PONG: Reply = Reply::Simple(Cow::Borrowed("PONG"));
    /// `*0`
    pub const EMPTY: Reply = Reply::Array(Vec::new());

    /// Creates a simple string.
    pub fn simple(text: impl Into<Cow<'static, str>>) -> Reply {
        Reply::Simple(text.into())
    }

    /// Creates an error. `text` must start with the error code.
    pub fn error(text: impl Into<Cow<'static, str>>) -> Reply {
        Reply::Error(text.into())
    }

    /// Creates a bulk string.
    pub fn bulk(bytes: impl Into<Bytes>) -> Reply {
        Reply::Bulk(bytes.into())
    }

    /// Creates an array of bulk strings.
    pub fn bulks<T: Into<Bytes>>(texts: impl IntoIterator<Item = T>) -> Reply {
        Reply::Array(texts.into_iter().map(Reply::bulk).collect())
    }

    /// Creates a map whose keys are field names.
    pub fn fields(fields: impl IntoIterator<Item = (&'static str, Reply)>) -> Reply {
        let pair = |(name, value)| (Reply::bulk(name), value);
        Reply::Map(fields.into_iter().map(pair).collect())
    }

    /// Creates an integer, which saturates at `i64::MAX`.
    pub fn count(count: impl TryInto<i64>) -> Reply {
        Reply::Integer(count.try_into().unwrap_or(i64::MAX))
    }

    /// Appends the encoded reply to `out`.
    ///
    /// Bodies are copied. To send a large [`Reply::Bulk`] without a copy, call
    /// [`write_length`]`(b'$', ..)`, pass the body to a vectored write, and append `\r\n`.
    pub fn write(&self, protocol: Protocol, out: &mut BytesMut) {
        let is_resp3 = protocol == Protocol::Resp3;
        match self {
            Reply::Simple(text) if text == "OK" => out.put_slice(b"+OK\r\n"),
            Reply::Simple(text) => write_line(b'+', text, out),
            Reply::Error(text) => write_line(b'-', text, out),
            Reply::Integer(number) => write_number(b':', *number, out),
            Reply::Bulk(bytes) => write_bulk(bytes, out),
            Reply::Null | Reply::NullArray if is_resp3 => out.put_slice(b"_\r\n"),
            Reply::NullArray => out.put_slice(b"*-1\r\n"),
            Reply::Null => out.put_slice(b"$-1\r\n"),
            Reply::Array(items) => write_items(b'*', items, protocol, out),
            Reply::Set(items) => {
                write_items(if is_resp3 { b'~' } else { b'*' }, items, protocol, out)
            }
            Reply::Map(pairs) => {
                match protocol {
                    Protocol::Resp2 => write_length(b'*', pairs.len() * 2, out),
                    Protocol::Resp3 => write_length(b'%', pairs.len(), out),
                }
                for (key, value) in pairs {
                    key.write(protocol, out);
                    value.write(protocol, out);
                }
            }
            Reply::Keyed(pairs) => {
                write_length(if is_resp3 { b'%' } else { b'*' }, pairs.len(), out);
                for (key, value) in pairs {
                    if !is_resp3 {
                        write_length(b'*', 2, out);
                    }
                    key.write(protocol, out);
                    value.write(protocol, out);
                }
            }
            Reply::Pairs(pairs) => {
                let length = if is_resp3 {
                    pairs.len()
                } else {
                    pairs.len() * 2
                };
                write_length(b'*', length, out);
                for (first, second) in pairs {
                    if is_resp3 {
                        write_length(b'*', 2, out);
                    }
                    first.write(protocol, out);
                    second.write(protocol, out);
                }
            }
            Reply::Double(number) if is_resp3 => write_line(b',', &double(*number), out),
            Reply::Double(number) => write_bulk(double(*number).as_bytes(), out),
            Reply::Decimal(digits) if is_resp3 => write_line(b',', digits, out),
            Reply::Decimal(digits) => write_bulk(digits.as_bytes(), out),
            Reply::Verbatim(text) if is_resp3 => {
                write_length(b'=', text.len() + VERBATIM_FORMAT.len(), out);
                out.put_slice(VERBATIM_FORMAT);
                out.put_slice(text);
                out.put_slice(b"\r\n");
            }
            Reply::Verbatim(text) => write_bulk(text, out),
            Reply::Bool(truth) if is_resp3 => {
                out.put_slice(if *truth { b"#t\r\n" } else { b"#f\r\n" })
            }
            Reply::Bool(truth) => write_number(b':', i64::from(*truth), out),
            Reply::Written(bytes) => out.put_slice(bytes),
        }
    }
}

/// The format prefix of a plain-text verbatim string.
pub(crate) const VERBATIM_FORMAT: &[u8] = b"txt:";

/// Writes a header with a length: `*3`, `$5`.
pub fn write_length(kind: u8, length: usize, out: &mut BytesMut) {
    out.put_u8(kind);
    out.put_slice(itoa::Buffer::new().format(length).as_bytes());
    out.put_slice(b"\r\n");
}

/// Writes a bulk string.
pub fn write_bulk(bytes: &[u8], out: &mut BytesMut) {
    out.reserve(bytes.len() + 32);
    write_length(b'$', bytes.len(), out);
    out.put_slice(bytes);
    out.put_slice(b"\r\n");
}

fn write_number(kind: u8, number: i64, out: &mut BytesMut) {
    out.put_u8(kind);
    out.put_slice(itoa::Buffer::new().format(number).as_bytes());
    out.put_slice(b"\r\n");
}

/// Replaces line breaks with spaces, so that client-supplied text cannot inject replies.
fn write_line(kind: u8, text: &str, out: &mut BytesMut) {
    out.put_u8(kind);
    if memchr::memchr2(b'\r', b'\n', text.as_bytes()).is_none() {
        out.put_slice(text.as_bytes());
    } else {
        out.put_slice(text.replace(['\r', '\n'], " ").as_bytes());
    }
    out.put_slice(b"\r\n");
}

fn write_items(kind: u8, items: &[Reply], protocol: Protocol, out: &mut BytesMut) {
    write_length(kind, items.len(), out);
    for item in items {
        item.write(protocol, out);
    }
}

/// Formats a number with the fewest digits that identify it, in the notation of Redis 7.2.
pub fn double(number: f64) -> String {
    let mut text = String::new();
    push_double(number, &mut text);
    text
}

/// Appends the result of [`double`] to `out`.
pub fn push_double(number: f64, out: &mut String) {
    /// Integers up to this magnitude are written with all their digits.
    const MAX_INTEGER: f64 = (1_u64 << 62) as f64;
    let (size, start) = (number.abs(), out.len());
    if number.is_nan() {
        return out.push_str("nan");
    } else if (1.0..=MAX_INTEGER).contains(&size) && number as i64 as f64 == number {
        return out.push_str(itoa::Buffer::new().format(number as i64));
    }
    // Writing to a string cannot fail.
    let _ = write!(out, "{number}");
    let is_short = match out[start..].split_once('.') {
        Some((_, fraction)) => fraction.len() <= 6 || (1e-3..1e4).contains(&size),
        None => !out[start..].ends_with("00000000"),
    };
    if !is_short {
        out.truncate(start);
        let _ = write!(out, "{number:e}");
        if let Some(at) = out.rfind('e').filter(|_| size >= 1.0) {
            out.insert(at + 1, '+');
        }
    }
}

/// Formats a number with at most `digits` significant digits, like C's `%g`.
pub fn significant(number: f64, digits: i32) -> String {
    if number.is_nan() {
        return "nan".to_owned();
    } else if number.is_infinite() || number == 0.0 {
        return number.to_string();
    }
    let places = usize::try_from(digits - 1).expect("digits is at least 1");
    let text = format!("{number:.places$e}");
    let (mantissa, exponent) = text.split_once('e').expect("the format has an exponent");
    let exponent: i32 = exponent.parse().expect("an exponent is a number");
    if (-4..digits).contains(&exponent) {
        let fraction =
            usize::try_from(digits - 1 - exponent).expect("the exponent is less than digits");
        return without_zeros(&format!("{number:.fraction$}")).to_owned();
    }
    let sign = if exponent < 0 { '-' } else { '+' };
    let size = exponent.unsigned_abs();
    format!("{}e{sign}{size:02}", without_zeros(mantissa))
}

/// Strips trailing zeros from the fractional part.
fn without_zeros(number: &str) -> &str {
    match number.contains('.') {
        true => number.trim_end_matches('0').trim_end_matches('.'),
        false => number,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn doubles_use_the_notation_of_redis() {
        // Replies of redis-server 7.4.
        let texts = "0.1 0.00001 0.000001 1.5e-6 1e-7 1.234567e-4 0.00123456789 -2.5 -0 \
            1.2345678901234e+4 4000000000000000000 1e+21 123456789012345670000000 \
            1.2345678901234568e+24 1e-300 0 inf -inf";
        for text in texts.split(' ') {
            assert_eq!(double(text.parse().unwrap()), text);
        }
    }

    fn written(reply: &Reply, protocol: Protocol) -> String {
        let mut out = BytesMut::new();
        reply.write(protocol, &mut out);
        String::from_utf8(out.to_vec()).unwrap()
    }

    #[test]
    fn every_type_encodes_in_both_protocols() {
        let pairs = vec![
            (Reply::bulk("proto"), Reply::Integer(3)),
            (Reply::bulk("modules"), Reply::EMPTY),
        ];
        let table = [
            (Reply::OK, "+OK\r\n", "+OK\r\n"),
            (Reply::PONG, "+PONG\r\n", "+PONG\r\n"),
            (Reply::simple("a\r\nb"), "+a  b\r\n", "+a  b\r\n"),
            (
                Reply::error("ERR a\n+OK"),
                "-ERR a +OK\r\n",
                "-ERR a +OK\r\n",
            ),
            (
                Reply::Integer(i64::MIN),
                ":-9223372036854775808\r\n",
                ":-9223372036854775808\r\n",
            ),
            (Reply::bulk("a\r\n"), "$3\r\na\r\n\r\n", "$3\r\na\r\n\r\n"),
            (Reply::bulk(""), "$0\r\n\r\n", "$0\r\n\r\n"),
            (Reply::Null, "$-1\r\n", "_\r\n"),
            (Reply::EMPTY, "*0\r\n", "*0\r\n"),
            (
                Reply::bulks(["a", "b"]),
                "*2\r\n$1\r\na\r\n$1\r\nb\r\n",
                "*2\r\n$1\r\na\r\n$1\r\nb\r\n",
            ),
            (
                Reply::Map(pairs),
                "*4\r\n$5\r\nproto\r\n:3\r\n$7\r\nmodules\r\n*0\r\n",
                "%2\r\n$5\r\nproto\r\n:3\r\n$7\r\nmodules\r\n*0\r\n",
            ),
            (
                Reply::Set(vec![Reply::Null]),
                "*1\r\n$-1\r\n",
                "~1\r\n_\r\n",
            ),
            (Reply::Double(1.5), "$3\r\n1.5\r\n", ",1.5\r\n"),
            (Reply::Double(3.0), "$1\r\n3\r\n", ",3\r\n"),
            (Reply::Double(1e300), "$6\r\n1e+300\r\n", ",1e+300\r\n"),
            (Reply::Double(1.1), "$3\r\n1.1\r\n", ",1.1\r\n"),
            (Reply::Double(-0.0001), "$7\r\n-0.0001\r\n", ",-0.0001\r\n"),
            (Reply::Double(5e18), "$5\r\n5e+18\r\n", ",5e+18\r\n"),
            (
                Reply::Double(1e16),
                "$17\r\n10000000000000000\r\n",
                ",10000000000000000\r\n",
            ),
            (Reply::NullArray, "*-1\r\n", "_\r\n"),
            (
                Reply::Pairs(vec![(Reply::bulk("a"), Reply::Double(2.0))]),
                "*2\r\n$1\r\na\r\n$1\r\n2\r\n",
                "*1\r\n*2\r\n$1\r\na\r\n,2\r\n",
            ),
            (
                Reply::Keyed(vec![(Reply::bulk("a"), Reply::Integer(2))]),
                "*1\r\n*2\r\n$1\r\na\r\n:2\r\n",
                "%1\r\n$1\r\na\r\n:2\r\n",
            ),
            (
                Reply::Double(f64::NEG_INFINITY),
                "$4\r\n-inf\r\n",
                ",-inf\r\n",
            ),
            (Reply::Double(f64::NAN), "$3\r\nnan\r\n", ",nan\r\n"),
            (
                Reply::Verbatim("a:1\r\n".into()),
                "$5\r\na:1\r\n\r\n",
                "=9\r\ntxt:a:1\r\n\r\n",
            ),
            (Reply::Bool(true), ":1\r\n", "#t\r\n"),
            (Reply::Bool(false), ":0\r\n", "#f\r\n"),
        ];
        for (reply, resp2, resp3) in table {
            assert_eq!(written(&reply, Protocol::Resp2), resp2);
            assert_eq!(written(&reply, Protocol::Resp3), resp3);
        }
    }
}
