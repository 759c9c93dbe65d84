//! Encodes a record as a line of JSON.
//!
//! | field | contents |
//! |---|---|
//! | `key` | the key |
//! | `value` | a string |
//! | `siblings` | `["older", "newer"]`: concurrently written values |
//! | `hash` | `{"field": "value"}` |
//! | `field_expires_at_ms` | `{"field": 1700000000000}`: accompanies `hash`, for fields with a TTL |
//! | `set`, `list` | `["member"]` |
//! | `zset` | `{"member": 1.5}`; a score is a string if a JSON number would lose precision |
//! | `stream` | `[["1-0", ["field", "value"]]]`; `last_id` and `groups` may accompany or replace it |
//! | `entries_added`, `max_deleted_id` | accompany `last_id` if entries have been deleted |
//! | `expires_at_ms` | the expiry time, in Unix milliseconds |
//! | `continued` | true: the line appends to the earlier lines of the same key |
//! | `deleted` | true: the key was deleted (in backups) |
//!
//! With the suffix `_base64`, a field has the same structure, but every string in it is encoded in
//! base64. This form is used if any of them is not UTF-8 or has many control characters.

mod plain;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;
use std::marker::PhantomData;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::{Consumer, Content, Field, Group, Pending, Record, Stream};

/// A JSON object that preserves the order of its fields.
#[derive(Debug)]
struct Pairs<T, N = String>(Vec<(N, T)>);

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Pairs<T> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Pairs<T>, D::Error> {
        struct Read<T>(PhantomData<T>);
        impl<'de, T: Deserialize<'de>> Visitor<'de> for Read<T> {
            type Value = Pairs<T>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an object")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Pairs<T>, A::Error> {
                let mut all = Vec::new();
                while let Some(pair) = map.next_entry()? {
                    all.push(pair);
                }
                Ok(Pairs(all))
            }
        }
        from.deserialize_map(Read(PhantomData))
    }
}

impl<T: Serialize, N: Serialize> Serialize for Pairs<T, N> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_map(self.0.iter().map(|(name, value)| (name, value)))
    }
}

/// A score: a number, or a string if the number would not round-trip exactly.
#[derive(Debug, Serialize, Deserialize)]
#[serde(untagged)]
enum Score {
    Number(f64),
    Text(String),
}

impl Score {
    fn of(score: f64) -> Score {
        // Such an integer is parsed without rounding.
        if score.fract() == 0.0 && (1.0..1e14).contains(&score.abs()) {
            return Score::Number(score);
        }
        let text = serde_json::to_string(&score).unwrap_or_default();
        match serde_json::from_str::<f64>(&text) {
            Ok(read) if read.to_bits() == score.to_bits() => Score::Number(score),
            _ => Score::Text(score.to_string()),
        }
    }

    fn read(&self) -> Result<f64, String> {
        let score = match self {
            Score::Number(score) => Some(*score),
            Score::Text(text) => text.parse().ok().filter(|score: &f64| !score.is_nan()),
        };
        score.ok_or_else(|| format!("invalid score {self:?}"))
    }
}

/// A consumer group of a stream.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct GroupLine {
    name: String,
    last_id: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    entries_read: Option<u64>,
    /// Name, seen time and active time.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    consumers: Vec<(String, u64, Option<u64>)>,
    #[serde(default)]
    pending: Vec<PendingLine>,
}

/// Entry ID, consumer, delivery count and, optionally, delivery time.
#[derive(Debug, Serialize, Deserialize)]
struct PendingLine(
    String,
    String,
    u64,
    #[serde(default, skip_serializing_if = "Option::is_none")] Option<u64>,
);

/// All fields of a line.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct Line {
    key: Option<String>,
    key_base64: Option<String>,
    value: Option<String>,
    value_base64: Option<String>,
    siblings: Option<Vec<String>>,
    siblings_base64: Option<Vec<String>>,
    hash: Option<Pairs<String>>,
    hash_base64: Option<Pairs<String>>,
    field_expires_at_ms: Option<Pairs<u64>>,
    field_expires_at_ms_base64: Option<Pairs<u64>>,
    set: Option<Vec<String>>,
    set_base64: Option<Vec<String>>,
    list: Option<Vec<String>>,
    list_base64: Option<Vec<String>>,
    zset: Option<Pairs<Score>>,
    zset_base64: Option<Pairs<Score>>,
    stream: Option<Vec<(String, Vec<String>)>>,
    stream_base64: Option<Vec<(String, Vec<String>)>>,
    groups: Option<Vec<GroupLine>>,
    groups_base64: Option<Vec<GroupLine>>,
    last_id: Option<String>,
    entries_added: Option<u64>,
    max_deleted_id: Option<String>,
    expires_at_ms: Option<u64>,
    continued: bool,
    deleted: bool,
}

