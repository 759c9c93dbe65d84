//! Keyspace events of database 1.

use anyhow::{Result, ensure};
use rkv_ct::processes::{Processes, Redis, eventually};
use rkv_ct::replies::server::RedisServer;

use super::messages::{strong, texts};

const SETTING: &str = "notify-keyspace-events";

/// Write commands, including those that change nothing, fail, create a key or empty it.
const COMMANDS: &str = "
    SET a 1; SET a 2 NX; SET a 2 XX EX 100; SET a 3 KEEPTTL; PERSIST a; PERSIST a; SETEX b 100 ex; PSETEX b 100000 1; SETNX b 1; GETSET b 2;
    MSET a 1 c 2 c 3; MSETNX a 1 d 1; INCR a; DECRBY d 2; INCRBYFLOAT a 0.5; INCR a; APPEND a x; SETRANGE a 1 y; GET a; GETEX a; GETEX a EX 100;
    GETEX a PERSIST; EXPIRE a 100; EXPIRE a 50 GT; EXPIRE none 5; EXPIRE a -1; GETDEL b; RENAME c e; RENAMENX e d; RENAME e d; COPY d e; COPY d e;
    COPY d e REPLACE; DEL d none d; UNLINK e; SETBIT b 1 1; BITFIELD b SET u4 0 9; BITOP NOT c b; BITOP AND c none; PFADD p a; PFADD p a; PFMERGE q p;
    HSET h f 1; HSET h f 1; HMSET h g 1; HSETNX h f 2; HINCRBY h f 1; HINCRBYFLOAT h f 1; HDEL h no; LPUSH h a; HDEL h f g;
    LPUSHX l a; RPUSH l 1 2 3 4 5 6 7 8 9; LPUSHX l 0; LPOP l; RPOP l; LSET l 0 5; LINSERT l BEFORE 2 7; LINSERT l BEFORE no 7; LREM l 1 7; LREM l 1 no;
    LTRIM l 0 -1; LTRIM none 0 1; SORT l; SORT l STORE m; SORT none STORE m; RPOPLPUSH l m; LMOVE m l LEFT RIGHT; LMOVE l l LEFT RIGHT;
    BLMOVE l m RIGHT LEFT 1; BRPOPLPUSH l m 1; BLPOP none m 1; BRPOP m l 1; LMPOP 2 none l LEFT; BLMPOP 1 1 l RIGHT COUNT 2; LTRIM l 1 0;
    SADD s a b c; SADD s a; SREM s a; SREM s a; SMOVE s t b; SADD s b; SMOVE s t b; SMOVE s t no; SUNIONSTORE u s t; SDIFFSTORE u s t; SINTERSTORE u s t; SPOP s; SPOP t 5;
    ZADD z 1 a 2 b 3 c 4 d 5 e 6 f 7 g 8 h; ZADD z 1 a; ZADD z XX 1 no; ZADD z INCR 1 h; ZINCRBY z 1 h; ZREM z a; ZREM z a; ZUNIONSTORE y 1 z;
    ZRANGESTORE y z 0 1; ZINTERSTORE y 2 z none; ZDIFFSTORE y 1 z; ZPOPMIN z; BZPOPMAX none z 1; ZMPOP 1 z MIN; BZMPOP 1 1 z MAX;
    ZREMRANGEBYSCORE z 50 60; ZREMRANGEBYSCORE z 4 4; ZREMRANGEBYRANK z 0 0; ZREMRANGEBYLEX z - +;
    GEOADD g 13 38 a; GEORADIUS g 13 38 5 km; GEORADIUS g 13 38 5 km STORE y; GEOSEARCHSTORE y g FROMMEMBER a BYRADIUS 1 km;
    XADD x 1 f v; XADD x 2 f v; XADD x MAXLEN 2 3 f v; XTRIM x MAXLEN 5; XTRIM x MAXLEN 1; XDEL x 9; XDEL x 3; XSETID x 7; XGROUP CREATE x g 0;
    XGROUP SETID x g 1; XGROUP CREATECONSUMER x g c; XGROUP DELCONSUMER x g c;
    XADD x 8 f v; XREADGROUP GROUP g d STREAMS x >; XREADGROUP GROUP g d STREAMS x 0; XCLAIM x g e 0 8; XAUTOCLAIM x g f 0 0;
    XGROUP DESTROY x g; XGROUP DESTROY x g;
    MULTI; SET a 1; DEL a; EXEC; EVAL redis.call('set','a',1)redis.call('del','a') 0; FLUSHDB";

