//! Sends every type of value from each source to each sink.

use std::collections::BTreeMap;
use std::io::Cursor;

use bytes::{Bytes, BytesMut};
use rkv_rdb::{Dialect, Entry, FileReader, FileWriter, Limits};
use rkv_records::commands::{KeyReader, Kind, PipeWriter, failed, text, writes};
use rkv_records::rdb::{Assembler, Chunker};
use rkv_records::{Content, KeyExport, Paging, Record};
use rkv_resp::{Protocol, Reply, ReplyLimits, ReplyParser};
use rkv_ring::Slot;
use rkv_types::store::key_layout::key_of;
use rkv_types::values::stored_key::StoredKey;
use rkv_types::{Context, Evaluation, KeyPrefix, apply};

const NOW_MS: u64 = 300;
/// Small, so that most keys have several pages and chunks.
const STRING_BYTES: usize = 4;
const PAGING: Paging = Paging {
    first_count: 7,
    next_count: |count, _| count,
    chunk_bytes: 500,
};

/// Each key of the [`sample`], with the queries that show its value.
const KEYS: [(&str, &[&str]); 15] = [
    ("no-bytes", &["get no-bytes"]),
    ("one-chunk", &["get one-chunk"]),
    ("text", &["get text"]),
    (
        "hash",
        &["hgetall hash", "hpexpiretime hash fields 4 f0 f1 f2 f299"],
    ),
    ("plain-hash", &["hgetall plain-hash"]),
    (
        "small-hash",
        &["hgetall small-hash", "hpexpiretime small-hash fields 2 a b"],
    ),
    ("set", &["smembers set"]),
    ("small-set", &["smembers small-set"]),
    ("zset", &["zrange zset 0 -1 withscores"]),
    ("small-zset", &["zrange small-zset 0 -1 withscores"]),
    ("list", &["lrange list 0 -1"]),
    ("small-list", &["lrange small-list 0 -1"]),
    (
        "stream",
        &[
            "xrange stream - +",
            "xinfo groups stream",
            "xpending stream workers - + 100",
        ],
    ),
    ("gaps", &["xinfo stream gaps"]),
    ("empty", &["xinfo stream empty full"]),
];
/// Queries for the state that only rkv's internal commands restore.
const STREAM_DETAILS: [&str; 2] = [
    "xinfo stream stream full count 0",
    "xpending gaps team - + 9",
];

/// A Raft keyspace in memory.
#[derive(Default)]
struct Keyspace {
    table: BTreeMap<Bytes, Bytes>,
    now_ms: u64,
    last_id: u64,
}

fn parse(input: &mut BytesMut) -> Option<Reply> {
    ReplyParser::new(ReplyLimits::default())
        .next(input)
        .unwrap()
}

impl Keyspace {
    fn run(&mut self, args: &[Bytes]) -> Reply {
        let context = Context {
            now_ms: self.now_ms,
            last_id: self.last_id,
            format: rkv_types::Format::V2,
            ..Context::default()
        };
        let mut evaluation = Evaluation::new(&self.table, context);
        let reply = evaluation.run(args).unwrap();
        let outcome = evaluation.finish();
        self.last_id = outcome.last_id;
        apply(&mut self.table, outcome.writes);
        // Round-trip through RESP2, as a real reply would.
        let mut out = BytesMut::new();
        reply.write(Protocol::Resp2, &mut out);
        parse(&mut out).unwrap()
    }

    fn command(&mut self, line: &str) -> Reply {
        let reply = self.run(&Vec::from_iter(
            line.split(' ').map(|it| it.to_owned().into()),
        ));
        assert!(!matches!(reply, Reply::Error(_)), "{line}: {reply:?}");
        reply
    }

    fn export(&mut self, key: &str, reader: fn(Kind) -> KeyReader) -> Vec<Record> {
        let kind = Kind::of(&self.command(&format!("type {key}"))).unwrap();
        let ends_ms = match self.command(&format!("pexpiretime {key}")) {
            Reply::Integer(ms) => u64::try_from(ms).ok(),
            other => panic!("{other:?}"),
        };
        let mut export = KeyExport::new(key.to_owned().into(), reader(kind), ends_ms, PAGING);
        let mut records = Vec::new();
        while let Some(command) = export.command() {
            records.extend(export.accept(&self.run(&command), self.now_ms).unwrap());
        }
        records
    }
}