/// The encoding of the strings in one field.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Encoding {
    Text,
    Base64,
}

impl Encoding {
    /// Chooses plain text if every string is UTF-8 with few control characters, each of which JSON
    /// escapes as six bytes.
    fn of<'a>(all: impl IntoIterator<Item = &'a Bytes>) -> Encoding {
        let is_text = |bytes: &Bytes| {
            if plain::is_plain(bytes) {
                return true;
            }
            let control = bytes.iter().filter(|byte| **byte < b' ').count();
            control <= 16 + bytes.len() / 16 && std::str::from_utf8(bytes).is_ok()
        };
        match all.into_iter().all(is_text) {
            true => Encoding::Text,
            false => Encoding::Base64,
        }
    }

    fn write(self, bytes: &[u8]) -> Cow<'_, str> {
        match self {
            // This validates faster than the lossy conversion.
            Encoding::Text => match std::str::from_utf8(bytes) {
                Ok(text) => text.into(),
                Err(_) => String::from_utf8_lossy(bytes),
            },
            Encoding::Base64 => BASE64_STANDARD.encode(bytes).into(),
        }
    }

    fn read(self, text: String) -> Result<Bytes, String> {
        match self {
            Encoding::Text => Ok(text.into()),
            Encoding::Base64 => {
                let bytes = BASE64_STANDARD.decode(&text);
                let bytes =
                    bytes.map_err(|error| format!("{text:?} is not valid base64: {error}"))?;
                Ok(bytes.into())
            }
        }
    }

    fn read_all(self, texts: Vec<String>) -> Result<Vec<Bytes>, String> {
        texts.into_iter().map(|text| self.read(text)).collect()
    }
}

/// Appends a field, with the suffix `_base64` if it uses that encoding.
fn put(out: &mut Vec<u8>, name: &str, encoding: Encoding, value: &impl Serialize) {
    let ending = if encoding == Encoding::Base64 {
        "_base64"
    } else {
        ""
    };
    let start = if out.ends_with(b"{") { "" } else { "," };
    for part in [start, "\"", name, ending, "\":"] {
        out.extend_from_slice(part.as_bytes());
    }
    serde_json::to_writer(out, value).expect("strings and numbers always serialize");
}

const CONTINUED: &[u8] = br#"{"continued":true,"#;
const DELETED: &[u8] = br#","deleted":true}"#;

/// Returns whether a line written by [`Record::write_line`] is a continuation.
pub fn continues(line: &[u8]) -> bool {
    line.starts_with(CONTINUED)
}

/// Returns whether such a line is a deletion. A string value cannot be mistaken for one, because it
/// would be followed by a quotation mark.
pub fn is_deletion(line: &[u8]) -> bool {
    line.trim_ascii_end().ends_with(DELETED)
}

/// Returns the key of such a line, without parsing the rest.
pub fn key_of(line: &[u8]) -> Option<Bytes> {
    with_key(line, Bytes::copy_from_slice)
}

