//! Compares replies with those recorded from redis-server 7.4 in `tests/replies/`.
//!
//! Each command is on its own line. Its reply is indented below it, followed by the RESP3 reply if
//! that differs. A command may have a prefix:
//!
//! - `[unordered]`: the order within the reply is ignored.
//! - `[differs]`: the reply is rkv's own, for the reason in the comment above it.
//!
//! `@wait 5` advances the clock by 5 ms. To record the replies again, start a disposable
//! redis-server (it will be flushed) and run `REDIS=127.0.0.1:PORT cargo test -p rkv-types --test
//! integration replies:: -- --ignored`. `FILE=name.txt` records one file; the first line of a file
//! says if it needs a later version.

use std::path::PathBuf;

use crate::common::{Keyspace, Redis, shown, words};
use rkv_resp::Protocol;
use rkv_types::{Format, Limits};

/// An item in a replies file.
enum Line<'a> {
    /// A comment or an empty line.
    Text(&'a str),
    Wait(u64),
    Command {
        text: &'a str,
        mark: &'a str,
        command: &'a str,
        replies: Vec<&'a str>,
    },
}

fn parse(file: &str) -> Vec<Line<'_>> {
    let mut lines = Vec::new();
    for text in file.lines() {
        if let Some(reply) = text.strip_prefix("  ") {
            match lines.last_mut() {
                Some(Line::Command { replies, .. }) => replies.push(reply),
                _ => panic!("a reply without its command: {text}"),
            }
        } else if let Some(ms) = text.strip_prefix("@wait ") {
            lines.push(Line::Wait(ms.parse().expect("milliseconds")));
        } else if text.is_empty() || text.starts_with('#') {
            lines.push(Line::Text(text));
        } else {
            let marked = text
                .strip_prefix('[')
                .and_then(|text| text.split_once("] "));
            let (mark, command) = marked.unwrap_or(("", text));
            lines.push(Line::Command {
                text,
                mark,
                command,
                replies: Vec::new(),
            });
        }
    }
    lines
}

fn files() -> Vec<PathBuf> {
    let directory = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/replies");
    let files = std::fs::read_dir(directory).expect("the directory exists");
    let mut files: Vec<_> = files.map(|file| file.expect("a file").path()).collect();
    files.sort();
    files
}

/// Returns the commands whose replies differ.
fn play(name: &str, file: &str, limits: Limits, format: Format) -> Vec<String> {
    let mut differing = Vec::new();
    let mut keyspace = Keyspace::new(limits);
    (keyspace.context.format, keyspace.context.is_unsharded) = (format, true);
    for line in parse(file) {
        match line {
            Line::Text(_) => {}
            Line::Wait(ms) => keyspace.context.now_ms += ms,
            Line::Command {
                text,
                mark,
                command,
                replies,
            } => {
                let reply = &keyspace.run(&[words(command)])[0];
                let is_sorted = mark == "unordered";
                let resp2 = shown(reply, Protocol::Resp2, is_sorted);
                let resp3 = shown(reply, Protocol::Resp3, is_sorted);
                let expected = (replies.first().copied(), replies.last().copied());
                if (Some(resp2.as_str()), Some(resp3.as_str())) != expected {
                    differing.push(format!(
                        "{name}: {text}\n  {resp2}\n  {resp3}\n  expected {expected:?}"
                    ));
                }
            }
        }
    }
    differing
}

/// Each file runs in both formats, with packed values and with elements as separate entries.
#[test]
fn replies_match_redis() {
    let mut differing = Vec::new();
    let split = Limits {
        packed_parts: 0,
        block_members: 2,
        segment_bytes: 1,
        inline_deletes: 0,
        ..Limits::default()
    };
    for path in files() {
        let name = path.file_name().expect("a file").to_string_lossy();
        let file = std::fs::read_to_string(&path).expect("text");
        for format in [Format::V1, Format::V2] {
            if format == Format::V1 && name.starts_with("field_ttls") {
                continue;
            }
            differing.extend(play(&name, &file, Limits::default(), format));
            differing.extend(play(&name, &file, split, format));
        }
    }
    assert!(differing.is_empty(), "{}", differing.join("\n"));
}

/// Records the replies from a redis-server.
#[test]
#[ignore = "needs a redis-server, and flushes it"]
#[allow(
    clippy::disallowed_methods,
    reason = "the reference server is external"
)]
fn record() {
    let address = std::env::var("REDIS").expect("REDIS names a server's address");
    let only = std::env::var("FILE").ok();
    for path in files() {
        if only.as_ref().is_some_and(|name| !path.ends_with(name)) {
            continue;
        }
        let file = std::fs::read_to_string(&path).expect("text");
        let record_replies = |protocol| record_replies(&file, &address, protocol);
        let (resp2, resp3) = (
            record_replies(Protocol::Resp2),
            record_replies(Protocol::Resp3),
        );
        let mut written = String::new();
        for ((line, resp2), resp3) in parse(&file).iter().zip(resp2).zip(resp3) {
            match line {
                Line::Text(text) => written += &format!("{text}\n"),
                Line::Wait(ms) => written += &format!("@wait {ms}\n"),
                Line::Command {
                    text,
                    mark: "differs",
                    replies,
                    ..
                } => written += &format!("{text}\n  {}\n", replies.join("\n  ")),
                Line::Command { text, .. } if resp2 == resp3 => {
                    written += &format!("{text}\n  {resp2}\n");
                }
                Line::Command { text, .. } => {
                    written += &format!("{text}\n  {resp2}\n  {resp3}\n");
                }
            }
        }
        std::fs::write(&path, written).expect("the file can be written");
    }
}