/// Returns the events that a subscriber receives for each of the [`COMMANDS`].
fn received(port: u16, classes: &str) -> Result<Vec<(&'static str, Vec<String>)>> {
    let (mut writer, mut marker, mut listener) = (strong(port)?, strong(port)?, strong(port)?);
    ensure!(writer.call(&["CONFIG", "SET", SETTING, classes])?.text() == "OK");
    listener.call(&["PSUBSCRIBE", "*"])?;
    let mut all = Vec::new();
    for command in COMMANDS.split(';') {
        writer.call(&command.split_whitespace().collect::<Vec<_>>())?;
        // Once a later log entry is applied, all events of this one have been published.
        marker.call(&["DEL", "none"])?;
        marker.call(&["PUBLISH", "the", "end"])?;
        let mut events = Vec::new();
        while events.last().is_none_or(|last| last != "the end") {
            events.push(next(&mut listener)?);
        }
        all.push((command, events));
    }
    Ok(all)
}

/// Returns the channel and the payload of the next message.
fn next(listener: &mut Redis) -> Result<String> {
    Ok(texts(&listener.reply()?)[2..].join(" "))
}

#[test]
#[cfg_attr(not(has_redis), ignore = "needs redis-server")]
fn events_match_those_of_redis() -> Result<()> {
    let cluster = Processes::start(1, "memory", "batch")?;
    let redis = RedisServer::start_with(&[])?;
    let mut listener = strong(cluster.nodes[0].redis)?;
    listener.call(&["CONFIG", "SET", SETTING, "Em"])?;
    listener.call(&["PSUBSCRIBE", "*"])?;
    let mut reader = strong(cluster.nodes[0].redis)?;
    reader.call(&["SET", "here", "1"])?;
    reader.call(&["MGET", "here", "gone"])?;
    ensure!(next(&mut listener)? == "__keyevent@1__:keymiss gone");
    reader.call(&["DEL", "here"])?;
    drop(listener);
    for classes in ["KAn", "Eg$s", "KEls", "Ezl$", "Eh", "A", ""] {
        let ours = received(cluster.nodes[0].redis, classes)?.into_iter();
        let both = ours.zip(received(redis.port, classes)?);
        let different: Vec<_> = both.filter(|(ours, theirs)| ours != theirs).collect();
        ensure!(different.is_empty(), "{classes}: {different:?}");
    }
    Ok(())
}

#[test]
fn every_node_publishes_each_event_once_across_leader_changes() -> Result<()> {
    let mut cluster = Processes::cluster(3, "fjall")?;
    let mut first = strong(cluster.nodes[0].redis)?;
    first.call(&["SET", "before", "1"])?;
    ensure!(
        first
            .call(&["CONFIG", "SET", SETTING, "E?"])?
            .text()
            .contains("Invalid event class")
    );
    first.call(&["CONFIG", "SET", SETTING, "Ex$"])?;
    for victim in 0..3 {
        super::strong::wait_for_voters(&cluster)?;
        for node in &cluster.nodes {
            let mut redis = strong(node.redis)?;
            eventually("each node has the setting", || {
                let got = redis.call(&["CONFIG", "GET", SETTING]);
                got.is_ok_and(|got| texts(&got) == [SETTING, "$xE"])
            })?;
        }
        cluster.nodes[victim].kill()?;
        let [one, other] = [1, 2].map(|next| cluster.nodes[(victim + next) % 3].redis);
        let mut listeners = [strong(one)?, strong(other)?];
        for listener in &mut listeners {
            listener.call(&["PSUBSCRIBE", "*"])?;
        }
        let mut writer = strong(one)?;
        // The reply proves that there is a leader again.
        writer.call(&["DEL", "none"])?;
        writer.call(&["SET", "session", "1", "PX", "50"])?;
        for listener in &mut listeners {
            let received = [next(listener)?, next(listener)?];
            ensure!(
                received
                    == [
                        "__keyevent@1__:set session",
                        "__keyevent@1__:expired session"
                    ],
                "{received:?}"
            );
        }
        cluster.nodes[victim].start()?;
    }
    Ok(())
}

#[test]
fn joining_node_adopts_the_setting_of_the_cluster_although_its_own_is_later() -> Result<()> {
    let cluster = Processes::start(2, "memory", "batch")?;
    for (node, classes) in cluster.nodes.iter().zip(["Ex", "KEA"]) {
        let reply = node.redis()?.call(&["CONFIG", "SET", SETTING, classes])?;
        ensure!(reply.text() == "OK");
    }
    cluster.join()?;
    // The joining node comes first, so that its setting has had the chance to spread.
    for node in cluster.nodes.iter().rev() {
        let mut redis = node.redis()?;
        eventually("each node has the cluster's setting", || {
            let got = redis.call(&["CONFIG", "GET", SETTING]);
            got.is_ok_and(|got| texts(&got) == [SETTING, "xE"])
        })?;
    }
    Ok(())
}