/// Calls `see` with the result of [`key_of`], which it need not copy.
pub fn with_key<T>(line: &[u8], see: impl FnOnce(&[u8]) -> T) -> Option<T> {
    if let Some((key, _)) = plain::key(line) {
        return Some(see(key));
    }
    let line = line.strip_prefix(CONTINUED).or(line.strip_prefix(b"{"))?;
    let (encoding, rest) = match line.strip_prefix(br#""key":"#) {
        Some(rest) => (Encoding::Text, rest),
        None => (Encoding::Base64, line.strip_prefix(br#""key_base64":"#)?),
    };
    let mut texts = serde_json::Deserializer::from_slice(rest).into_iter::<String>();
    Some(see(&encoding.read(texts.next()?.ok()?).ok()?))
}

impl Record {
    /// Appends the record as one line, including the newline.
    pub fn write_line(&self, out: &mut Vec<u8>) {
        if plain::write(self, out) {
            return;
        }
        out.push(b'{');
        if self.continues {
            put(out, "continued", Encoding::Text, &true);
        }
        let encoding = Encoding::of([&self.key]);
        put(out, "key", encoding, &encoding.write(&self.key));
        write_content(&self.content, out);
        if let Some(ends_ms) = self.ends_ms {
            put(out, "expires_at_ms", Encoding::Text, &ends_ms);
        }
        out.extend_from_slice(b"}\n");
    }

    /// Like [`Record::read_line`], for a line that is a part of `text`. The record may share its buffer.
    pub fn read_line_in(text: &Bytes, line: &[u8]) -> Result<Record, String> {
        let plain = plain::read(line, |part| text.slice_ref(part));
        plain.map_or_else(|| Record::read_line(line), Ok)
    }

    /// Parses a line. The error describes what is invalid.
    pub fn read_line(line: &[u8]) -> Result<Record, String> {
        let mut line: Line = serde_json::from_slice(line).map_err(|error| error.to_string())?;
        let key = match (line.key.take(), line.key_base64.take()) {
            (Some(key), None) => key.into(),
            (None, Some(key)) => Encoding::Base64.read(key)?,
            _ => return Err("expected exactly one of `key` and `key_base64`".to_owned()),
        };
        let (ends_ms, continues) = (line.expires_at_ms, line.continued);
        let content = line.content()?;
        if continues && content == Content::Nothing {
            return Err("a deletion cannot be continued".to_owned());
        }
        Ok(Record {
            key,
            content,
            ends_ms,
            continues,
        })
    }
}

fn write_content(content: &Content, out: &mut Vec<u8>) {
    match content {
        Content::Nothing => put(out, "deleted", Encoding::Text, &true),
        Content::String(value) => {
            let encoding = Encoding::of([value]);
            put(out, "value", encoding, &encoding.write(value));
        }
        Content::Hash(all) => {
            let encoding = Encoding::of(all.iter().flat_map(|(name, value)| [name, value]));
            let pairs = all
                .iter()
                .map(|(a, b)| (encoding.write(a), encoding.write(b)));
            put(out, "hash", encoding, &Pairs(pairs.collect()));
        }
        Content::ExpiringHash(all) => {
            let encoding = Encoding::of(all.iter().flat_map(|it| [&it.name, &it.value]));
            let name = |field: &Field| encoding.write(&field.name).into_owned();
            let pairs = all.iter().map(|it| (name(it), encoding.write(&it.value)));
            put(out, "hash", encoding, &Pairs(pairs.collect()));
            let times = all
                .iter()
                .filter_map(|it| it.expires_at_ms.map(|ms| (name(it), ms)));
            put(
                out,
                "field_expires_at_ms",
                encoding,
                &Pairs(times.collect()),
            );
        }
        Content::SortedSet(all) => {
            let encoding = Encoding::of(all.iter().map(|(member, _)| member));
            let pairs = all
                .iter()
                .map(|(it, score)| (encoding.write(it), Score::of(*score)));
            put(out, "zset", encoding, &Pairs(pairs.collect()));
        }
        Content::Siblings(all) => write_list("siblings", all, out),
        Content::Set(all) => write_list("set", all, out),
        Content::List(all) => write_list("list", all, out),
        Content::Stream(stream) => write_stream(stream, out),
    }
}

fn write_list(name: &str, all: &[Bytes], out: &mut Vec<u8>) {
    let encoding = Encoding::of(all);
    let texts: Vec<_> = all.iter().map(|it| encoding.write(it)).collect();
    put(out, name, encoding, &texts);
}

fn write_stream(stream: &Stream, out: &mut Vec<u8>) {
    // IDs are always plain text.
    let id = |id: &Bytes| Encoding::Text.write(id).into_owned();
    let encoding = Encoding::of(stream.entries.iter().flat_map(|(_, fields)| fields));
    let entry = |(entry_id, fields): &(Bytes, Vec<Bytes>)| {
        let fields = fields.iter().map(|it| encoding.write(it).into_owned());
        (id(entry_id), fields.collect::<Vec<_>>())
    };
    let entries: Vec<_> = stream.entries.iter().map(entry).collect();
    put(out, "stream", encoding, &entries);
    if let Some(last) = &stream.last {
        put(out, "last_id", Encoding::Text, &id(last));
    }
    if let Some(count) = &stream.entries_added {
        put(out, "entries_added", Encoding::Text, count);
    }
    if let Some(deleted) = &stream.max_deleted_id {
        put(out, "max_deleted_id", Encoding::Text, &id(deleted));
    }
    if stream.groups.is_empty() {
        return;
    }
    let groups = stream.groups.iter();
    let names = groups.clone().map(|group| &group.name);
    let consumers = groups.clone().flat_map(|group| {
        let owners = group.pending.iter().map(|it| &it.consumer);
        owners.chain(group.consumers.iter().map(|it| &it.name))
    });
    let encoding = Encoding::of(names.chain(consumers));
    let text = |bytes: &Bytes| encoding.write(bytes).into_owned();
    let consumer = |it: &Consumer| (text(&it.name), it.seen_ms, it.active_ms);
    let pending = |it: &Pending| {
        let consumer = text(&it.consumer);
        PendingLine(id(&it.id), consumer, it.count, it.delivered_ms)
    };
    let groups = groups.map(|group| GroupLine {
        name: text(&group.name),
        last_id: id(&group.last),
        entries_read: group.entries_read,
        consumers: group.consumers.iter().map(consumer).collect(),
        pending: group.pending.iter().map(pending).collect(),
    });
    put(out, "groups", encoding, &groups.collect::<Vec<_>>());
}

impl Line {
    fn content(self) -> Result<Content, String> {
        let (text, base64) = (Encoding::Text, Encoding::Base64);
        let mut contents = Vec::new();
        if self.deleted {
            contents.push(Content::Nothing);
        }
        for (encoding, value) in [(text, self.value), (base64, self.value_base64)] {
            if let Some(value) = value {
                contents.push(Content::String(encoding.read(value)?));
            }
        }
        for (encoding, values) in [(text, self.siblings), (base64, self.siblings_base64)] {
            if let Some(all) = values {
                if all.is_empty() {
                    return Err("`siblings` must not be empty".to_owned());
                }
                contents.push(Content::Siblings(encoding.read_all(all)?));
            }
        }
        let mut times = BTreeMap::new();
        let (plain, encoded) = (self.field_expires_at_ms, self.field_expires_at_ms_base64);
        for (encoding, pairs) in [(text, plain), (base64, encoded)] {
            for (name, ms) in pairs.into_iter().flat_map(|Pairs(all)| all) {
                times.insert(encoding.read(name)?, ms);
            }
        }
        for (encoding, hash) in [(text, self.hash), (base64, self.hash_base64)] {
            if let Some(Pairs(all)) = hash {
                let pairs = all
                    .into_iter()
                    .map(|(a, b)| Ok((encoding.read(a)?, encoding.read(b)?)));
                contents.push(with_ttls(pairs.collect::<Result<_, String>>()?, &mut times));
            }
        }
        if let Some(name) = times.keys().next() {
            let name = name.escape_ascii();
            return Err(format!(
                "`field_expires_at_ms` names '{name}', which is not in this line's `hash`"
            ));
        } else if self.last_id.is_none()
            && (self.entries_added.is_some() || self.max_deleted_id.is_some())
        {
            return Err("`entries_added` and `max_deleted_id` require `last_id`".to_owned());
        }
        for (encoding, zset) in [(text, self.zset), (base64, self.zset_base64)] {
            if let Some(Pairs(all)) = zset {
                let pairs = all.into_iter();
                let pairs =
                    pairs.map(|(member, score)| Ok((encoding.read(member)?, score.read()?)));
                contents.push(Content::SortedSet(pairs.collect::<Result<_, String>>()?));
            }
        }
        for (encoding, set) in [(text, self.set), (base64, self.set_base64)] {
            if let Some(all) = set {
                contents.push(Content::Set(encoding.read_all(all)?));
            }
        }
        for (encoding, list) in [(text, self.list), (base64, self.list_base64)] {
            if let Some(all) = list {
                contents.push(Content::List(encoding.read_all(all)?));
            }
        }
        let (mut stream, mut is_stream) = (Stream::default(), self.last_id.is_some());
        for (encoding, entries) in [(text, self.stream), (base64, self.stream_base64)] {
            for (id, fields) in entries.into_iter().flat_map(|all| {
                is_stream = true;
                all
            }) {
                stream.entries.push((id.into(), encoding.read_all(fields)?));
            }
        }
        for (encoding, groups) in [(text, self.groups), (base64, self.groups_base64)] {
            for group in groups.into_iter().flatten() {
                is_stream = true;
                stream.groups.push(read_group(encoding, group)?);
            }
        }
        if is_stream {
            stream.last = self.last_id.map(Bytes::from);
            stream.entries_added = self.entries_added;
            stream.max_deleted_id = self.max_deleted_id.map(Bytes::from);
            contents.push(Content::Stream(stream));
        }
        match (contents.pop(), contents.pop()) {
            (Some(content), None) => Ok(content),
            (None, _) => Err(
                "missing value: expected `value`, `hash`, `set`, `zset`, `list` or `stream`"
                    .to_owned(),
            ),
            _ => Err(
                "expected only one of `value`, `hash`, `set`, `zset`, `list` and `stream`"
                    .to_owned(),
            ),
        }
    }
}

/// Returns a hash whose fields have these expiry times, and removes the times that it has used.
fn with_ttls(pairs: Vec<(Bytes, Bytes)>, times: &mut BTreeMap<Bytes, u64>) -> Content {
    if times.is_empty() {
        return Content::Hash(pairs);
    }
    let field = |(name, value): (Bytes, Bytes)| Field {
        expires_at_ms: times.remove(&name),
        name,
        value,
    };
    Content::hash(pairs.into_iter().map(field).collect())
}

fn read_group(encoding: Encoding, group: GroupLine) -> Result<Group, String> {
    let consumers = group.consumers.into_iter();
    let consumers = consumers.map(|(name, seen_ms, active_ms)| {
        Ok(Consumer {
            name: encoding.read(name)?,
            seen_ms,
            active_ms,
        })
    });
    let pending = group.pending.into_iter();
    let pending = pending.map(|PendingLine(id, consumer, count, delivered_ms)| {
        Ok(Pending {
            id: id.into(),
            consumer: encoding.read(consumer)?,
            count,
            delivered_ms,
        })
    });
    Ok(Group {
        name: encoding.read(group.name)?,
        last: group.last_id.into(),
        entries_read: group.entries_read,
        consumers: consumers.collect::<Result<_, String>>()?,
        pending: pending.collect::<Result<_, String>>()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(key: &'static [u8], content: Content) -> Record {
        Record {
            key: Bytes::from_static(key),
            content,
            ends_ms: None,
            continues: false,
        }
    }

    fn line(record: &Record) -> String {
        let mut out = Vec::new();
        record.write_line(&mut out);
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn lines_match_the_documented_format_and_round_trip() {
        let b = Bytes::from_static;
        let group = Group {
            name: b(b"g"),
            last: b(b"2-0"),
            pending: vec![Pending {
                id: b(b"1-0"),
                consumer: b(b"c"),
                count: 2,
                delivered_ms: None,
            }],
            ..Group::default()
        };
        let mut detailed = Group {
            entries_read: Some(2),
            consumers: vec![Consumer {
                name: b(b"idle"),
                seen_ms: 7,
                active_ms: None,
            }],
            ..group.clone()
        };
        detailed.pending[0].delivered_ms = Some(6);
        let field = |name, expires_at_ms| Field {
            name: b(name),
            value: b(b"1"),
            expires_at_ms,
        };
        for (content, expected) in [
            (Content::String(b(b"a\"b\n")), r#""value":"a\"b\n""#),
            (Content::String(b(b"\xff")), r#""value_base64":"/w==""#),
            (
                Content::Siblings(vec![b(b"a"), b(b"b")]),
                r#""siblings":["a","b"]"#,
            ),
            (
                Content::Hash(vec![(b(b"b"), b(b"1")), (b(b"a"), b(b"2"))]),
                r#""hash":{"b":"1","a":"2"}"#,
            ),
            (
                Content::Hash(vec![(b(b"b"), b(b"\xff"))]),
                r#""hash_base64":{"Yg==":"/w=="}"#,
            ),
            (
                Content::hash(vec![field(b"b", None), field(b"a", Some(9))]),
                r#""hash":{"b":"1","a":"1"},"field_expires_at_ms":{"a":9}"#,
            ),
            (
                Content::hash(vec![field(b"\xff", Some(9))]),
                r#""hash_base64":{"/w==":"MQ=="},"field_expires_at_ms_base64":{"/w==":9}"#,
            ),
            (
                Content::Stream(Stream {
                    entries: Vec::new(),
                    last: Some(b(b"2-0")),
                    entries_added: Some(2),
                    max_deleted_id: Some(b(b"1-0")),
                    groups: vec![detailed],
                }),
                r#""stream":[],"last_id":"2-0","entries_added":2,"max_deleted_id":"1-0","groups":[{"name":"g","last_id":"2-0","entries_read":2,"consumers":[["idle",7,null]],"pending":[["1-0","c",2,6]]}]"#,
            ),
            (Content::Set(vec![b(b"a")]), r#""set":["a"]"#),
            (
                Content::List(vec![b(b"a"), b(b"a"), b(b"\xff")]),
                r#""list_base64":["YQ==","YQ==","/w=="]"#,
            ),
            (
                Content::SortedSet(vec![(b(b"a"), 1.5), (b(b"b"), f64::NEG_INFINITY)]),
                r#""zset":{"a":1.5,"b":"-inf"}"#,
            ),
            (Content::Nothing, r#""deleted":true"#),
            (
                Content::Stream(Stream {
                    entries: vec![(b(b"1-0"), vec![b(b"f"), b(b"v")])],
                    last: Some(b(b"2-0")),
                    groups: vec![group],
                    ..Stream::default()
                }),
                r#""stream":[["1-0",["f","v"]]],"last_id":"2-0","groups":[{"name":"g","last_id":"2-0","pending":[["1-0","c",2]]}]"#,
            ),
        ] {
            let record = record(b"k", content);
            let line = line(&record);
            assert_eq!(line, format!("{{\"key\":\"k\",{expected}}}\n"));
            assert_eq!(key_of(line.as_bytes()), Some(b(b"k")));
            assert_eq!(
                is_deletion(line.as_bytes()),
                record.content == Content::Nothing
            );
            assert_eq!(Record::read_line(line.as_bytes()), Ok(record));
        }
        let piece = Record {
            ends_ms: Some(17),
            continues: true,
            ..record(b"\xfe", Content::Set(Vec::new()))
        };
        let line = line(&piece);
        assert_eq!(
            line,
            "{\"continued\":true,\"key_base64\":\"/g==\",\"set\":[],\"expires_at_ms\":17}\n"
        );
        assert!(continues(line.as_bytes()));
        assert_eq!(key_of(line.as_bytes()), Some(b(b"\xfe")));
        assert_eq!(Record::read_line(line.as_bytes()), Ok(piece));
        let lookalike = record(
            b"{\"continued\":true,",
            Content::String(b(b",\"deleted\":true}")),
        );
        let line = self::line(&lookalike);
        assert!(!continues(line.as_bytes()) && !is_deletion(line.as_bytes()));
        assert_eq!(key_of(line.as_bytes()), Some(lookalike.key));
    }

    #[test]
    fn scores_round_trip_exactly() {
        let scores = [
            0.1,
            1.0 / 3.0,
            2f64.powi(53) + 2.0,
            5e-324,
            1.7976931348623157e308,
            -0.3,
            f64::INFINITY,
        ];
        let more = (1..2_000_u32).map(|it| f64::from(it).sqrt() * 1e-7);
        let all = scores.into_iter().chain(more);
        let all: Vec<_> = all.map(|it| (Bytes::from(it.to_string()), it)).collect();
        let sorted = record(b"z", Content::SortedSet(all));
        assert_eq!(Record::read_line(line(&sorted).as_bytes()), Ok(sorted));
    }

    #[test]
    fn invalid_lines_are_rejected() {
        for wrong in [
            r#"{"value":"a"}"#,
            r#"{"key":"a"}"#,
            r#"{"key":"a","value":"b","list":[]}"#,
            r#"{"key":"a","value":"b","expires":3}"#,
            r#"{"key":"a","deleted":true,"continued":true}"#,
            r#"{"key":"a","value_base64":"?"}"#,
            r#"{"key":"a","zset":{"b":"many"}}"#,
            r#"{"key":"a","hash":{"f":"1"},"field_expires_at_ms":{"g":5}}"#,
            r#"{"key":"a","value":"b","field_expires_at_ms":{"g":5}}"#,
            r#"{"key":"a","stream":[],"entries_added":5}"#,
            r#"["a"]"#,
            "a",
        ] {
            assert!(Record::read_line(wrong.as_bytes()).is_err(), "{wrong}");
        }
    }
}
