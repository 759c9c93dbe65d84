//! A job queue that writes to the source continuously, and a reader of whole datasets.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use rkv_ct::processes::{Redis, Reply};

const ADD: &str = "local id = redis.call('incr', 'jobs:id')
    redis.call('hset', 'job:' .. id, 'data', ARGV[1], 'attempts', 0)
    if id % 3 == 0 then redis.call('zadd', 'delayed', id, id) else redis.call('lpush', 'wait', id) end
    redis.call('xadd', 'events', 'maxlen', '~', 150, 'limit', 1000, '*', 'added', id)
    return id";
const WORK: &str = "local due = redis.call('zpopmin', 'delayed')[1]
    if due then redis.call('lpush', 'wait', due) end
    local id = redis.call('rpoplpush', 'wait', 'active')
    if not id then return end
    redis.call('set', 'lock:' .. id, 1, 'px', 30)
    redis.call('hincrby', 'job:' .. id, 'attempts', 1)
    redis.call('lrem', 'active', 1, id)
    redis.call('zadd', 'completed', redis.call('time')[2], id)
    redis.call('expire', 'job:' .. id, 3600)
    local read = redis.call('xreadgroup', 'group', 'audit', 'c', 'count', 1, 'streams', 'events', '>')
    if read and id % 2 == 0 then redis.call('xack', 'events', 'audit', read[1][2][1][1]) end";

/// Rarer commands, in which `#` stands for the round. Not every server has them all.
const OCCASIONAL: [&str; 7] = [
    "SET renewed:# 1 PX 20;INCR renewed:#;PERSIST renewed:#;PUBLISH news #",
    "RPUSH moved:# a b;EXPIRE moved:# 3600;MOVE moved:# 2;COPY completed completed DB 2 REPLACE",
    "MULTI;INCR both;SELECT 3;INCR both;APPEND log #;SELECT 0;EXEC",
    "SADD tags a# b# c#;SPOP tags 2;INCRBYFLOAT float 0.1;SETRANGE text # x;GEOADD places 1 2 #",
    "HSET fields f# 1 g# 1 h# 1;HEXPIRE fields 3600 NX FIELDS 1 f#;HPEXPIRE fields 20 FIELDS 1 g#;\
     HINCRBYFLOAT fields f# 0.5;HSETEX fields EX 3600 FIELDS 1 i# 1;HGETDEL fields FIELDS 1 h#",
    "MSETEX 2 m:# 1 n:# 2 EX 3600;SET m:# 3 IFEQ 1;DELEX n:# IFEQ 2;DELIFEQ n:# 2;INCREX count",
    "XGROUP CREATE acks a 0 MKSTREAM;XGROUP CREATE acks b 0;XADD acks #-1 f 1;XADD acks #-2 f 1;\
     XADD acks KEEPREF #-3 f 1;XADD acks IDMP p # #-4 f 1;XREADGROUP GROUP a c STREAMS acks >;\
     XREADGROUP GROUP b c STREAMS acks >;XACK acks b #-2;XACKDEL acks a ACKED IDS 2 #-1 #-2;\
     XDELEX acks DELREF IDS 1 #-3;XACKDEL acks a IDS 2 #-1 #-9",
];

/// Sends commands that are separated by semicolons, and returns the last reply.
pub(super) fn run(redis: &mut Redis, lines: &str) -> Result<String> {
    let words = |line: &str| line.split(' ').map(str::to_owned).collect();
    let replies = redis.pipeline(&Vec::from_iter(lines.split(';').map(words)))?;
    Ok(replies.last().map(Reply::text).unwrap_or_default())
}

/// A thread that adds and processes jobs until it is dropped.
pub(super) struct Queue {
    added: Arc<AtomicU64>,
    is_stopped: Arc<AtomicBool>,
    thread: Option<JoinHandle<Result<()>>>,
}

impl Queue {
    pub(super) fn start(mut redis: Redis) -> Result<Queue> {
        run(&mut redis, "XGROUP CREATE events audit 0 MKSTREAM")?;
        let (added, is_stopped) = (Arc::<AtomicU64>::default(), Arc::<AtomicBool>::default());
        let (count, stop) = (added.clone(), is_stopped.clone());
        let thread = std::thread::spawn(move || {
            for round in (1..).take_while(|_| !stop.load(Ordering::Relaxed)) {
                let add = redis.call(&["EVAL", ADD, "0", &round.to_string()])?;
                count.fetch_add(matches!(add, Reply::Integer(_)).into(), Ordering::Relaxed);
                for reply in [add, redis.call(&["EVAL", WORK, "0"])?] {
                    let is_failure =
                        matches!(&reply, Reply::Error(it) if !it.contains("NOREPLICAS"));
                    ensure!(!is_failure, "{reply:?}");
                }
                if let Some(lines) = OCCASIONAL.get(round % 20) {
                    run(&mut redis, &lines.replace('#', &round.to_string()))?;
                }
                // On a loaded machine, the queue slows down instead of outrunning the importer.
                if round % 8 == 0 {
                    run(&mut redis, "WAIT 1 2000")?;
                }
                std::thread::park_timeout(Duration::from_millis(5));
            }
            Ok(())
        });
        let thread = Some(thread);
        Ok(Queue {
            added,
            is_stopped,
            thread,
        })
    }

