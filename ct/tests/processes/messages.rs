//! Pub/Sub and scripts with clients on different nodes.

use anyhow::{Result, ensure};
use rkv_ct::processes::{Processes, Redis, Reply, eventually};

pub(super) fn texts(reply: &Reply) -> Vec<String> {
    match reply {
        Reply::Array(all) => all.iter().map(Reply::text).collect(),
        one => vec![one.text()],
    }
}

pub(super) fn strong(port: u16) -> Result<Redis> {
    let mut redis = Redis::connect(port)?;
    ensure!(redis.call(&["SELECT", "1"])?.text() == "OK");
    Ok(redis)
}

/// Also verifies that messages published by scripts are delivered, and that statistics name the
/// command that the client sent.
#[test]
fn scripts_keep_their_order_in_a_pipeline() -> Result<()> {
    let cluster = Processes::start(1, "memory", "batch")?;
    let port = cluster.nodes[0].redis;
    let (mut redis, mut listener) = (strong(port)?, strong(port)?);
    listener.call(&["SUBSCRIBE", "news"])?;
    let script = "local n = redis.call('INCR', 'n') redis.call('PUBLISH', 'news', n) return n";
    let digest = redis.call(&["SCRIPT", "LOAD", script])?.text();
    let unknown = "0".repeat(40);
    redis.call(&["CONFIG", "SET", "slowlog-log-slower-than", "0"])?;
    let commands: [&[&str]; 7] = [
        &["INCR", "n"],
        &["EVALSHA", &digest, "0"],
        &["EVAL", script, "0"],
        &["EVALSHA", &unknown, "0"],
        &["EVALSHA_RO", &digest, "0"],
        &["EVALSHA", &digest, "0"],
        &["GET", "n"],
    ];
    let commands = commands.map(|args| args.iter().map(|&arg| arg.to_owned()).collect());
    let replies = Vec::from_iter(redis.pipeline(&commands)?.iter().map(Reply::text));
    let expected = ["1", "2", "3", "NOSCRIPT", "read-only", "4", "4"];
    let is_right = |(reply, expected): (&String, &str)| reply.contains(expected);
    ensure!(replies.iter().zip(expected).all(is_right), "{replies:?}");
    for number in ["2", "3", "4"] {
        ensure!(texts(&listener.reply()?) == ["message", "news", number]);
    }
    let counted = redis.call(&["INFO", "commandstats"])?.text();
    ensure!(counted.contains("cmdstat_evalsha:calls=3,"), "{counted}");
    let Reply::Array(slow) = redis.call(&["SLOWLOG", "GET", "20"])? else {
        anyhow::bail!("SLOWLOG GET answers no array");
    };
    let names_digest = |entry: &&Reply| matches!(entry, Reply::Array(parts) if texts(&parts[3]).get(1) == Some(&digest));
    ensure!(slow.iter().filter(names_digest).count() == 3, "{slow:?}");
    Ok(())
}

/// Also verifies that writes made before a message are readable when it arrives.
#[test]
fn subscribers_on_all_nodes_receive_messages_from_any_node() -> Result<()> {
    let cluster = Processes::cluster(3, "memory")?;
    let port = |node: usize| cluster.nodes[node].redis;
    let mut listeners = Vec::new();
    for node in 0..3 {
        let mut redis = strong(port(node))?;
        redis.call(&["SUBSCRIBE", "news"])?;
        redis.call(&["SSUBSCRIBE", "news"])?;
        listeners.push(redis);
    }
    let mut publisher = strong(port(0))?;
    let counted = texts(&publisher.call(&["PUBSUB", "NUMSUB", "news", "none"])?);
    ensure!(counted == ["news", "3", "none", "0"], "{counted:?}");
    ensure!(texts(&publisher.call(&["PUBSUB", "CHANNELS"])?) == ["news"]);
    ensure!(publisher.call(&["PUBLISH", "news", "plain"])?.text() == "3");
    ensure!(publisher.call(&["SPUBLISH", "news", "sharded"])?.text() == "3");
    publisher.call(&["MULTI"])?;
    publisher.call(&["SET", "result", "done"])?;
    publisher.call(&["PUBLISH", "news", "together"])?;
    publisher.call(&["GET", "result"])?;
    let result = texts(&publisher.call(&["EXEC"])?);
    ensure!(result == ["OK", "3", "done"], "{result:?}");
    let script =
        "redis.call('SET', 'script', 'done') redis.call('PUBLISH', 'news', ARGV[1]) return 1";
    publisher.call(&["EVAL", script, "0", "script"])?;
    let behind = ["SET behind done", "PUBLISH news behind"];
    let behind = behind.map(|line| line.split(' ').map(str::to_owned).collect());
    ensure!(publisher.pipeline(&behind)?[1].text() == "3");
    let expected = [
        ("message", "plain"),
        ("smessage", "sharded"),
        ("message", "together"),
        ("message", "script"),
        ("message", "behind"),
    ];
    for (node, listener) in listeners.iter_mut().enumerate() {
        for (kind, text) in expected {
            let received = texts(&listener.reply()?);
            ensure!(
                received == [kind, "news", text],
                "node {node}: {received:?}"
            );
            if ["script", "behind"].contains(&text) {
                let found = strong(port(node))?.call(&["GET", text])?.text();
                ensure!(
                    found == "done",
                    "node {node} reads {found:?} after message {text}"
                );
            }
        }
    }
    Ok(())
}

#[test]
fn script_show_returns_the_source_on_every_node() -> Result<()> {
    let cluster = Processes::cluster(2, "memory")?;
    let mut first = cluster.nodes[0].redis()?;
    let digest = first.call(&["SCRIPT", "LOAD", "return 1"])?.text();
    for node in &cluster.nodes {
        let mut redis = node.redis()?;
        let source = redis.call(&["SCRIPT", "SHOW", &digest.to_uppercase()])?;
        ensure!(source.text() == "return 1", "{source:?}");
        let unknown = redis.call(&["SCRIPT", "SHOW", &"0".repeat(40)])?;
        ensure!(unknown.text().starts_with("NOSCRIPT"), "{unknown:?}");
    }
    Ok(())
}

#[test]
fn loaded_script_survives_the_loss_of_its_node() -> Result<()> {
    let mut cluster = Processes::cluster(3, "fjall")?;
    strong(cluster.nodes[1].redis)?.call(&["SET", "a", "b"])?;
    cluster.settle()?;
    let script = "return redis.call('GET', KEYS[1])";
    let loaded = cluster.nodes[0]
        .redis()?
        .call(&["SCRIPT", "LOAD", script])?;
    let digest = loaded.text();
    let run = |port| -> Result<String> {
        Ok(strong(port)?.call(&["EVALSHA", &digest, "1", "a"])?.text())
    };
    ensure!(run(cluster.nodes[2].redis)? == "b");
    cluster.nodes[0].kill()?;
    for node in &cluster.nodes[1..] {
        let result = run(node.redis)?;
        ensure!(result == "b", "{}: {result}", node.name);
    }
    cluster.nodes[0].start()?;
    eventually("it finds the script again", || {
        run(cluster.nodes[0].redis).is_ok_and(|result| result == "b")
    })
}
