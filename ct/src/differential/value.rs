//! A parsed reply that keeps the exact type and text of every element.

use std::fmt;

#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Value {
    /// The RESP type byte.
    pub(super) kind: u8,
    /// The content of a scalar, or the length of an aggregate.
    pub(super) text: Vec<u8>,
    /// The elements of an aggregate; keys and values alternate in a map.
    pub(super) items: Vec<Value>,
}

impl Value {
    /// Parses a complete reply. Anything else becomes the default value, which equals no reply.
    pub(super) fn parse(mut bytes: &[u8]) -> Value {
        Value::take(&mut bytes).unwrap_or_default()
    }

    fn take(bytes: &mut &[u8]) -> Option<Value> {
        let end = bytes.iter().position(|byte| *byte == b'\n')?;
        let (kind, mut text) = (bytes[0], bytes.get(1..end.checked_sub(1)?)?);
        *bytes = &bytes[end + 1..];
        let length = str::from_utf8(text).ok().and_then(|it| it.parse().ok());
        let count = match (kind, length) {
            (b'$' | b'=', Some(length)) => {
                text = bytes.get(..length)?;
                *bytes = bytes.get(length + 2..)?;
                0
            }
            // Keeps the null bulk string distinct from the string "-1".
            (b'$', None) => return Value::take(&mut &b"_-1\r\n"[..]),
            (b'*' | b'~' | b'>', Some(length)) => length,
            (b'%', Some(length)) => 2 * length,
            _ => 0,
        };
        let items = (0..count).map(|_| Value::take(bytes));
        Some(Value {
            kind,
            text: text.to_vec(),
            items: items.collect::<Option<_>>()?,
        })
    }

    pub(super) fn is_error(&self) -> bool {
        self.kind == b'-'
    }

    pub(super) fn number<T: std::str::FromStr>(&self) -> Option<T> {
        str::from_utf8(&self.text).ok()?.parse().ok()
    }

    /// Calls `visit` on this value and all nested values, parents first.
    pub(super) fn walk(&mut self, visit: &mut impl FnMut(&mut Value)) {
        visit(self);
        self.items.iter_mut().for_each(|item| item.walk(visit));
    }
}

impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", char::from(self.kind), self.text.escape_ascii())?;
        self.items.iter().try_for_each(|item| write!(f, " {item}"))
    }
}
