use std::cell::Cell;
use std::sync::Arc;

use bytes::Bytes;
use rkv_resp::Protocol;
use rkv_ring::slot::SLOTS;
use rkv_scripts::Scripts;
use rkv_storage::engines::memory::Memory;
use rkv_storage::store::direct::Direct;
use rkv_storage::{Batch, Faults, Store};
use rkv_types::store::key_layout::replot;
use rkv_types::{BlockCache, Entry, Format, KeyPrefix, ReadError, Table};

use super::*;
use crate::evaluate::{EvalContext, Evaluated, Source, evaluate_within};
use crate::store::overlay::StoredTable;
use crate::store::prefix_map::PrefixMap;

/// The number of elements in each large collection.
const ELEMENTS: usize = 6_000;
const MIB: usize = 1 << 20;

/// Parses commands separated by `;`. `N*word` repeats a word, and `#` in it stands for its index.
/// Words joined by `,` repeat together. `c^N` is a string of N characters, and `+` joins strings.
fn request(lines: &str) -> Request {
    let text = |word: &str| {
        let part = |part: &str| match part.split_once('^') {
            Some((text, count)) => text.repeat(count.parse().unwrap()),
            None => part.to_owned(),
        };
        match word.contains('^') {
            true => Bytes::from(String::from_iter(word.split('+').map(part))),
            false => Bytes::from(word.to_owned()),
        }
    };
    let words = |word: &str| {
        let repeated = word.split_once('*');
        let repeated = repeated.and_then(|(count, word)| Some((count.parse().ok()?, word)));
        let (count, word) = repeated.unwrap_or((1usize, word));
        let each = (0..count).map(|at| word.replace('#', &(at + 1).to_string()));
        Vec::from_iter(each.flat_map(|it| Vec::from_iter(it.split(',').map(text))))
    };
    let command = |line: &str| line.split_whitespace().flat_map(words).collect();
    Request {
        protocol: Protocol::Resp2,
        commands: lines.split(';').map(command).collect(),
        waits_ms: None,
    }
}

fn script(source: &str) -> Request {
    let mut request = request("eval x 0");
    request.commands[0][1] = source.to_owned().into();
    request
}

/// Counts the entries and the bytes that are read.
struct Counted<'a>(StoredTable<'a>, &'a Cell<(usize, usize)>);

impl Counted<'_> {
    fn count(&self, page: Result<Vec<Entry>, ReadError>) -> Result<Vec<Entry>, ReadError> {
        let (entries, bytes) = self.1.get();
        let found = page.iter().flatten();
        let more: usize = found.clone().map(|(_, value)| value.len()).sum();
        self.1.set((entries + found.count(), bytes + more));
        page
    }
}

impl Table for Counted<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ReadError> {
        let value = self.0.get(key)?;
        self.count(Ok(vec![(Bytes::new(), value.clone().unwrap_or_default())]))?;
        Ok(value)
    }

    fn range(&self, from: &[u8], to: &[u8], max: usize) -> Result<Vec<Entry>, ReadError> {
        self.count(self.0.range(from, to, max))
    }

    fn range_back(&self, from: &[u8], to: &[u8], max: usize) -> Result<Vec<Entry>, ReadError> {
        self.count(self.0.range_back(from, to, max))
    }

    fn next_slot(&self, place: KeyPrefix, slot: u16) -> Result<Option<u16>, ReadError> {
        self.0.next_slot(place, slot)
    }
}

struct Data {
    store: Direct,
    format: Format,
    last_id: u64,
    /// The entries and bytes that the last request read.
    read: Cell<(usize, usize)>,
}

impl Data {
    fn of(format: Format, lines: &[&str]) -> Data {
        let mut data = Data {
            store: Direct::new(Arc::new(Memory::new()), Faults::default()),
            format,
            last_id: 0,
            read: Cell::default(),
        };
        for line in lines {
            let evaluated = data.run(&request(line), &unlimited()).unwrap();
            assert!(!evaluated.is_error, "{:?}", evaluated.outcome.replies);
            let mut batch = Batch::default();
            for (key, value) in evaluated.outcome.writes {
                match value {
                    Some(value) => batch.put(replot(&key, 1), value),
                    None => batch.delete(replot(&key, 1)),
                }
            }
            data.store.apply(&batch).unwrap();
            data.last_id = evaluated.outcome.last_id;
        }
        data
    }

