//! Generates the steps of an episode with several connections.

use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

/// The number of connections: two for each node.
pub(super) const CONNECTIONS: usize = 6;

/// Each template is a list of commands, separated by `;`, that one connection pipelines. `$name`
/// is a placeholder, and `@N` stands for the client ID of a connection.
const TEMPLATES: &[(u32, &str)] = &[
    (8, "SET $key $value"),
    (8, "GET $key"),
    (3, "INCR $key"),
    (2, "DEL $key"),
    // Pub/Sub
    (3, "SUBSCRIBE $channel"),
    (2, "UNSUBSCRIBE $channel"),
    (1, "PSUBSCRIBE ch*"),
    (1, "PUNSUBSCRIBE ch*"),
    (1, "PSUBSCRIBE __keyspace@0__:*"),
    (6, "PUBLISH $channel $value"),
    (2, "PUBLISH $channel $value; EVAL $publish 1 $key $channel"),
    (
        2,
        "MULTI; PUBLISH $channel $value; INCR $key; PUBLISH $channel $value; EXEC",
    ),
    (1, "MULTI; GET $key; PUBLISH $channel $value; EXEC"),
    (1, "PUBSUB NUMSUB $channel; PUBSUB NUMPAT"),
    // WATCH
    (5, "WATCH $key"),
    (1, "UNWATCH"),
    (6, "MULTI; INCR $key; GET $key; EXEC"),
    // Blocking commands. Each connection has a queue of its own.
    (2, "BLPOP $own 0"),
    (4, "RPUSH $queue $value"),
    (1, "CLIENT UNBLOCK $client"),
    // Scripts
    (4, "EVAL $publish 1 $key $channel"),
    (1, "SCRIPT LOAD $read"),
    (3, "EVALSHA $digest 1 $key"),
    (1, "SCRIPT EXISTS $digest"),
    (1, "SCRIPT FLUSH"),
    // Users
    (1, "ACL SETUSER app on >secret ~* &* +@all"),
    (1, "ACL SETUSER app $rule"),
    (1, "ACL DELUSER app"),
    (2, "AUTH app secret"),
    (1, "AUTH default any"),
    (1, "ACL WHOAMI; ACL USERS"),
    // Clients
    (2, "CLIENT LIST"),
    (1, "CLIENT KILL ID $client"),
    (1, "CLIENT TRACKING ON"),
];

const PUBLISH_SCRIPT: &str = "return redis.call('publish', ARGV[1], redis.call('incr', KEYS[1]))";
const READ_SCRIPT: &str = "return redis.call('exists', KEYS[1])";
/// The SHA-1 digest of [`READ_SCRIPT`].
const READ_DIGEST: &str = "ad95c310b0dfb7adea2c984de4adc78ec8fbeef6";

/// Commands that one connection sends together.
pub(super) struct Step {
    pub(super) connection: usize,
    pub(super) commands: Vec<Vec<String>>,
}

/// The endless sequence of steps that a seed determines.
pub(super) struct Steps(ChaCha8Rng);

impl Steps {
    pub(super) fn new(seed: u64) -> Steps {
        Steps(ChaCha8Rng::seed_from_u64(seed))
    }

    fn fill(&mut self, word: &str, connection: usize) -> String {
        let rng = &mut self.0;
        match word {
            "$key" => format!("k{}", rng.random_range(0..12)),
            "$value" => rng.random_range(0..1_000).to_string(),
            "$channel" => format!("ch{}", rng.random_range(0..3)),
            "$own" => format!("q{connection}"),
            "$queue" => format!("q{}", rng.random_range(0..CONNECTIONS)),
            "$client" => {
                let other = connection + rng.random_range(1..CONNECTIONS);
                format!("@{}", other % CONNECTIONS)
            }
            "$rule" => ["-set", "+set", "-get", "+get", "off", "on"][rng.random_range(0..6)].into(),
            "$publish" => PUBLISH_SCRIPT.to_owned(),
            "$read" => READ_SCRIPT.to_owned(),
            "$digest" => READ_DIGEST.to_owned(),
            word => word.to_owned(),
        }
    }
}

impl Iterator for Steps {
    type Item = Step;

    fn next(&mut self) -> Option<Step> {
        let connection = self.0.random_range(0..CONNECTIONS);
        let (_, template) = TEMPLATES.choose_weighted(&mut self.0, |it| it.0).ok()?;
        let mut command =
            |text: &str| Vec::from_iter(text.split(' ').map(|it| self.fill(it, connection)));
        let commands = template.split("; ").map(&mut command).collect();
        Some(Step {
            connection,
            commands,
        })
    }
}