fn sample() -> Keyspace {
    let mut keyspace = Keyspace::default();
    for number in 0..300 {
        keyspace.command(&format!("hset hash f{number} {number}"));
        keyspace.command(&format!("sadd set m{number}"));
        keyspace.command(&format!("zadd zset {} m{number}", f64::from(number) / 7.0));
        keyspace.command(&format!("rpush list {}", number % 5));
        keyspace.command(&format!("xadd stream {number}-1 f {number}"));
    }
    for (now_ms, line) in [
        (0, "set no-bytes "),
        (0, "set one-chunk abcd"),
        (0, "set text abcdefghijklm pxat 9000"),
        (0, "hset plain-hash a 1 b \0\u{1}"),
        (0, "hsetex small-hash pxat 6000 fields 1 a 1"),
        (0, "hset small-hash b 2"),
        (0, "hpexpireat hash 5000 fields 3 f1 f2 f299"),
        (0, "sadd small-set a b"),
        (0, "zadd small-zset -inf a 0.1 b"),
        (0, "rpush small-list b a b"),
        (0, "pexpireat list 8000"),
        (0, "pexpireat small-set 7000"),
        (0, "pexpireat stream 9000"),
        (0, "xgroup create empty team 7-7 mkstream"),
        (0, "xgroup create stream workers 0"),
        (0, "xgroup create stream others 7-0"),
        (
            100,
            "xreadgroup group workers ann count 20 streams stream >",
        ),
        (200, "xgroup createconsumer stream others idle"),
        (200, "xclaim stream workers bob 0 7-1"),
        (200, "xack stream workers 0-1 5-1"),
        (200, "xdel stream 299-1"),
        (200, "xadd gaps 1-1 f v"),
        (200, "xadd gaps 2-1 f v"),
        (200, "xgroup create gaps team 0"),
        (200, "xreadgroup group team ann streams gaps >"),
        // The entry stays pending.
        (NOW_MS, "xdel gaps 2-1"),
    ] {
        keyspace.now_ms = now_ms;
        keyspace.command(line);
    }
    keyspace
}

/// Returns the records of one key.
type Source = fn(&mut Keyspace, &str) -> Vec<Record>;
/// Writes the records of one key.
type Sink = fn(Vec<Record>, &mut Keyspace);

fn from_keyspace(keyspace: &mut Keyspace, key: &str) -> Vec<Record> {
    keyspace.export(key, |kind| KeyReader::in_keyspace(kind, STRING_BYTES))
}

fn from_redis_server(keyspace: &mut Keyspace, key: &str) -> Vec<Record> {
    keyspace.export(key, |kind| KeyReader::begin(kind, false))
}

/// Takes a small value from its metadata record, and reads any other with commands.
fn from_snapshot(keyspace: &mut Keyspace, key: &str) -> Vec<Record> {
    let (from, to) = KeyPrefix::default().heads(Slot::of(key.as_bytes()).0, 0);
    let mut heads = keyspace.table.range(from..to);
    let (_, stored) = heads.find(|(head, _)| key_of(head).0 == key).unwrap();
    match StoredKey::decode(stored.clone(), NOW_MS).unwrap() {
        StoredKey::Inline(value, ends_ms) => {
            vec![Record::new(key.to_owned().into(), value.into(), ends_ms)]
        }
        _ => {
            assert!(!key.starts_with("small"), "{key} is not inline");
            from_keyspace(keyspace, key)
        }
    }
}

fn line(record: &Record) -> Vec<u8> {
    let mut line = Vec::new();
    record.write_line(&mut line);
    line
}

fn through_json(records: Vec<Record>) -> Vec<Record> {
    let read = |record| Record::read_line(&line(record)).unwrap();
    records.iter().map(read).collect()
}

fn through_rdb(records: Vec<Record>) -> Vec<Record> {
    let mut assembler = Assembler::new(|| Ok(Cursor::new(Vec::new())));
    for record in &records {
        assert!(assembler.accept(&line(record)).unwrap().is_none());
    }
    let mut writer = FileWriter::start(Vec::new(), Dialect::Redis).unwrap();
    assert!(assembler.complete().unwrap().write(0, &mut writer).unwrap());
    let (file, mut records) = (writer.finish().unwrap(), Vec::new());
    let mut reader = FileReader::open(&file[..], Limits::default()).unwrap();
    while let Some(entry) = reader.next_entry().unwrap() {
        let Entry::Key(key) = entry else { continue };
        let mut chunker = Chunker::new(key, STRING_BYTES, |record: &Record| {
            records.push(record.clone());
            Ok::<(), ()>(())
        });
        reader
            .read_value(|item| chunker.push(item))
            .unwrap()
            .unwrap();
        chunker.finish().unwrap();
    }
    records
}