    fn run(&self, request: &Request, budget: &Budget) -> Result<Evaluated, String> {
        let setting = EvalContext {
            now_ms: 1_000,
            clock_offset: Default::default(),
            seed: 1,
            last_id: self.last_id,
            keys: 0,
            limits: Limits::default(),
            format: self.format,
            classes: Default::default(),
            group: (1, 1),
            index: 0,
            slots: (0, SLOTS),
            may_split: false,
            has_feeds: false,
            memory: Default::default(),
            is_no_touch: false,
            is_service_owned: false,
            import: crate::evaluate::import::ImportRole::None,
            mirror: Default::default(),
        };
        let prefix_map = PrefixMap::new(0..SLOTS, 1);
        let stored = StoredTable::new(&self.store, &prefix_map).metered(budget);
        self.read.take();
        let source = Source {
            accesses: None,
            node: None,
            subscribers: None,
            table: &Counted(stored, &self.read),
            stored,
            blocks: BlockCache::default(),
        };
        let mut scripts = Scripts::new(Default::default(), Default::default());
        evaluate_within(request, source, setting, Some(&mut scripts), budget)
    }
}

fn budget(steps: u64, bytes: usize) -> Budget {
    let time = Duration::from_secs(600);
    Budget::new(Allowance { steps, time, bytes }, clock)
}

/// Commands whose work depends on a count, a range or the number of keys.
const LONG_COMMANDS: &[&str] = &[
    // Keys and strings.
    "keys *",
    "scan 0 count 5000",
    "del 6000*k#",
    "unlink 6000*k#",
    "exists 6000*k#",
    "touch 6000*k#",
    "watch 6000*k#",
    "copy list other",
    "dump list",
    "dump hash",
    "memory usage set samples 0",
    "mget 6000*k#",
    "mget 20*big",
    "mset 6000*k#,v",
    "msetnx 6000*n#,v",
    "get huge",
    "getrange huge 0 -1",
    "msetex 6000 6000*k#,v px 100000",
    "digest huge",
    "lcs text text",
    "lcs text text len",
    "set other x^4000000",
    "setrange huge 4000000 x",
    "setbit huge 32000000 1",
    "bitfield huge set u8 32000000 1",
    "get sparse",
    "bitop not other sparse",
    "append huge x",
    "bitcount huge",
    "bitpos huge 1 -1",
    "bitop or other 20*big",
    "bitop and other big 20*k1",
    "pfadd hll 6000*e#",
    "pfcount 200*hll",
    "pfmerge other 200*hll",
    "publish news x^4000000",
    "echo x^4000000",
    // Patterns.
    "keys *+a^300+b",
    "sscan long-names 0 match *+a^300+b",
    "sscan long-names 0 match *[+b^300+]",
    // Hashes.
    "hgetall hash",
    "hkeys hash",
    "hvals hash",
    "hmget hash 6000*m#",
    "hset hash 6000*m#,w",
    "hdel hash 6000*m#",
    "hscan hash 0 count 6000",
    "hrandfield hash 6000",
    "hrandfield hash -6000 withvalues",
    "hrandfield small-hash -100000",
    "httl hash fields 6000 6000*m#",
    "hexpire hash 0 fields 6000 6000*m#",
    "hgetdel hash fields 6000 6000*m#",
    // Sets.
    "smembers set",
    "smismember set 6000*m#",
    "sadd set 6000*n#",
    "srem set 6000*m#",
    "spop set 1000",
    "srandmember set 1000",
    "srandmember set -80",
    "srandmember small-set -100000",
    "sscan set 0 count 6000",
    "sinter set set",
    "sintercard 2 set set",
    "sunion set set",
    "sunion 500*small-set",
    "sdiff set small-set",
    "sinterstore other set set",
    "sunionstore other set",
    "sdiffstore other set small-set",
    // Sorted sets.
    "zadd zset 6000*#,n#",
    "zrem zset 6000*m#",
    "zmscore zset 6000*m#",
    "zrange zset 0 -1 withscores",
    "zrevrange zset 0 -1",
    "zrangebyscore zset -inf +inf",
    "zrevrangebyscore zset +inf -inf",
    "zrangebylex lex - +",
    "zrevrangebylex lex + -",
    "zrangestore other zset 0 -1",
    "zremrangebyrank zset 1 -2",
    "zremrangebyscore zset 2 5999",
    "zremrangebylex lex (m1 +",
    "zpopmin zset 5999",
    "zpopmax zset 5999",
    "zmpop 1 zset min count 5999",
    "bzmpop 0 1 zset min count 5999",
    "zrandmember zset 6000",
    "zrandmember zset -100000",
    "zscan zset 0 count 6000",
    "zunion 2 zset set",
    "zinter 2 zset set",
    "zdiff 2 zset small-set",
    "zintercard 2 zset set",
    "zunionstore other 2 zset set",
    "zinterstore other 2 zset set",
    "zdiffstore other 2 zset small-set",
    "zunion 500 500*small-set",
    // Geospatial indexes.
    "geoadd geo 6000*11,11,n#",
    "geopos geo 6000*m#",
    "geohash geo 6000*m#",
    "geosearch geo fromlonlat 10 10 byradius 500 km count 1",
    "geosearchstore other geo fromlonlat 10 10 bybox 500 500 km",
    "georadius geo 10 10 500 km",
    "georadiusbymember geo m1 500 km",
    // Lists.
    "rpush list 6000*m#",
    "lrange list 0 -1",
    "lpop list 5999",
    "rpop list 5999",
    "lmpop 1 list left count 5999",
    "blmpop 0 1 list left count 5999",
    "blpop 6000*none# 0",
    "ltrim list 3000 3000",
    "lrem list 0 none",
    "lpos list none",
    "lpos list none rank -1",
    "linsert list before m6000 x",
    "sort list alpha limit 0 1",
    "sort_ro set by k* get k* alpha",
    "sort small-set by nosort 500*get,none",
    "sort zset by nosort store other",
    // Streams.
    "xrange stream - +",
    "xrevrange stream + -",
    "xread streams stream 0",
    "xreadgroup group new c streams stream >",
    "xreadgroup group old c streams stream 0",
    "xpending stream old - + 6000",
    "xack stream old 6000*#-0",
    "xclaim stream old d 0 6000*#-0",
    "xautoclaim stream old d 0 0 count 6000",
    "xgroup delconsumer stream old c",
    "xgroup destroy stream old",
    "xinfo stream stream full count 0",
    "xreadgroup group old d claim 0 streams stream >",
    "xnack stream old fail ids 6000 6000*#-0",
    "xackdel stream old ids 6000 6000*#-0",
    "xdelex stream delref ids 6000 6000*#-0",
    "xdel stream 6000*#-0",
    "xtrim stream maxlen 1",
    "xadd stream maxlen 1 * f v",
];