#[allow(clippy::disallowed_methods, reason = "the reference has a clock")]
fn record_replies(file: &str, address: &str, protocol: Protocol) -> Vec<String> {
    let mut redis = Redis::connect(address, protocol);
    redis.query(&words("FLUSHALL"), false);
    let mut replies = Vec::new();
    for line in parse(file) {
        replies.push(match line {
            Line::Text(_) => String::new(),
            Line::Wait(ms) => {
                std::thread::sleep(std::time::Duration::from_millis(ms));
                String::new()
            }
            Line::Command { mark, command, .. } => {
                redis.query(&words(command), mark == "unordered")
            }
        });
    }
    replies
}

#[test]
fn invalid_subcommands_are_rejected_before_they_are_queued() {
    for line in [
        "XGROUP nosuch s",
        "XGROUP CREATE s",
        "XINFO GROUPS",
        "OBJECT FREQ a b",
        "MEMORY USAGE",
    ] {
        assert!(rkv_types::command::find(&words(line)).is_err(), "{line}");
    }
    assert!(rkv_types::command::find(&words("MEMORY DOCTOR")).is_ok());
}

#[test]
fn xinfo_stream_full_names_the_pending_entries() {
    let lines = [
        "XGROUP CREATE s g 0 MKSTREAM",
        "XGROUP CREATECONSUMER s g ann",
        "XINFO STREAM s FULL",
    ];
    let replies = Keyspace::new(Limits::default()).run(&lines.map(words));
    let info = shown(&replies[2], Protocol::Resp2, false);
    assert_eq!(info.matches("$7 pending *0").count(), 2, "{info}");
}

#[test]
fn consumer_is_seen_by_every_read_but_active_only_with_an_entry() {
    let mut keyspace = Keyspace::new(Limits::default());
    keyspace.run(&[words("XGROUP CREATE s g 0 MKSTREAM")]);
    let (read, block) = (
        "XREADGROUP GROUP g ann STREAMS s >",
        "XREADGROUP GROUP g ann BLOCK 1 STREAMS s >",
    );
    for (wait_ms, line, idle, inactive) in [
        (0, block, 0, -1),
        (5, "XADD s 1 f v", 5, -1),
        (5, read, 0, 0),
        (5, read, 0, 5),
        (5, "XREADGROUP GROUP g ann STREAMS s 0", 0, 10),
        (5, "XCLAIM s g ann 9999 1", 0, 15),
        (5, "XAUTOCLAIM s g ann 0 0", 0, 0),
        (999, block, 999, 999),
        (1, block, 0, 1_000),
    ] {
        keyspace.context.now_ms += wait_ms;
        let replies = keyspace.run(&[line, "XINFO CONSUMERS s g"].map(words));
        let info = shown(&replies[1], Protocol::Resp2, false);
        let expected = format!("idle :{idle} $8 inactive :{inactive}");
        assert!(info.ends_with(&expected), "{line}: {info}");
    }
}

#[test]
fn claim_delivers_released_then_idle_then_new_entries() {
    let mut keyspace = Keyspace::new(Limits::default());
    keyspace.run(&[words("XGROUP CREATE s g 0 MKSTREAM")]);
    for id in 1..=301 {
        keyspace.run(&[words(&format!("XADD s {id} f v"))]);
    }
    keyspace.run(&[words("XREADGROUP GROUP g ann COUNT 300 STREAMS s >")]);
    let released = keyspace.context.now_ms + 10;
    // The expected entries, as their IDs, idle times and delivery counts.
    for (wait_ms, line, expected) in [
        (
            10,
            "XNACK s g SILENT IDS 2 290 7",
            &[(290, released, 0), (7, released, 0)][..],
        ),
        (
            0,
            "XCLAIM s g ann 0 200 IDLE 500",
            &[(200, 500, 2), (301, 0, 0)],
        ),
        (89, "XDEL s 2", &[]),
        (1, "XLEN s", &[(1, 100, 1), (3, 100, 1)]),
        (
            0,
            "XCLAIM s g ann 0 299 IDLE 101",
            &[(299, 101, 2), (4, 100, 1)],
        ),
    ] {
        keyspace.context.now_ms += wait_ms;
        let claim = "XREADGROUP GROUP g bob COUNT 2 CLAIM 100 STREAMS s >";
        let replies = keyspace.run(&[line, claim].map(words));
        let reply = shown(&replies[1], Protocol::Resp2, false);
        let entries = Vec::from_iter(reply.split(" *4 ").skip(1));
        assert_eq!(entries.len(), expected.len(), "{line}: {reply}");
        for (entry, (id, idle_ms, count)) in entries.iter().zip(expected) {
            let end = format!(" {id}-0 *2 $1 f $1 v :{idle_ms} :{count}");
            assert!(entry.ends_with(&end), "{line}: {reply}");
        }
    }
}
