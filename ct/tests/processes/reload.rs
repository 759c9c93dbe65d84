//! Changes of the configuration without a restart, and repeated failed logins.
//!
//! `rotation` replaces secrets and certificates. `reporting` shows the configuration in force.
//! `secret_usage` removes a secret that is still in use.

mod reporting;
mod rotation;
mod secret_usage;

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use rkv_client::Client;
use rkv_ct::processes::{Node, Processes, Redis, eventually, set_all};
use serde_json::{Value, json};
use tokio::runtime::Runtime;

use super::client_users::is_denied;

/// Returns the path of a file that belongs to `node`.
fn file_of(node: &Node, extension: &str) -> PathBuf {
    node.data().with_extension(extension)
}

/// Replaces the node's configuration file with these lines, in which keys are dotted.
fn configure(node: &Node, lines: &str) -> Result<()> {
    let text = format!("ring.partitions = 16\ntransfers.grace_s = 1\n{lines}\n");
    Ok(std::fs::write(file_of(node, "toml"), text)?)
}

/// Starts `count` single nodes, each after `prepare` has written its configuration.
fn start(count: usize, prepare: impl Fn(&mut Node) -> Result<()>) -> Result<Processes> {
    let mut cluster = Processes::start(0, "fjall", "batch")?;
    for number in 1..=count {
        let mut node = cluster.unstarted(&format!("node{number}"))?;
        node.config = file_of(&node, "toml");
        prepare(&mut node)?;
        node.start()?;
        cluster.nodes.push(node);
    }
    Ok(cluster)
}

fn reload(node: &Node, lines: &str) -> Result<Value> {
    configure(node, lines)?;
    node.cli(&["config", "reload"])
}

fn await_log(node: &Node, text: &str) -> Result<()> {
    eventually(text, || {
        std::fs::read_to_string(node.log()).is_ok_and(|log| log.contains(text))
    })
}

fn request(redis: &mut Redis, line: &str) -> Result<String> {
    Ok(redis.call(&line.split(' ').collect::<Vec<_>>())?.text())
}

/// Sends an HTTP request with `token`, and returns the connection.
fn send_token(node: &Node, token: &str) -> Result<TcpStream> {
    let mut stream = TcpStream::connect(("127.0.0.1", node.http))?;
    stream.set_read_timeout(Some(Duration::from_secs(60)))?;
    let head = format!("Host: localhost\r\nAuthorization: Bearer {token}\r\nConnection: close");
    stream.write_all(format!("GET /v1/databases HTTP/1.1\r\n{head}\r\n\r\n").as_bytes())?;
    Ok(stream)
}

fn read_status(mut stream: TcpStream) -> Result<u16> {
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    Ok(response.split(' ').nth(1).context("no status")?.parse()?)
}

#[test]
fn sighup_applies_the_log_level_and_the_connection_limit() -> Result<()> {
    let cluster = start(1, |node| configure(node, "limits.connections = 1"))?;
    let node = &cluster.nodes[0];
    let mut first = node.redis()?;
    ensure!(request(&mut first, "PING")? == "PONG");
    ensure!(
        node.redis()?
            .reply()?
            .text()
            .contains("max number of clients")
    );

    let lines = "limits.connections = 2\nlog.level = 'info,rkv_wire=debug'\n\
        log.format = 'json'\nnode.zone = 'a'";
    configure(node, lines)?;
    node.signal(Signal::SIGHUP)?;
    await_log(node, "applied limits.connections, log.level")?;
    await_log(node, "only after a restart: log.format")?;
    await_log(node, "node.zone is stored in the ring")?;
    ensure!(request(&mut node.redis()?, "PING")? == "PONG");
    ensure!(request(&mut first, "INFO clients")?.contains("maxclients:2"));
    drop(TcpStream::connect(("127.0.0.1", node.peer))?);
    await_log(node, "DEBUG")
}

