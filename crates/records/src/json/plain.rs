//! Writes and reads the most common lines without serde: a string whose key and value are *plain*,
//! that is printable ASCII that JSON does not escape.

use std::io::Write;

use bytes::Bytes;

use crate::{Content, Record};

const KEY: &[u8] = br#"{"key":""#;
const VALUE: &[u8] = br#"","value":""#;
const EXPIRY: &[u8] = br#","expires_at_ms":"#;

/// Splits `bytes` before its first byte that is not plain.
fn split_plain(bytes: &[u8]) -> (&[u8], &[u8]) {
    const ONES: u64 = u64::MAX / 255;
    // Sets the top bit of some byte if one is below `limit`.
    let below = |word: u64, limit: u8| word.wrapping_sub(ONES * u64::from(limit)) & !word;
    let mut rest = bytes;
    while let Some((word, later)) = rest.split_first_chunk() {
        let word = u64::from_le_bytes(*word);
        let equal = |byte: u8| below(word ^ (ONES * u64::from(byte)), 1);
        if (word | below(word, b' ') | equal(b'"') | equal(b'\\')) & (ONES << 7) != 0 {
            break;
        }
        rest = later;
    }
    while let [b' '..=b'!' | b'#'..=b'[' | b']'..=0x7f, later @ ..] = rest {
        rest = later;
    }
    bytes.split_at(bytes.len() - rest.len())
}

pub(super) fn is_plain(bytes: &[u8]) -> bool {
    split_plain(bytes).1.is_empty()
}

/// Appends the line of a record if it is a plain string. Returns whether it is.
pub(super) fn write(record: &Record, out: &mut Vec<u8>) -> bool {
    let Content::String(value) = &record.content else {
        return false;
    };
    if record.continues || !is_plain(&record.key) || !is_plain(value) {
        return false;
    }
    for part in [KEY, &record.key, VALUE, value, b"\""] {
        out.extend_from_slice(part);
    }
    if let Some(ms) = record.ends_ms {
        out.extend_from_slice(EXPIRY);
        write!(out, "{ms}").expect("writing to a Vec cannot fail");
    }
    out.extend_from_slice(b"}\n");
    true
}

/// Returns the key with which a line starts, if it is plain, and the line from its closing quote on.
pub(super) fn key(line: &[u8]) -> Option<(&[u8], &[u8])> {
    let (key, rest) = split_plain(line.strip_prefix(KEY)?);
    rest.starts_with(b"\"").then_some((key, rest))
}

/// Parses a line exactly as [`write()`] writes it. `to_bytes` turns a part of the line into bytes.
pub(super) fn read(line: &[u8], to_bytes: impl Fn(&[u8]) -> Bytes) -> Option<Record> {
    let (key, rest) = key(line)?;
    let (value, rest) = split_plain(rest.strip_prefix(VALUE)?);
    let rest = rest.strip_prefix(b"\"")?.trim_ascii_end();
    let ends_ms = match rest.strip_suffix(b"}")? {
        [] => None,
        rest => {
            let digits = rest.strip_prefix(EXPIRY)?;
            let digits = Some(digits).filter(|it| matches!(it, [b'1'..=b'9', ..]))?;
            Some(std::str::from_utf8(digits).ok()?.parse().ok()?)
        }
    };
    Some(Record::new(
        to_bytes(key),
        Content::String(to_bytes(value)),
        ends_ms,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_text_is_the_ascii_that_serde_does_not_escape() {
        for byte in 0..=u8::MAX {
            let json = serde_json::to_string(&char::from(byte)).unwrap();
            for at in 0..19 {
                let mut text = [b'a'; 19];
                text[at] = byte;
                let expected = if json.len() == 3 { text.len() } else { at };
                assert_eq!(split_plain(&text).0.len(), expected, "{byte} at {at}");
            }
        }
    }

    #[test]
    fn only_the_exact_form_is_read() {
        let read = |line: &str| read(line.as_bytes(), Bytes::copy_from_slice);
        for line in [
            "{\"key\":\"a\",\"value\":\"\"}\n",
            "{\"key\":\"a b\",\"value\":\"{1}\",\"expires_at_ms\":17}\n",
        ] {
            let mut out = Vec::new();
            assert!(write(&read(line).unwrap(), &mut out));
            assert_eq!(out, line.as_bytes());
        }
        for other in [
            r#"{"key":"a","value":"1\n"}"#,
            r#"{"key":"a\"","value":"1"}"#,
            r#"{"key":"a","value":"1","continued":true}"#,
            r#"{"key":"a","value":"1","expires_at_ms":+1}"#,
            r#"{"key":"a","value":"1","expires_at_ms":1,"deleted":true}"#,
            r#"{"key":"a","value":"1"}}"#,
            r#"{"key":"a","value":"1""#,
        ] {
            assert_eq!(read(other), None, "{other}");
        }
    }
}
