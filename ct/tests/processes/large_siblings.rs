//! Keys whose siblings exceed a reply or the limit of puts, on every path that reads or moves them.

use std::path::Path;

use anyhow::{Context, Result, bail, ensure};
use rkv_ct::processes::{Node, Processes, Reply};
use serde_json::{Value, json};

use super::own_services::client;
use super::redis_users::expect;
use super::salvage::sample::salvage;

/// Seven of these fit in a reply.
const VALUE_BYTES: usize = 4_500_000;
const LETTERS: &str = "abcdefghi";

fn text(path: &Path) -> Result<&str> {
    path.to_str().context("the path is not UTF-8")
}

/// Returns the first letter of each value, after checking its length.
fn letters<T: AsRef<[u8]>>(values: impl IntoIterator<Item = T>) -> Result<String> {
    let letter = |value: T| {
        ensure!(value.as_ref().len() == VALUE_BYTES);
        Ok(char::from(value.as_ref()[0]))
    };
    values.into_iter().map(letter).collect()
}

/// Returns the values of `cart` and their context, and the number of pages.
fn read_in_pages(node: &Node) -> Result<(Vec<String>, String, usize)> {
    let (mut redis, mut all, mut context) = (node.keyspace("carts")?, Vec::new(), String::new());
    for pages in 1..10 {
        let reply = redis.call(&["RKV.GET", "cart", "EXCEPT", &context])?;
        let Reply::Array(items) = &reply else {
            bail!("RKV.GET: {reply:?}");
        };
        let [Reply::Array(values), seen, _, omitted @ ..] = &items[..] else {
            bail!("RKV.GET returned {} items", items.len());
        };
        all.extend(values.iter().map(Reply::text));
        context = seen.text();
        if omitted.is_empty() {
            return Ok((all, context, pages));
        }
    }
    bail!("too many pages")
}

/// Adds a large sibling for each letter to the key `cart` of the keyspace `carts`.
pub(crate) fn put_large(node: &Node, letters: &str) -> Result<()> {
    let mut redis = node.keyspace("carts")?;
    for letter in letters.chars() {
        let reply = redis.call(&["RKV.PUT", "cart", &letter.to_string().repeat(VALUE_BYTES)])?;
        ensure!(matches!(reply, Reply::Array(_)), "{reply:?}");
    }
    Ok(())
}

/// Returns the letters of those siblings, newest first.
pub(crate) fn get_large(node: &Node) -> Result<String> {
    letters(read_in_pages(node)?.0)
}

fn post(node: &Node, path: &str, body: Value) -> Result<Value> {
    let url = format!("http://{}:{}/v1/{path}", node.host, node.http);
    let body = ureq::post(url).send_json(body)?.into_body();
    Ok(serde_json::from_reader(std::io::BufReader::new(
        body.into_reader(),
    ))?)
}

#[test]
fn large_siblings_are_read_moved_backed_up_and_resolved() -> Result<()> {
    let mut cluster = Processes::start(2, "fjall", "batch")?;
    cluster.nodes[0].cli(&["keyspace", "create", "carts", "rule=siblings"])?;
    let mut redis = cluster.nodes[0].keyspace("carts")?;
    put_large(&cluster.nodes[0], LETTERS)?;
    let newest = redis.call(&["GET", "cart"])?.text();
    ensure!(
        newest.len() == VALUE_BYTES && newest.starts_with('i'),
        "{newest:.200}"
    );
    expect(&mut redis, "PEXPIREAT cart 4000000000000", "1")?;
    cluster.join()?;
    let (node, newest_first) = (&cluster.nodes[1], String::from_iter(LETTERS.chars().rev()));

    let (values, _, pages) = read_in_pages(node)?;
    ensure!((letters(values)?, pages) == (newest_first.clone(), 2));
    let first = post(node, "kv/get", json!({"keyspace": "carts", "key": "cart"}))?;
    ensure!(first["omitted_siblings"] == 2);
    let rest = json!({"keyspace": "carts", "key": "cart", "except": first["context"]});
    let rest = post(node, "kv/get", rest)?;
    let values = rest["siblings"].as_array().context("siblings")?.iter();
    ensure!(letters(values.filter_map(|it| it["value"].as_str()))? == "ba");
    let read = tokio::runtime::Runtime::new()?.block_on(async {
        let carts = client(&cluster).await?.keyspace("carts");
        anyhow::Ok(carts.get_siblings("cart").await?)
    })?;
    ensure!(letters(read.values)? == newest_first);

    let (dir, other) = (tempfile::tempdir()?, cluster.another("other")?);
    let [backup, salvaged] = ["backup", "salvaged"].map(|it| dir.path().join(it));
    let restore = |from: &Path| {
        other.cli(&["restore", text(from)?, "--keyspace", "carts", "--overwrite"])?;
        let (values, context, _) = read_in_pages(&other)?;
        ensure!(letters(values)? == newest_first);
        expect(
            &mut other.keyspace("carts")?,
            "PEXPIRETIME cart",
            "4000000000000",
        )?;
        Ok(context)
    };
    node.cli(&["backup", text(&backup)?])?;
    restore(&backup)?;
    cluster.nodes[1].stop()?;
    salvage(cluster.nodes[1].data(), &salvaged)?;
    let context = restore(&salvaged)?;

    let mut redis = other.keyspace("carts")?;
    redis.call(&["RKV.PUT", "cart", "merged", "CONTEXT", &context])?;
    ensure!(read_in_pages(&other)?.0 == ["merged"]);
    Ok(())
}

/// Concurrent writers can leave more siblings than a put accepts.
#[test]
fn more_siblings_than_the_limit_are_imported_and_exported() -> Result<()> {
    let cluster = Processes::start(1, "memory", "batch")?;
    let (node, dir) = (&cluster.nodes[0], tempfile::tempdir()?);
    node.cli(&["keyspace", "create", "carts", "rule=siblings"])?;
    let values = Vec::from_iter((0..150).map(|it| it.to_string()));
    let line = format!("{}\n", json!({"key": "cart", "siblings": values}));
    let [input, output] = ["in.jsonl", "out.jsonl"].map(|it| dir.path().join(it));
    std::fs::write(&input, &line)?;
    node.cli(&["import", "--keyspace", "carts", text(&input)?])?;
    node.cli(&["export", "--keyspace", "carts", text(&output)?])?;
    ensure!(std::fs::read_to_string(output)? == line);
    let status = node.document("status")?;
    ensure!(
        status["troubles"][0]["cause"] == "many_siblings",
        "{status}"
    );
    Ok(())
}

#[test]
fn failed_export_names_the_key_and_the_keyspace() -> Result<()> {
    let mut cluster = Processes::cluster(3, "memory")?;
    cluster.nodes[0].cli(&["keyspace", "create", "carts", "r=3"])?;
    expect(&mut cluster.nodes[0].keyspace("carts")?, "SET cart v", "OK")?;
    cluster.nodes[2].kill()?;
    let node = &cluster.nodes[0];
    let url = format!(
        "http://{}:{}/v1/export?keyspace=carts",
        node.host, node.http
    );
    let lines = ureq::get(url).call()?.body_mut().read_to_string()?;
    ensure!(lines.contains("key 'cart' of keyspace carts"), "{lines}");
    Ok(())
}
