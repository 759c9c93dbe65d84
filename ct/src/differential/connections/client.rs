//! A RESP3 connection that separates replies from messages, and models a client-side cache.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, ensure};
use rkv_resp::Protocol;

use crate::differential::value::Value;
use crate::redis::Redis;

pub(super) struct Client {
    redis: Redis,
    pub(super) id: String,
    /// The Pub/Sub messages that have not been compared yet.
    pub(super) messages: Vec<Value>,
    /// The keys that were read with tracking, and have not been invalidated since.
    pub(super) cached: BTreeSet<Vec<u8>>,
}

impl Client {
    pub(super) fn open(port: u16, name: &str) -> Result<Client> {
        let mut client = Client {
            redis: Redis::open(port, Protocol::Resp3, None)?,
            id: String::new(),
            messages: Vec::new(),
            cached: BTreeSet::new(),
        };
        client.call(&["CLIENT", "SETNAME", name])?;
        client.id = String::from_utf8(client.call(&["CLIENT", "ID"])?.text)?;
        Ok(client)
    }

    /// Runs a command that must succeed.
    pub(super) fn call(&mut self, args: &[&str]) -> Result<Value> {
        self.redis.send(args)?;
        let reply = self.reply()?;
        ensure!(!reply.is_error() && !is_closed(&reply), "{args:?}: {reply}");
        Ok(reply)
    }

    /// Sends a command. [`Client::reply`] reports it if the server has closed the connection.
    pub(super) fn send(&mut self, args: &[&str]) {
        drop(self.redis.send(args));
    }

    /// Returns whether a frame has arrived or the connection has closed.
    pub(super) fn is_readable(&mut self) -> Result<bool> {
        self.redis.is_readable_within(Duration::from_millis(1))
    }

    /// Returns the next reply; see also [`is_closed`].
    pub(super) fn reply(&mut self) -> Result<Value> {
        loop {
            if let Some(reply) = self.receive()? {
                return Ok(reply);
            }
        }
    }

    /// Reads one frame. Returns `None` if it was a message or an invalidation.
    pub(super) fn receive(&mut self) -> Result<Option<Value>> {
        let mut frame = Value::parse(&self.redis.say(b"")?);
        if self.record_push(&frame) {
            return Ok(None);
        }
        // Redis 7.0 writes the pushes that a transaction causes for its own client into the reply
        // of EXEC, which moves as many results behind that reply.
        let length = frame.items.len();
        frame.items.retain(|item| !self.record_push(item));
        while frame.items.len() < length {
            frame.items.push(self.reply()?);
        }
        Ok(Some(frame))
    }

    /// Records a message or an invalidation. Returns false for any other frame.
    fn record_push(&mut self, frame: &Value) -> bool {
        match (frame.kind, &frame.items[..]) {
            (b'>', [kind, keys]) if kind.text == b"invalidate" => {
                let is_named = |key: &Vec<u8>| keys.items.iter().any(|it| it.text == *key);
                (self.cached).retain(|key| !keys.items.is_empty() && !is_named(key));
            }
            (b'>', [kind, ..]) if kind.text.ends_with(b"message") => {
                self.messages.push(frame.clone());
            }
            _ => return false,
        }
        true
    }
}

/// Returns whether `reply` stands for a closed connection or a timeout.
pub(super) fn is_closed(reply: &Value) -> bool {
    *reply == Value::default()
}
