//! A connection that executes commands on one key and records them as events.

use std::time::{Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use rkv_testkit::Rng;

use super::history::{Command, Event, Keyspace, Outcome};
use super::syntax::Request;
use crate::processes::Node;
use crate::redis::Redis;

/// The key under test.
pub(super) struct Key {
    pub(super) keyspace: Keyspace,
    pub(super) name: String,
    /// The origin of its events' times.
    pub(super) first_use: Instant,
}

pub(super) struct Client {
    redis: Redis,
    node_name: String,
    /// Chooses the spelling of each command.
    rng: Rng,
}

impl Client {
    pub(super) fn connect(node: &Node) -> Result<Client> {
        Ok(Client {
            redis: node.redis()?,
            node_name: node.name.clone(),
            rng: Rng(0),
        })
    }

    /// Selects a keyspace, and seeds the choice of spellings.
    pub(super) fn prepare(&mut self, keyspace_name: &str, seed: u64) -> Result<()> {
        self.rng = Rng(seed);
        let reply = self.redis.call(&["RKV.USE", keyspace_name])?;
        ensure!(
            reply.text() == "OK",
            "failed to select {keyspace_name}: {reply:?}"
        );
        Ok(())
    }

    /// Sends `command` and waits for its reply. Fails only if the connection does.
    pub(super) fn execute(&mut self, key: &Key, command: Command) -> Result<Event> {
        let now_ms = SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis();
        let request = Request::new(command, key.keyspace, now_ms.try_into()?, &mut self.rng);
        let line = request.line(&key.name);
        let words = Vec::from_iter(line.split(' '));
        let start = key.first_use.elapsed();
        let reply = self.redis.call(&words);
        let end = key.first_use.elapsed();
        let reply = reply.with_context(|| format!("no reply to {line}"))?;

        let outcome = request.outcome(&reply).unwrap_or(Outcome::Unexpected);
        let mut text = format!("{}  {line}", self.node_name);
        if let Some(hours) = command.hours() {
            text += &format!(" ({hours} h)");
        }
        text += &match outcome {
            Outcome::Unexpected => format!(" -> {reply:?}"),
            _ => format!(" -> {outcome:?}"),
        };
        Ok(Event {
            command,
            outcome,
            start,
            end,
            text,
        })
    }
}
