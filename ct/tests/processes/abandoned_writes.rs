//! Writes that wait in the sockets of a paused node until their clients have given them up.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::time::Duration;

use anyhow::{Result, ensure};
use rkv_client::Client;
use rkv_ct::processes::{Node, Processes, use_production_timings};
use serde_json::json;
use tokio::runtime::Runtime;
use tokio::task::JoinSet;

const KEYS: usize = 30;
const LONG: Duration = Duration::from_secs(60);
/// Longer than the shortest stall that a node detects, and shorter than the silence after which a
/// client closes its connection or resends a write to a Raft keyspace.
const SHORT: Duration = Duration::from_millis(900);

/// Sends `request` and closes the sending side, which the node cannot tell from a full close.
fn send_and_close(port: u16, request: &str) -> Result<TcpStream> {
    let mut stream = TcpStream::connect(("127.0.0.1", port))?;
    stream.set_read_timeout(Some(LONG))?;
    stream.write_all(request.as_bytes())?;
    stream.shutdown(Shutdown::Write)?;
    Ok(stream)
}

fn read_until_closed(mut stream: TcpStream) -> String {
    let mut output = Vec::new();
    // The node may reset the connection.
    drop(stream.read_to_end(&mut output));
    String::from_utf8_lossy(&output).into_owned()
}

fn http_put(key: &str, value: &str) -> String {
    let body = json!({"key": key, "value": value}).to_string();
    let length = body.len();
    format!(
        "POST /v1/kv/put HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\n\
         Content-Length: {length}\r\n\r\n{body}"
    )
}

async fn connect(node: &Node) -> Result<Client> {
    let builder = Client::builder().seeds([node.peer_address()]);
    Ok(builder.timeout(LONG).build().await?)
}

/// Puts all keys concurrently, and returns the number of unknown outcomes.
async fn put_all(client: &Client, keys: &[String], value: &'static str) -> usize {
    let mut puts = JoinSet::new();
    for key in keys {
        let (client, key) = (client.clone(), key.clone());
        puts.spawn(async move { client.put(key, value).await });
    }
    let errors = puts.join_all().await.into_iter().filter_map(Result::err);
    errors.filter(|error| error.was_maybe_applied()).count()
}

async fn expect_new(client: &Client, keys: &[String]) -> Result<()> {
    for key in keys {
        let value = client.get(key).await?;
        ensure!(value == Some("new".into()), "{key} is {value:?}");
    }
    Ok(())
}

#[test]
fn rust_writes_that_a_paused_node_reads_late_replace_nothing() -> Result<()> {
    let cluster = Processes::cluster(3, "memory")?;
    let keys: Vec<String> = (0..KEYS).map(|number| format!("key{number}")).collect();
    Runtime::new()?.block_on(async {
        let client = connect(&cluster.nodes[0]).await?;
        for keyspace in ["default", "strong"] {
            let client = client.keyspace(keyspace);
            ensure!(put_all(&client, &keys, "first").await == 0);
            let leader = client.raft("strong").leader().await?;
            let paused = cluster.nodes.iter().find(|node| {
                leader
                    .as_ref()
                    .is_some_and(|name| name.as_str() == node.name)
            });
            let paused = paused.unwrap_or(&cluster.nodes[0]);
            paused.pause()?;
            ensure!(put_all(&client.within(SHORT), &keys, "old").await > 0);
            ensure!(put_all(&client, &keys, "new").await == 0);
            paused.resume()?;
            cluster.await_connected()?;
            cluster.settle()?;
            expect_new(&client, &keys).await?;
        }
        Ok(())
    })
}

#[test]
fn paused_node_executes_no_request_of_a_closed_redis_or_http_connection() -> Result<()> {
    use_production_timings();
    let cluster = Processes::cluster(3, "memory")?;
    let paused = &cluster.nodes[2];
    let mut waiting = paused.redis()?;
    Runtime::new()?.block_on(async {
        let client = connect(&cluster.nodes[0]).await?;
        paused.pause()?;
        let redis = send_and_close(paused.redis, "SET redis old\r\n")?;
        let http = send_and_close(paused.http, &http_put("http", "old"))?;
        waiting.send(&["SET", "waiting", "value"])?;
        ensure!(!waiting.is_readable_within(SHORT)?);
        cluster.nodes[0].cli(&["put", "http", "new"])?;
        paused.resume()?;

        let reply = read_until_closed(redis);
        ensure!(reply.starts_with("-TRYAGAIN"), "{reply}");
        ensure!(read_until_closed(http).is_empty());
        ensure!(waiting.reply()?.text() == "OK");
        cluster.settle()?;
        ensure!(paused.redis()?.call(&["EXISTS", "redis"])?.text() == "0");
        expect_new(&client, &["http".to_owned()]).await
    })
}