#[test]
#[ignore = "CI checks the current format"]
fn long_commands_stop_at_their_budget_in_format_1() {
    check_long_commands(Format::V1);
}

#[test]
#[ignore = "system tier: slow"]
fn long_commands_stop_at_their_budget_in_format_2() {
    check_long_commands(Format::V2);
}

fn check_long_commands(format: Format) {
    const STEPS: u64 = 2_000;
    let entries = (1..=ELEMENTS).map(|id| format!("xadd stream {id}-0 f v"));
    let data = Data::of(
        format,
        &[
            "mset 6000*k#,v big x^100000 huge x^4000000 a^2000 v text ab^400",
            "setrange sparse 4000000 x; pfadd hll a",
            "hset hash 6000*m#,v^40; hset small-hash a b",
            "sadd set 6000*m#; sadd small-set 100*m#; sadd long-names a^2000",
            "zadd zset 6000*#,m#; zadd lex 6000*0,m#; geoadd geo 6000*10.#,10,m#",
            "rpush list 6000*m#",
            &Vec::from_iter(entries).join(";"),
            "xgroup create stream new 0; xgroup create stream old 0",
            "xreadgroup group old c streams stream >",
        ],
    );
    let mut failures = Vec::new();
    for line in LONG_COMMANDS {
        let request = request(line);
        let small = budget(STEPS, 64 * MIB);
        let result = data.run(&request, &small);
        // The last page may exceed the budget.
        let (entries, _) = data.read.get();
        let has_stopped = result.is_err() && small.exceeded() == Some(Exceeded::Steps);
        // In format 2, these commands leave the elements to the sweeper.
        let sweeps = ["trim", "remrange", "maxlen", "destroy"];
        let is_cheap = format == Format::V2 && sweeps.iter().any(|word| line.contains(word));
        if !(has_stopped || is_cheap) || entries > 4_100 {
            failures.push(format!(
                "{line}: {} steps, {entries} entries",
                small.steps()
            ));
        }
        let evaluated = data.run(&request, &budget(u64::MAX, 64 * MIB));
        let evaluated = evaluated.unwrap_or_else(|error| panic!("{line}: {error}"));
        assert!(
            !evaluated.is_error,
            "{line}: {:?}",
            evaluated.outcome.replies
        );
        // The outcome fits exactly into a budget of its size.
        let bytes = evaluated.outcome.bytes();
        assert!(
            data.run(&request, &budget(u64::MAX, bytes - 1)).is_err(),
            "{line}"
        );
    }
    assert!(failures.is_empty(), "{failures:#?}");
}

