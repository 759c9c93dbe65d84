//! Tests that write commands that change nothing write nothing.

use rkv_resp::Reply;
use rkv_types::{Format, Limits};

use crate::common::metered::Metered;

const SETUP: &str = "SET v x; SADD s a; ZADD z 1 a; HSET h a 1; RPUSH l a; PFADD p a; \
    GEOADD geo 1 1 a; XADD x 1-0 f v; XGROUP CREATE x g $; XGROUP CREATECONSUMER x g c";

const UNCHANGING: &str = "SET v y NX; SET none y XX; SETNX v y; MSETNX v y; GETEX v; \
    GETEX v PERSIST; GETDEL none; SETBIT v 0 0; BITFIELD v GET u8 0; DEL none; PERSIST v; \
    EXPIRE v 5 XX; RENAMENX v s; RENAME v v; COPY v s; SADD s a; SREM s b; SPOP none; SPOP s 0; \
    SMOVE s none b; SINTERSTORE none s none; ZADD z 1 a; ZADD z GT 0 a; ZINCRBY z 0 a; ZREM z b; \
    ZPOPMIN none; ZPOPMIN z 0; ZREMRANGEBYSCORE z 2 3; ZREMRANGEBYRANK z 2 3; HSETNX h a 2; \
    HDEL h b; HPERSIST h FIELDS 1 a; HGETEX h FIELDS 1 a; RPOP none; LPUSHX none a; LREM l 0 b; \
    LTRIM l 0 -1; LINSERT l AFTER b c; LMOVE none l LEFT LEFT; SORT l ALPHA; PFADD p a; \
    GEOADD geo 1 1 a; XDEL x 2-0; XTRIM x MAXLEN 5; XACK x g 1-0; XGROUP CREATECONSUMER x g c";

fn prepared(packed_parts: usize) -> Metered {
    let limits = Limits {
        packed_parts,
        ..Limits::default()
    };
    let mut keyspace = Metered::new(Format::V2, limits);
    SETUP.split("; ").for_each(|line| drop(keyspace.run(line)));
    keyspace
}

#[test]
fn commands_without_effect_write_nothing() {
    for mut keyspace in [0, 128].map(prepared) {
        let writing = Vec::from_iter(UNCHANGING.split("; ").filter(|line| {
            let (reply, cost) = keyspace.measure(line);
            matches!(reply, Reply::Error(_)) || cost.written > 0
        }));
        assert!(writing.is_empty(), "{writing:?}");
    }
}

#[test]
fn idle_polls_update_the_seen_time_once_per_millisecond() {
    for line in [
        "XREADGROUP GROUP g c STREAMS x >",
        "XREADGROUP GROUP g c STREAMS x 0",
        "XAUTOCLAIM x g c 0 0",
    ] {
        let mut keyspace = prepared(128);
        for (elapsed_ms, writes) in [(0, false), (1, true), (0, false)] {
            keyspace.context.now_ms += elapsed_ms;
            assert_eq!(keyspace.measure(line).1.written > 0, writes, "{line}");
        }
        assert!(keyspace.measure(&line.replace(" c ", " new ")).1.written > 0);
    }
}
