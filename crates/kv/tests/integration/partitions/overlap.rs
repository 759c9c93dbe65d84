//! Enumerates the overlaps of two clients' commands on one key, without faults.
//!
//! One client's command is interrupted after each of its messages, and so between any two pages of
//! a read. The other client then runs whole commands. The replies, the final state and the TTL of
//! a further write must equal those of some serial order on one Redis server.

mod command;
mod reference;

use super::*;
use command::{Command, Reply, State};
use reference::RedisKey;

use Command::{
    Add, AddField, Delete, Expire, Increment, List, Persist, Remove, RemoveMany, SetKeepTtl, Type,
};

/// The keyspace's TTL, in hours like those of [`Expire`].
const DEFAULT_TTL: u64 = 9;

#[derive(Debug)]
struct Case<'a> {
    start: &'a [Command],
    interrupted: Command,
    meanwhile: &'a [Command],
    /// The write that follows all others. It shows what a missing key passes on.
    last: Command,
}

/// The replies to the interrupted command and to the others, and the state before and after the
/// last write.
type Outcome = (Reply, Vec<Reply>, [State; 2]);

impl Case<'_> {
    fn serial_outcomes(&self, default_ttl: Option<u64>) -> Vec<Outcome> {
        let outcome = |position| {
            let (mut key, mut commands) = (RedisKey::new(default_ttl), self.meanwhile.to_vec());
            for command in self.start {
                key.execute(*command);
            }
            commands.insert(position, self.interrupted);
            let mut replies = Vec::from_iter(commands.into_iter().map(|it| key.execute(it)));
            let before = key.state.clone();
            key.execute(self.last);
            (replies.remove(position), replies, [before, key.state])
        };
        (0..=self.meanwhile.len()).map(outcome).collect()
    }

    /// Interrupts the command after `messages` messages. `None` if it has completed by then.
    fn run(&self, cluster: &mut Cluster, key: &Bytes, messages: usize) -> Option<Outcome> {
        for command in self.start {
            cluster.execute(4, key, *command);
        }
        cluster.advance(1);
        let pending = cluster.start_command(3, key, self.interrupted);
        for _ in 0..messages {
            cluster.deliver_one();
        }
        if pending.try_recv().is_ok() {
            cluster.deliver();
            return None;
        }
        let replies = cluster.overtake(|cluster| {
            Vec::from_iter((self.meanwhile.iter()).map(|it| cluster.execute(4, key, *it)))
        });
        let reply = cluster.finish(&pending).unwrap();
        let before = cluster.state(key);
        cluster.execute(5, key, self.last);
        Some((reply, replies, [before, cluster.state(key)]))
    }
}

struct Enumeration {
    cluster: Cluster,
    default_ttl: Option<u64>,
    keys: usize,
}

impl Enumeration {
    fn new(default_ttl: Option<u64>) -> Enumeration {
        let ttl_ms = default_ttl.map(|hours| (hours * command::HOUR_MS).to_string());
        let mut properties = COUNTERS.to_vec();
        properties.extend(ttl_ms.as_deref().map(|ttl_ms| ("ttl_ms", ttl_ms)));
        let cluster = Cluster::start(&properties);
        cluster.gossip_current_versions();
        Enumeration {
            cluster,
            default_ttl,
            keys: 0,
        }
    }

    fn check(&mut self, case: &Case<'_>) {
        let allowed = case.serial_outcomes(self.default_ttl);
        // A round trip has up to six messages.
        for messages in (0..).step_by(rkv_testkit::by_each_tier(7, 2, 1)) {
            self.keys += 1;
            let key = Bytes::from(self.keys.to_string());
            let Some(outcome) = case.run(&mut self.cluster, &key, messages) else {
                return;
            };
            assert!(
                allowed.contains(&outcome),
                "{case:?} with the default TTL {:?}, interrupted after {messages} messages, gave\n\
                 {outcome:?} instead of one of\n{allowed:?}",
                self.default_ttl
            );
        }
    }

    /// Checks each of `commands` against each other one, in both roles.
    fn check_pairs(&mut self, start: &[Command], commands: &[Command], last: Command) {
        for &interrupted in commands {
            for meanwhile in commands.chunks(1) {
                self.check(&Case {
                    start,
                    interrupted,
                    meanwhile,
                    last,
                });
            }
        }
    }
}

#[test]
fn set_that_is_never_empty_is_never_taken_as_missing() {
    let mut enumeration = Enumeration::new(None);
    for interrupted in [Type, List, Expire(2), Remove(9), AddField, SetKeepTtl] {
        // The names differ in the order of their hashes.
        for (old, new) in [(0, 1), (1, 0), (2, 3), (3, 2)] {
            enumeration.check(&Case {
                start: &[Add(old), Expire(1), RemoveMany],
                interrupted,
                meanwhile: &[Add(new), Remove(old)],
                last: Add(8),
            });
        }
    }
}

#[test]
fn emptied_set_passes_no_ttl_on() {
    let commands = [Remove(0), Add(1), Expire(2), Delete];
    for default_ttl in [None, Some(DEFAULT_TTL)] {
        let mut enumeration = Enumeration::new(default_ttl);
        enumeration.check_pairs(&[Add(0)], &commands, Add(8));
        enumeration.check_pairs(&[Add(0), Expire(1)], &commands[..3], Add(8));
    }
}

#[test]
fn default_ttl_does_not_replace_an_acknowledged_one() {
    let mut enumeration = Enumeration::new(Some(DEFAULT_TTL));
    for write in [Increment, Add(0)] {
        enumeration.check(&Case {
            start: &[],
            interrupted: write,
            meanwhile: &[Expire(2)],
            last: write,
        });
    }
    enumeration.check_pairs(&[Increment], &[Increment, Expire(2), Persist], Increment);
}

#[test]
fn reply_follows_the_write_of_the_default_ttl() {
    let mut cluster = Enumeration::new(Some(DEFAULT_TTL)).cluster;
    for write in [Increment, Add(0)] {
        let key = Bytes::from(format!("{write:?}"));
        let pending = cluster.start_command(3, &key, write);
        while pending.try_recv().is_err() {
            assert!(cluster.deliver_one());
        }
        let state = cluster.overtake(|cluster| cluster.state(&key));
        assert_eq!(state.ttl, Some(DEFAULT_TTL), "{write:?}");
    }
}

#[test]
fn expire_applies_to_the_value_that_it_has_found() {
    Enumeration::new(None).check(&Case {
        start: &[Add(0), Remove(0)],
        interrupted: Expire(2),
        meanwhile: &[Increment],
        last: Increment,
    });
}

#[test]
fn getex_does_not_take_the_record_of_a_missing_key_for_a_new_value() {
    Enumeration::new(None).check(&Case {
        start: &[Add(0), Remove(0)],
        interrupted: Command::GetAndPersist,
        meanwhile: &[Increment],
        last: Increment,
    });
}