#[test]
fn invalid_file_changes_nothing_and_other_layers_keep_their_precedence() -> Result<()> {
    let cluster = start(1, |node| {
        node.sets.push("limits.connections=50".to_owned());
        node.sets.push("cluster.expect=1".to_owned());
        node.secret = Some("from the environment".to_owned());
        configure(node, "redis.password = 'old'")
    })?;
    let node = &cluster.nodes[0];
    let valid = "redis.password = 'new'\nlimits.connections = 9\ncluster.secret = 'from the file'";
    for (mistake, words) in [
        ("log.levl = 'debug'", "did you mean `log.level`"),
        ("log.level = ", "syntax error at line"),
        ("http.token_file = '/nonexistent/token'", "cannot read"),
    ] {
        configure(node, &format!("{valid}\n{mistake}"))?;
        let (code, document) = node.cli_raw(&["config", "reload"])?;
        ensure!(
            code == Some(4) && document.to_string().contains(words),
            "{document}"
        );
        ensure!(request(&mut node.redis()?, "AUTH old")? == "OK");
    }
    let reloaded = reload(
        node,
        &format!("{valid}\nrequest.timeout_ms = 1\nlog.format = \"json\""),
    )?;
    ensure!(
        reloaded["applied"] == json!(["redis.password"]),
        "{reloaded}"
    );
    ensure!(
        reloaded["needs_restart"] == json!(["log.format"]),
        "{reloaded}"
    );
    let mut redis = node.redis()?;
    ensure!(request(&mut redis, "AUTH old")?.contains("WRONGPASS"));
    ensure!(request(&mut redis, "AUTH new")? == "OK");
    ensure!(request(&mut redis, "INFO clients")?.contains("maxclients:50"));
    Ok(())
}

#[test]
fn reloaded_users_apply_to_rust_clients_and_yield_to_stored_ones() -> Result<()> {
    let before = "redis.users = { ann = 'hers', bob = 'his', dan = 'configured' }";
    let cluster = start(1, |node| configure(node, before))?;
    let node = &cluster.nodes[0];
    let mut admin = node.redis()?;
    ensure!(request(&mut admin, "AUTH ann hers")? == "OK");
    ensure!(request(&mut admin, "ACL SETUSER dan resetpass >stored")? == "OK");
    let log_in = |user, password| {
        let builder = Client::builder().seeds([node.peer_address()]);
        builder
            .timeout(Duration::from_secs(30))
            .user(user, password)
            .build()
    };
    Runtime::new()?.block_on(async {
        let ann = log_in("ann", "hers").await?;
        ann.put("key", "1").await?;
        let after = "[redis.users]\n\
                     ann = { password = 'hers', rules = '~* +@read' }\n\
                     cat = { password = 'its', keyspace = 'strong' }\n\
                     dan = 'changed'";
        reload(node, after)?;
        ensure!(ann.get("key").await?.is_some() && is_denied(ann.put("key", "2").await));
        ensure!(log_in("bob", "his").await.is_err());
        ensure!(log_in("cat", "its").await?.get("key").await?.is_some());
        Ok(())
    })?;
    let mut redis = node.redis()?;
    ensure!(request(&mut redis, "AUTH dan changed")?.contains("WRONGPASS"));
    ensure!(request(&mut redis, "AUTH dan stored")? == "OK");
    ensure!(request(&mut redis, "EXISTS key")? == "1");
    // Database 0 of this user is another keyspace.
    ensure!(request(&mut redis, "AUTH cat its")? == "OK");
    ensure!(request(&mut redis, "EXISTS key")? == "0");
    Ok(())
}

#[test]
fn reloaded_transfer_rate_applies_to_a_running_handoff() -> Result<()> {
    let cluster = start(2, |node| configure(node, "transfers.bytes_per_s = 1000"))?;
    let (source, value) = (&cluster.nodes[0], "v".repeat(10_000));
    // This takes more than half an hour to transfer.
    let entries = (0..200).map(|number| (format!("key{number}"), value.clone()));
    set_all(&mut source.redis()?, entries)?;
    cluster.commit_joins()?;
    let (code, _) = source.cli_raw(&["cluster", "wait", "--timeout", "1s"])?;
    ensure!(code == Some(5), "{code:?}");
    for node in &cluster.nodes {
        let applied = json!(["transfers.bytes_per_s", "background.min_share"]);
        ensure!(reload(node, "background.min_share = 100")?["applied"] == applied);
    }
    cluster.settle()
}