    /// Returns the number of jobs that the source has acknowledged.
    pub(super) fn added(&self) -> u64 {
        self.added.load(Ordering::Relaxed)
    }

    pub(super) fn stop(&mut self) -> Result<()> {
        self.is_stopped.store(true, Ordering::Relaxed);
        let result = self.thread.take().map_or(Ok(Ok(())), JoinHandle::join);
        result.map_err(|_| anyhow!("the queue panicked"))?
    }
}

impl Drop for Queue {
    fn drop(&mut self) {
        let _ = self.stop();
    }
}

fn items(reply: Reply) -> Vec<Reply> {
    match reply {
        Reply::Array(items) => items,
        _ => Vec::new(),
    }
}

fn flat(reply: Reply) -> Vec<String> {
    match reply {
        Reply::Array(items) => items.into_iter().flat_map(flat).collect(),
        other => vec![other.text()],
    }
}

/// Returns the expiry time and the contents of each key in the databases that the queue uses.
pub(super) fn dataset(redis: &mut Redis) -> Result<BTreeMap<String, Vec<String>>> {
    let mut all = BTreeMap::new();
    for database in ["0", "2", "3"] {
        redis.call(&["SELECT", database])?;
        let keys = flat(redis.call(&["KEYS", "*"])?);
        let mut for_each = |lines: Vec<String>| {
            let words = |line: &String| line.split(' ').map(str::to_owned).collect();
            redis.pipeline(&Vec::from_iter(lines.iter().map(words)))
        };
        let kinds = for_each(keys.iter().map(|key| format!("TYPE {key}")).collect())?;
        let times = for_each(
            keys.iter()
                .map(|key| format!("PEXPIRETIME {key}"))
                .collect(),
        )?;
        let read = |(key, kind): (&String, &Reply)| match &*kind.text() {
            "list" => format!("LRANGE {key} 0 -1"),
            "set" => format!("SMEMBERS {key}"),
            "zset" => format!("ZRANGE {key} 0 -1 WITHSCORES"),
            "hash" => format!("HGETALL {key}"),
            "stream" => format!("XRANGE {key} - +"),
            _ => format!("GET {key}"),
        };
        let values = for_each(keys.iter().zip(&kinds).map(read).collect())?;
        for (((key, kind), time), value) in keys.iter().zip(kinds).zip(times).zip(values) {
            let mut parts = details(redis, key, &kind.text(), flat(value))?;
            parts.extend([kind.text(), time.text()]);
            all.insert(format!("{database}/{key}"), parts);
        }
    }
    redis.call(&["SELECT", "0"])?;
    Ok(all)
}

/// Sorts the parts of an unordered value, and adds field TTLs and the state of consumer groups.
fn details(
    redis: &mut Redis,
    key: &str,
    kind: &str,
    mut parts: Vec<String>,
) -> Result<Vec<String>> {
    match kind {
        "set" => parts.sort(),
        "hash" => {
            let mut fields = Vec::from_iter(parts.chunks(2).map(|pair| pair.join("=")));
            for (field, pair) in fields
                .iter_mut()
                .zip(parts.chunks(2))
                .filter(|_| key == "fields")
            {
                let time = items(redis.call(&["HPEXPIRETIME", key, "FIELDS", "1", &pair[0]])?);
                *field += &time.first().map_or("-1".to_owned(), Reply::text);
            }
            fields.sort();
            parts = fields;
        }
        "stream" => {
            for group in items(redis.call(&["XINFO", "GROUPS", key])?) {
                // The name, the number of pending entries and the last ID.
                let group = flat(group);
                parts.extend([1, 5, 7].map(|at| group[at].clone()));
                let pending = redis.call(&["XPENDING", key, &group[1], "-", "+", "1000000"])?;
                let without_idle_time =
                    |entry| [0, 1, 3].map(|at| flat(Reply::clone(entry))[at].clone());
                parts.extend(items(pending).iter().flat_map(without_idle_time));
            }
        }
        _ => {}
    }
    Ok(parts)
}
