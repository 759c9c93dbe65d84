//! A record as a line of JSON.
//!
//! | field | holds |
//! |---|---|
//! | `key` | the key |
//! | `value` | a string |
//! | `siblings` | `["older", "newer"]`: values that were written side by side |
//! | `hash` | `{"field": "value"}` |
//! | `set`, `list` | `["member"]` |
//! | `zset` | `{"member": 1.5}`; a score that JSON's numbers do not hold exactly is text |
//! | `stream` | `[["1-0", ["field", "value"]]]`; beside it `last_id` and `groups`, or these alone |
//! | `expires_at_ms` | when the key ends, in unix milliseconds |
//! | `continued` | true: it adds to what the lines before it have of the same key |
//! | `deleted` | true: the key is gone; in backups |
//!
//! A field whose name ends in `_base64` holds the same with every text in base64: where something in it is no UTF-8.

use std::fmt;
use std::io::Write;
use std::marker::PhantomData;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{Content, Group, Pending, Record, Stream};

/// Names and values in their order, as an object.
#[derive(Debug)]
struct Pairs<T>(Vec<(String, T)>);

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

impl<T: Serialize> Serialize for Pairs<T> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_map(self.0.iter().map(|(name, value)| (name, value)))
    }
}

/// A score: a number, or text where a number would be read back as another one.
#[derive(Debug, Serialize, Deserialize)]
#[serde(untagged)]
enum Score {
    Number(f64),
    Text(String),
}

impl Score {
    fn of(score: f64) -> Score {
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
        score.ok_or_else(|| format!("{self:?} is no score"))
    }
}

/// A group of a stream's consumers.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct GroupLine {
    name: String,
    last_id: String,
    /// Id, consumer, how often it was delivered.
    #[serde(default)]
    pending: Vec<(String, String, u64)>,
}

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
    expires_at_ms: Option<u64>,
    continued: bool,
    deleted: bool,
}

/// How texts of one field are written.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Form {
    Text,
    Base64,
}

impl Form {
    /// Text, if all of it is; what consists of control characters would take six times its room.
    fn of<'a>(all: impl IntoIterator<Item = &'a Bytes>) -> Form {
        let is_text = |bytes: &Bytes| {
            let control = bytes.iter().filter(|byte| **byte < b' ').count();
            control <= 16 + bytes.len() / 16 && std::str::from_utf8(bytes).is_ok()
        };
        match all.into_iter().all(is_text) {
            true => Form::Text,
            false => Form::Base64,
        }
    }

    fn write(self, bytes: &Bytes) -> String {
        match self {
            Form::Text => String::from_utf8_lossy(bytes).into_owned(),
            Form::Base64 => STANDARD.encode(bytes),
        }
    }

    fn read(self, text: String) -> Result<Bytes, String> {
        match self {
            Form::Text => Ok(text.into()),
            Form::Base64 => {
                let bytes = STANDARD.decode(&text);
                let bytes = bytes.map_err(|error| format!("{text:?} is no base64: {error}"))?;
                Ok(bytes.into())
            }
        }
    }

    fn read_all(self, texts: Vec<String>) -> Result<Vec<Bytes>, String> {
        texts.into_iter().map(|text| self.read(text)).collect()
    }
}

/// Appends a field, whose name says how it is written.
fn put(out: &mut Vec<u8>, name: &str, form: Form, value: &impl Serialize) {
    let ending = if form == Form::Base64 { "_base64" } else { "" };
    let start = if out.ends_with(b"{") { "" } else { "," };
    write!(out, "{start}\"{name}{ending}\":").expect("memory takes what is written");
    serde_json::to_writer(out, value).expect("texts and numbers are JSON");
}

const CONTINUED: &[u8] = br#"{"continued":true,"#;
const DELETED: &[u8] = br#","deleted":true}"#;

/// Whether a line that [`Record::write_line`] wrote adds to those before it.
pub fn continues(line: &[u8]) -> bool {
    line.starts_with(CONTINUED)
}

/// Whether it says that the key is gone. A text that ends so is followed by a quotation mark.
pub fn is_deletion(line: &[u8]) -> bool {
    line.trim_ascii_end().ends_with(DELETED)
}

