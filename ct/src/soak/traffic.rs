//! The clients of one keyspace. Its strings are verified; hashes and expiring keys only add load.

use anyhow::{Result, ensure};
use rkv_testkit::Rng;

use super::retry;
use super::watcher::{Contents, PREFIX, Watcher};
use crate::chaos::ledger::value;
use crate::processes::{Node, Redis, Reply};
use crate::transient::check_reply;

const KEYS: u64 = 2_000;
const BURST_WRITES: u32 = 30;
const BURST_READS: u32 = 20;
/// Requests are sent in bursts, so that they share syncs and wake-ups.
pub(super) const BURST_REQUESTS: u32 = BURST_WRITES + BURST_READS;

/// The last commands of connections that then close. `#` stands for a number that is never reused.
const LAST_COMMANDS: [&str; 5] = [
    "GET missing:#",
    "MULTI",
    "SUBSCRIBE channel:#",
    "PSUBSCRIBE pattern:#:*",
    "XREAD BLOCK 0 STREAMS __changes__:key:quiet:# $",
];

pub(super) struct Traffic<'a> {
    nodes: &'a [Node],
    keyspace: &'a str,
    /// One to each node, for the whole run.
    connections: Vec<Redis>,
    /// The connections that the next burst closes.
    short_lived: Vec<Redis>,
    watchers: [Watcher; 2],
    expected: Contents,
    rng: Rng,
}

impl<'a> Traffic<'a> {
    pub(super) fn connect(
        nodes: &'a [Node],
        keyspace: &'a str,
        watchers: [Watcher; 2],
    ) -> Result<Traffic<'a>> {
        Ok(Traffic {
            nodes,
            keyspace,
            connections: nodes
                .iter()
                .map(|it| open(it, keyspace))
                .collect::<Result<_>>()?,
            short_lived: Vec::new(),
            watchers,
            expected: Contents::new(),
            rng: Rng(1),
        })
    }

    /// Writes through one node, reads through the next, and replaces the short-lived connections.
    pub(super) fn burst(&mut self) -> Result<()> {
        let first = self.rng.below(KEYS);
        let numbers = |count: u32| (first..first + u64::from(count)).map(|it| it % KEYS);
        let writes = Vec::from_iter(numbers(BURST_WRITES).map(|it| self.write(it)));
        send(&mut self.connections[0], &writes)?;
        self.connections.rotate_left(1);
        expect(
            &mut self.connections[0],
            &self.expected,
            numbers(BURST_READS),
        )?;

        self.short_lived.clear();
        for node in self.nodes {
            let line = self
                .rng
                .pick(&LAST_COMMANDS)
                .replace('#', &self.rng.draw().to_string());
            let mut redis = open(node, self.keyspace)?;
            redis.send(&Vec::from_iter(line.split(' ')))?;
            self.short_lived.push(redis);
        }
        Ok(())
    }

    /// Returns an idempotent write, and records its effect.
    fn write(&mut self, number: u64) -> Vec<String> {
        let key = format!("{PREFIX}{number}");
        let value = value(&key, self.rng.draw());
        let line = match self.rng.below(10) {
            0 => format!("HSET hash:{} {number} {value}", number % 50),
            1 => format!("HDEL hash:{} {number}", number % 50),
            2 => format!("SET expiring:{} {value} EX 10", self.rng.draw()),
            3 => {
                self.expected.remove(key.as_bytes());
                format!("DEL {key}")
            }
            _ => {
                self.expected
                    .insert(key.clone().into(), value.clone().into());
                format!("SET {key} {value}")
            }
        };
        line.split(' ').map(str::to_owned).collect()
    }

    /// Checks all strings through each node, and in each watcher's copy.
    pub(super) fn verify(&mut self) -> Result<()> {
        for redis in &mut self.connections {
            expect(redis, &self.expected, 0..KEYS)?;
        }
        self.watchers
            .iter_mut()
            .try_for_each(|it| it.verify(&self.expected))
    }

    /// Checks all strings in another keyspace.
    pub(super) fn verify_at(&self, keyspace: &str) -> Result<()> {
        expect(
            &mut open(&self.nodes[0], keyspace)?,
            &self.expected,
            0..KEYS,
        )
    }
}

fn open(node: &Node, keyspace: &str) -> Result<Redis> {
    retry(|| {
        let mut redis = node.redis()?;
        check_reply(redis.call(&["RKV.USE", keyspace])?)?;
        Ok(redis)
    })
}

/// Repeats a pipeline while a reply is a transient error.
fn send(redis: &mut Redis, commands: &[Vec<String>]) -> Result<Vec<Reply>> {
    retry(|| {
        let replies = redis.pipeline(commands)?.into_iter().map(check_reply);
        let replies: Result<_> = replies.collect();
        replies.inspect_err(|error| eprintln!("a request failed: {error}"))
    })
}

fn expect(
    redis: &mut Redis,
    expected: &Contents,
    numbers: impl Iterator<Item = u64>,
) -> Result<()> {
    let commands = Vec::from_iter(numbers.map(|it| vec!["GET".into(), format!("{PREFIX}{it}")]));
    for chunk in commands.chunks(200) {
        for (command, reply) in chunk.iter().zip(send(redis, chunk)?) {
            let value = expected.get(command[1].as_bytes());
            let is_correct = reply == Reply::Bulk(value.map(|it| it.to_vec()));
            ensure!(
                is_correct,
                "{command:?}: expected {value:?}, got {:?}",
                reply.text()
            );
        }
    }
    Ok(())
}