#[test]
fn memory_is_refused_before_it_is_allocated() {
    let data = Data::of(
        Format::V2,
        &[
            "mset a x^300000 b x^300000; rpush list 100*x^300000; rpush ids 100*a",
            "sadd small-set 100*m#; hset hash f x^300000; setbit sparse 2400000 1",
        ],
    );
    for line in [
        "mget 1000*a",
        "mget 1000*a,b",
        "mget 1000*sparse",
        "lrange list 0 -1",
        "lpop list 100",
        "sort ids by nosort get *",
        "sort ids by nosort get * store other",
        "sort ids by nosort 10000*get,none",
        "hrandfield hash -1000 withvalues",
        "hmget hash 1000*f",
        "srandmember small-set -1000000",
        "sunion 10000*small-set",
        "zunion 10000 10000*small-set",
        "bitop or other 1000*a,b",
        "get a; get b; get a; get b",
        "copy list other",
        "lcs a b",
    ] {
        let error = data
            .run(&request(line), &budget(u64::MAX, MIB))
            .unwrap_err();
        assert!(error.contains("limits.request_bytes"), "{line}: {error}");
        let (_, bytes) = data.read.get();
        assert!(bytes <= 3 * MIB, "{line} read {bytes} bytes");
    }
}

#[test]
fn data_that_is_read_and_dropped_does_not_count() {
    let data = Data::of(Format::V2, &["mset 100*k#,x^60000; rpush list 30000*x^200"]);
    for line in [
        "exists 100*k#",
        "del 100*k#",
        "keys *",
        "scan 0 count 100",
        "lpos list none",
        "lrem list 0 none",
        "memory usage list samples 0",
    ] {
        let result = data.run(&request(line), &budget(u64::MAX, MIB));
        assert!(result.is_ok_and(|it| !it.is_error), "{line}");
        assert!(data.read.get().1 > 5 * MIB, "{line}");
    }
}

#[test]
fn script_is_charged_for_its_final_writes_and_its_messages() {
    let data = Data::of(Format::V2, &[]);
    let run = |body: &str| {
        let source = format!("local s = ('x'):rep(1e5) for i = 1, 5000 do {body} end");
        data.run(&script(&source), &budget(u64::MAX, MIB))
    };
    let overwritten = run("redis.call('set', 'k' .. i % 8, i < 100 and s or i)").unwrap();
    // Each key has a head, and deletes the segment of its long value.
    assert_eq!(overwritten.outcome.writes.len(), 2 * 8);
    assert!(overwritten.changed.len() < 4_096);
    for body in [
        "redis.call('set', i, s)",
        "redis.pcall('publish', 'news', s)",
    ] {
        let error = run(body).unwrap_err();
        assert!(error.contains("limits.request_bytes"), "{body}: {error}");
    }
}

#[test]
fn scripts_of_a_transaction_share_the_time_limit() {
    let limits = Limits {
        request_time: Duration::from_millis(20),
        ..Limits::default()
    };
    let mut request = script("redis.call('get', 'a') while true do end");
    request.commands = vec![request.commands.remove(0); 6];
    let data = Data::of(Format::V2, &[]);
    let error = data.run(&request, &full(&limits, false)).unwrap_err();
    assert!(error.contains("20 ms (limits.request_ms)"), "{error}");
    assert!(data.read.get().0 <= 1, "a second script started");
}

#[test]
fn batch_of_small_commands_fits_the_inline_budget() {
    let data = Data::of(Format::V2, &["zadd zset 6000*#,m#; hset hash 6000*m#,v"]);
    for line in [
        "set k# x^100",
        "incr n#",
        "hset hash m# w",
        "zadd zset 7# n#",
    ] {
        let lines = (0..512).map(|at| line.replace('#', &at.to_string()));
        let request = request(&Vec::from_iter(lines).join(";"));
        let limits = Limits::default();
        let budget = inline(
            &limits,
            limits.inline_steps + ordinary_steps(&limits, &request),
        );
        assert!(data.run(&request, &budget).is_ok(), "{line}");
    }
}