/// The key of such a line; nothing else of it is looked at.
pub fn key_of(line: &[u8]) -> Option<Bytes> {
    let line = line.strip_prefix(CONTINUED).or(line.strip_prefix(b"{"))?;
    let (form, rest) = match line.strip_prefix(br#""key":"#) {
        Some(rest) => (Form::Text, rest),
        None => (Form::Base64, line.strip_prefix(br#""key_base64":"#)?),
    };
    let mut texts = serde_json::Deserializer::from_slice(rest).into_iter::<String>();
    form.read(texts.next()?.ok()?).ok()
}

impl Record {
    /// Appends the record as a line, its end included.
    pub fn write_line(&self, out: &mut Vec<u8>) {
        out.push(b'{');
        if self.continues {
            put(out, "continued", Form::Text, &true);
        }
        let form = Form::of([&self.key]);
        put(out, "key", form, &form.write(&self.key));
        write_content(&self.content, out);
        if let Some(ends_ms) = self.ends_ms {
            put(out, "expires_at_ms", Form::Text, &ends_ms);
        }
        out.extend_from_slice(b"}\n");
    }

    /// Reads a line; the error says what is wrong in it.
    pub fn read_line(line: &[u8]) -> Result<Record, String> {
        let mut line: Line = serde_json::from_slice(line).map_err(|error| error.to_string())?;
        let key = match (line.key.take(), line.key_base64.take()) {
            (Some(key), None) => key.into(),
            (None, Some(key)) => Form::Base64.read(key)?,
            _ => return Err("give `key` or `key_base64`".to_owned()),
        };
        let (ends_ms, continues) = (line.expires_at_ms, line.continued);
        let content = line.content()?;
        if continues && matches!(content, Content::String(_) | Content::Nothing) {
            return Err("only collections are continued".to_owned());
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
        Content::Nothing => put(out, "deleted", Form::Text, &true),
        Content::String(value) => {
            let form = Form::of([value]);
            put(out, "value", form, &form.write(value));
        }
        Content::Hash(all) => {
            let form = Form::of(all.iter().flat_map(|(name, value)| [name, value]));
            let pairs = all.iter().map(|(a, b)| (form.write(a), form.write(b)));
            put(out, "hash", form, &Pairs(pairs.collect()));
        }
        Content::SortedSet(all) => {
            let form = Form::of(all.iter().map(|(member, _)| member));
            let pairs = all
                .iter()
                .map(|(it, score)| (form.write(it), Score::of(*score)));
            put(out, "zset", form, &Pairs(pairs.collect()));
        }
        Content::Siblings(all) => write_list("siblings", all, out),
        Content::Set(all) => write_list("set", all, out),
        Content::List(all) => write_list("list", all, out),
        Content::Stream(stream) => write_stream(stream, out),
    }
}

fn write_list(name: &str, all: &[Bytes], out: &mut Vec<u8>) {
    let form = Form::of(all);
    let texts: Vec<String> = all.iter().map(|it| form.write(it)).collect();
    put(out, name, form, &texts);
}

fn write_stream(stream: &Stream, out: &mut Vec<u8>) {
    // Ids are texts in any case.
    let id = |id: &Bytes| Form::Text.write(id);
    let form = Form::of(stream.entries.iter().flat_map(|(_, fields)| fields));
    let entry = |(of, fields): &(Bytes, Vec<Bytes>)| {
        let fields = fields.iter().map(|it| form.write(it));
        (id(of), fields.collect::<Vec<_>>())
    };
    let entries: Vec<_> = stream.entries.iter().map(entry).collect();
    put(out, "stream", form, &entries);
    if let Some(last) = &stream.last {
        put(out, "last_id", Form::Text, &id(last));
    }
    if stream.groups.is_empty() {
        return;
    }
    let groups = stream.groups.iter();
    let names = groups.clone().map(|group| &group.name);
    let consumers = groups.clone().flat_map(|group| &group.pending);
    let form = Form::of(names.chain(consumers.map(|it| &it.consumer)));
    let groups = groups.map(|group| GroupLine {
        name: form.write(&group.name),
        last_id: id(&group.last),
        pending: {
            let pending = group.pending.iter();
            let pending = pending.map(|it| (id(&it.id), form.write(&it.consumer), it.count));
            pending.collect()
        },
    });
    put(out, "groups", form, &groups.collect::<Vec<_>>());
}

impl Line {
    fn content(self) -> Result<Content, String> {
        let (text, base64) = (Form::Text, Form::Base64);
        let mut found = Vec::new();
        if self.deleted {
            found.push(Content::Nothing);
        }
        for (form, value) in [(text, self.value), (base64, self.value_base64)] {
            if let Some(value) = value {
                found.push(Content::String(form.read(value)?));
            }
        }
        for (form, values) in [(text, self.siblings), (base64, self.siblings_base64)] {
            if let Some(all) = values {
                if all.is_empty() {
                    return Err("`siblings` names no value".to_owned());
                }
                found.push(Content::Siblings(form.read_all(all)?));
            }
        }
        for (form, hash) in [(text, self.hash), (base64, self.hash_base64)] {
            if let Some(Pairs(all)) = hash {
                let pairs = all
                    .into_iter()
                    .map(|(a, b)| Ok((form.read(a)?, form.read(b)?)));
                found.push(Content::Hash(pairs.collect::<Result<_, String>>()?));
            }
        }
        for (form, zset) in [(text, self.zset), (base64, self.zset_base64)] {
            if let Some(Pairs(all)) = zset {
                let pairs = all.into_iter();
                let pairs = pairs.map(|(member, score)| Ok((form.read(member)?, score.read()?)));
                found.push(Content::SortedSet(pairs.collect::<Result<_, String>>()?));
            }
        }
        for (form, set) in [(text, self.set), (base64, self.set_base64)] {
            if let Some(all) = set {
                found.push(Content::Set(form.read_all(all)?));
            }
        }
        for (form, list) in [(text, self.list), (base64, self.list_base64)] {
            if let Some(all) = list {
                found.push(Content::List(form.read_all(all)?));
            }
        }
        let (mut stream, mut is_stream) = (Stream::default(), self.last_id.is_some());
        for (form, entries) in [(text, self.stream), (base64, self.stream_base64)] {
            for (id, fields) in entries.into_iter().flat_map(|all| {
                is_stream = true;
                all
            }) {
                stream.entries.push((id.into(), form.read_all(fields)?));
            }
        }
        for (form, groups) in [(text, self.groups), (base64, self.groups_base64)] {
            for group in groups.into_iter().flatten() {
                is_stream = true;
                stream.groups.push(read_group(form, group)?);
            }
        }
        if is_stream {
            stream.last = self.last_id.map(Bytes::from);
            found.push(Content::Stream(stream));
        }
        match (found.pop(), found.pop()) {
            (Some(content), None) => Ok(content),
            (None, _) => Err(
                "give what the key holds: `value`, `hash`, `set`, `zset`, `list` or `stream`"
                    .to_owned(),
            ),
            _ => Err(
                "a key holds one thing: `value`, `hash`, `set`, `zset`, `list` or `stream`"
                    .to_owned(),
            ),
        }
    }
}

fn read_group(form: Form, group: GroupLine) -> Result<Group, String> {
    let pending = group.pending.into_iter().map(|(id, consumer, count)| {
        Ok(Pending {
            id: id.into(),
            consumer: form.read(consumer)?,
            count,
        })
    });
    Ok(Group {
        name: form.read(group.name)?,
        last: group.last_id.into(),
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

    /// Lost without it: files that somebody else's program reads say another thing, or a key comes back changed.
    #[test]
    fn lines_are_as_documented_and_are_read_back() {
        let b = Bytes::from_static;
        let group = Group {
            name: b(b"g"),
            last: b(b"2-0"),
            pending: vec![Pending {
                id: b(b"1-0"),
                consumer: b(b"c"),
                count: 2,
            }],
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
        let sly = record(
            b"{\"continued\":true,",
            Content::String(b(b",\"deleted\":true}")),
        );
        let line = self::line(&sly);
        assert!(!continues(line.as_bytes()) && !is_deletion(line.as_bytes()));
        assert_eq!(key_of(line.as_bytes()), Some(sly.key));
    }

    /// Lost without it: a leaderboard whose scores are a little off after a restore.
    #[test]
    fn scores_are_exact() {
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

    /// Lost without it: a line that means something else than its author thought is taken in without a word.
    #[test]
    fn what_is_no_record_is_refused() {
        for wrong in [
            r#"{"value":"a"}"#,
            r#"{"key":"a"}"#,
            r#"{"key":"a","value":"b","list":[]}"#,
            r#"{"key":"a","value":"b","expires":3}"#,
            r#"{"key":"a","value":"b","continued":true}"#,
            r#"{"key":"a","value_base64":"?"}"#,
            r#"{"key":"a","zset":{"b":"many"}}"#,
            r#"["a"]"#,
            "a",
        ] {
            assert!(Record::read_line(wrong.as_bytes()).is_err(), "{wrong}");
        }
    }
}