/// Converts the collections that a quorum keyspace can store to their elements and back.
fn through_elements(mut records: Vec<Record>) -> Vec<Record> {
    let encode = |score: f64| Bytes::copy_from_slice(&score.to_be_bytes());
    let decode = |bytes: &[u8]| f64::from_be_bytes(bytes.try_into().unwrap());
    for record in &mut records {
        if let Some((collection, elements)) = record.content.clone().into_elements(encode) {
            record.content = Content::from_elements(collection, elements, decode);
        }
    }
    records
}

fn restore(records: Vec<Record>, keyspace: &mut Keyspace) {
    // The records replace a value of any type.
    keyspace.run(&["LPUSH".into(), records[0].key.clone(), "other".into()]);
    for command in records.iter().flat_map(writes) {
        assert_eq!(failed(&keyspace.run(&command)), None, "{command:?}");
    }
}

/// Replays the records as `redis-cli --pipe` would, which reports every error.
fn pipe(records: Vec<Record>, keyspace: &mut Keyspace) {
    let mut file = Vec::new();
    let mut writer = PipeWriter::new(&mut file);
    records.into_iter().for_each(|it| writer.write(it).unwrap());
    writer.end_key().unwrap();
    let mut input = BytesMut::from(&file[..]);
    while let Some(Reply::Array(args)) = parse(&mut input) {
        let command = Vec::from_iter(args.iter().filter_map(text));
        assert!(!command[0].starts_with(b"RKV."), "{command:?}");
        let reply = keyspace.run(&command);
        assert!(!matches!(reply, Reply::Error(_)), "{command:?}: {reply:?}");
    }
    assert!(input.is_empty());
}

#[test]
fn released_entry_stays_released() {
    let [mut from, mut to] = [(); 2].map(|()| Keyspace {
        now_ms: 1_800_000_000_000,
        ..Keyspace::default()
    });
    for line in [
        "xadd s 1 f v",
        "xgroup create s g 0",
        "xnack s g fatal ids 1 1 force",
    ] {
        from.command(line);
    }
    for convert in [through_json, through_rdb] {
        restore(convert(from_keyspace(&mut from, "s")), &mut to);
        for query in ["xpending s g - + 9", "xinfo consumers s g"] {
            assert_eq!(to.command(query), from.command(query), "{query}");
        }
    }
}

#[test]
fn every_type_travels_from_each_source_to_each_sink() {
    let sources: [(&str, Source); 6] = [
        ("keyspace", from_keyspace),
        ("Redis server", from_redis_server),
        ("snapshot", from_snapshot),
        ("elements", |from, key| {
            through_elements(from_keyspace(from, key))
        }),
        ("JSON", |from, key| through_json(from_keyspace(from, key))),
        ("RDB", |from, key| through_rdb(from_keyspace(from, key))),
    ];
    let sinks: [(&str, Sink); 5] = [
        ("keyspace", restore),
        ("elements", |records, to| {
            restore(through_elements(records), to)
        }),
        ("JSON", |records, to| restore(through_json(records), to)),
        ("RDB", |records, to| restore(through_rdb(records), to)),
        ("pipe", pipe),
    ];
    let mut from = sample();
    for (source_name, source) in sources {
        let exported = KEYS.map(|(key, _)| source(&mut from, key));
        for (sink_name, sink) in sinks {
            let mut to = Keyspace {
                now_ms: NOW_MS,
                ..Keyspace::default()
            };
            let mut queries = Vec::new();
            for ((key, value_queries), records) in KEYS.iter().zip(&exported) {
                sink(records.clone(), &mut to);
                queries.extend(value_queries.iter().map(|it| (*it).to_owned()));
                queries.push(format!("pexpiretime {key}"));
            }
            if sink_name != "pipe" {
                queries.extend(STREAM_DETAILS.map(str::to_owned));
            }
            for query in queries {
                let (actual, expected) = (to.command(&query), from.command(&query));
                assert_eq!(actual, expected, "{source_name} to {sink_name}: {query}");
            }
        }
    }
}

#[test]
fn string_has_a_further_chunk_only_if_bytes_remain() {
    let mut keyspace = sample();
    let chunks =
        ["no-bytes", "one-chunk", "text"].map(|key| from_keyspace(&mut keyspace, key).len());
    assert_eq!(chunks, [1, 1, 4]);
}