/// Sends 150 different wrong credentials on as many connections, before it reads any reply.
/// `is_answered` returns whether a reply reveals that its guess was wrong.
fn expect_limited_guesses<T>(
    mut guess: impl FnMut(&str) -> Result<T>,
    is_answered: impl Fn(T) -> Result<bool>,
) -> Result<()> {
    let start = Instant::now();
    let pending = (0..150).map(|number| guess(&format!("wrong{number}")));
    let pending = pending.collect::<Result<Vec<T>>>()?;
    let mut answered = 0;
    for connection in pending {
        answered += u128::from(is_answered(connection)?);
    }
    let elapsed = start.elapsed();
    ensure!(
        elapsed.as_millis() >= answered.saturating_sub(20) * 100,
        "{answered} in {elapsed:?}"
    );
    ensure!(answered >= 70, "{answered}");
    Ok(())
}

#[test]
fn parallel_connections_do_not_bypass_the_limit_on_failed_logins() -> Result<()> {
    let secrets = "redis.password = 'right'\nhttp.token = 'right'";
    let cluster = start(1, |node| configure(node, secrets))?;
    let node = &cluster.nodes[0];
    let redis = || {
        let guess = |password: &str| {
            let mut redis = node.redis()?;
            redis.send(&["AUTH", password])?;
            Ok(redis)
        };
        expect_limited_guesses(guess, |mut it| Ok(it.reply()?.text().contains("WRONGPASS")))
    };
    std::thread::scope(|scope| {
        let redis = scope.spawn(redis);
        expect_limited_guesses(
            |token| send_token(node, token),
            |it| Ok(read_status(it)? == 401),
        )?;
        redis.join().expect("the thread does not panic")
    })?;
    ensure!(request(&mut node.redis()?, "AUTH right")? == "OK");
    ensure!(read_status(send_token(node, "right")?)? == 200);
    let log = std::fs::read_to_string(node.log())?;
    let lines = log.matches("too many failed logins").count();
    ensure!((1..=30).contains(&lines), "{lines} log lines");
    Ok(())
}

#[test]
fn repeated_wrong_secret_locks_out_no_other_client() -> Result<()> {
    const REPETITIONS: usize = 120;
    let keys = ["redis.password", "http.token", "cluster.client_secret"];
    let secrets = keys.map(|key| format!("{key} = 'right'\n")).concat();
    let cluster = start(1, |node| configure(node, &secrets))?;
    let (node, runtime) = (&cluster.nodes[0], Runtime::new()?);

    let mut pending = Vec::new();
    for _ in 0..REPETITIONS {
        let mut redis = node.redis()?;
        redis.send(&["AUTH", "old"])?;
        pending.push((redis, send_token(node, "old")?));
    }
    ensure!(request(&mut node.redis()?, "AUTH right")? == "OK");
    ensure!(read_status(send_token(node, "right")?)? == 200);
    for (mut redis, http) in pending {
        ensure!(redis.reply()?.text().contains("WRONGPASS"));
        ensure!(read_status(http)? == 401);
    }

    let builder = || {
        Client::builder()
            .seeds([node.peer_address()])
            .timeout(Duration::from_secs(60))
    };
    let clients = (0..REPETITIONS).map(|number| match number % 2 {
        0 => runtime.spawn(builder().secret("old").build()),
        _ => runtime.spawn(builder().user("default", "old").build()),
    });
    for client in Vec::from_iter(clients) {
        let result = runtime.block_on(client)?;
        ensure!(
            matches!(result, Err(rkv_client::Error::TurnedAway(_))),
            "{result:?}"
        );
    }
    runtime.block_on(builder().secret("right").build())?;

    let mut stream = TcpStream::connect(("127.0.0.1", node.http))?;
    stream.write_all(b"GET /metrics HTTP/1.0\r\nAuthorization: Bearer right\r\n\r\n")?;
    let metrics = std::io::read_to_string(stream)?;
    let count = |series: String| -> Result<usize> {
        let value = metrics.lines().find_map(|line| line.strip_prefix(&series));
        Ok(value.context(series)?.trim().parse()?)
    };
    for (listener, key) in ["redis", "http", "peer"].into_iter().zip(keys) {
        let label = format!("listener=\"listen.{listener}\"");
        let failures = |reason| format!("rkv_login_failures_total{{{label},reason=\"{reason}\"}}");
        ensure!(count(format!("rkv_logins_total{{{label},secret=\"{key}\"}}"))? > 0);
        ensure!(count(failures("wrong"))? >= REPETITIONS);
        ensure!(count(failures("refused"))? == 0);
    }
    Ok(())
}
