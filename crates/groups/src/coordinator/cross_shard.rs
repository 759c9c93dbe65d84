//! Combines the shards' replies to a command on all keys of a sharded keyspace.
//!
//! Such a command is not atomic. Each part names the slots that it expects. If a shard's slots have
//! changed, the whole command restarts.

use bytes::{Bytes, BytesMut};
use rkv_resp::{Protocol, Reply, integer};

use crate::request::keyspace_commands::KeyspaceCommand;
use crate::request::{Replies, Request};

/// Combines the replies of all shards. `drawn` selects the result of RANDOMKEY.
pub(crate) fn together(request: &Request, parts: &[Bytes], random: u64) -> Bytes {
    let replies = parts.iter().filter_map(|body| {
        let replies = Replies::decode(body.clone())?;
        replies.0.into_iter().next()
    });
    let replies: Vec<Bytes> = replies.collect();
    let error = replies.iter().find(|reply| reply.first() == Some(&b'-'));
    let name = request.commands[0][0].to_ascii_lowercase();
    let reply = match (error, name.as_slice()) {
        (Some(error), _) => error.clone(),
        (None, b"dbsize") => {
            let counts = replies
                .iter()
                .filter_map(|reply| number(reply).map(|(it, _)| it));
            written(&Reply::Integer(counts.sum()), request.protocol)
        }
        (None, b"keys") => joined(&replies),
        (None, name) if name == KeyspaceCommand::MEMORY_STATUS.as_bytes() => joined(&replies),
        (None, b"randomkey") => {
            let is_key =
                |reply: &&Bytes| reply.first() == Some(&b'$') && reply.get(1) != Some(&b'-');
            let keys: Vec<&Bytes> = replies.iter().filter(is_key).collect();
            match keys.is_empty() {
                true => written(&Reply::Null, request.protocol),
                false => keys[random as usize % keys.len()].clone(),
            }
        }
        // FLUSHDB: all replies are equal.
        _ => replies.first().cloned().unwrap_or_default(),
    };
    Replies(vec![reply]).encode()
}

fn written(reply: &Reply, protocol: Protocol) -> Bytes {
    let mut out = BytesMut::new();
    reply.write(protocol, &mut out);
    out.freeze()
}

/// Returns the number in a reply's first line, and the offset after that line.
fn number(reply: &Bytes) -> Option<(i64, usize)> {
    let end = reply.iter().position(|byte| *byte == b'\r')?;
    Some((integer::parse(reply.get(1..end)?)?, end + 2))
}

/// Concatenates RESP arrays.
fn joined(arrays: &[Bytes]) -> Bytes {
    let parts = arrays.iter().filter_map(|reply| {
        let (count, begin) = number(reply)?;
        Some((count, reply.slice(begin..)))
    });
    let parts: Vec<(i64, Bytes)> = parts.collect();
    let count: i64 = parts.iter().map(|(count, _)| count).sum();
    let mut all = BytesMut::from(format!("*{count}\r\n").as_bytes());
    parts
        .iter()
        .for_each(|(_, elements)| all.extend_from_slice(elements));
    all.freeze()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shard_replies_are_combined() {
        let together = |name: &'static str, parts: &[&str]| {
            let request = Request {
                protocol: Protocol::Resp2,
                commands: vec![vec![Bytes::from_static(name.as_bytes())]],
                waits_ms: None,
            };
            let body =
                |part: &&str| Replies(vec![Bytes::copy_from_slice(part.as_bytes())]).encode();
            let parts: Vec<Bytes> = parts.iter().map(body).collect();
            let replies = Replies::decode(super::together(&request, &parts, 3)).unwrap();
            assert_eq!(replies.0.len(), 1);
            String::from_utf8(replies.0[0].to_vec()).unwrap()
        };
        assert_eq!(
            together("DBSIZE", &[":5\r\n", ":0\r\n", ":17\r\n"]),
            ":22\r\n"
        );
        let keys = [
            "*1\r\n$1\r\na\r\n",
            "*0\r\n",
            "*2\r\n$1\r\nb\r\n$1\r\nc\r\n",
        ];
        assert_eq!(
            together("keys", &keys),
            "*3\r\n$1\r\na\r\n$1\r\nb\r\n$1\r\nc\r\n"
        );
        assert_eq!(
            together("randomkey", &["$-1\r\n", "$1\r\na\r\n"]),
            "$1\r\na\r\n"
        );
        assert_eq!(together("randomkey", &["$-1\r\n"]), "$-1\r\n");
        assert_eq!(together("flushdb", &["+OK\r\n", "+OK\r\n"]), "+OK\r\n");
        assert_eq!(together("keys", &["*0\r\n", "-ERR no\r\n"]), "-ERR no\r\n");
    }
}
