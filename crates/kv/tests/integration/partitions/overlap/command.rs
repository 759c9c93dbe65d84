//! Executes a Redis command through the node core, as the Redis listener does.

use std::collections::BTreeSet;
use std::sync::{Arc, mpsc};

use rkv_kv::collections::{Changed, KeyRead, KeyType};
use rkv_kv::{Done, ExpiryChange, ExpiryCondition, Keyspace, NodeCore};

use super::super::*;

pub(super) const HOUR_MS: u64 = 3_600_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Command {
    /// SADD of the member with this name.
    Add(u8),
    /// SREM.
    Remove(u8),
    /// SREM of absent members, whose tombstones put the live ones on different pages.
    RemoveMany,
    /// HSET.
    AddField,
    Increment,
    /// `SET key 0 KEEPTTL`.
    SetKeepTtl,
    Delete,
    /// EXPIRE, with a TTL of this many hours.
    Expire(u64),
    Persist,
    /// GETEX PERSIST.
    GetAndPersist,
    /// TYPE or EXISTS.
    Type,
    /// The first page of SCARD or SMEMBERS, which has two elements.
    List,
}

/// A reply, without the counts that quorums do not guarantee.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reply {
    Done,
    WrongType,
    Exists(bool),
}

/// The state of a key that a client can read.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct State {
    pub(super) key_type: KeyType,
    pub(super) elements: BTreeSet<u8>,
    pub(super) number: i64,
    /// In hours, rounded up.
    pub(super) ttl: Option<u64>,
}

type ReplyTo = Done<Result<Reply, KvError>>;

fn mapping<T: 'static>(done: ReplyTo, reply: fn(T) -> Reply) -> Done<Result<T, KvError>> {
    Box::new(move |result| done(result.map(reply)))
}

fn change(core: &Arc<NodeCore>, space: &Keyspace, key: &Bytes, change: Change, done: ReplyTo) {
    let names = change.parts.iter().map(|(name, _)| name.clone());
    let names = (change.of, names.collect());
    let (writer, keyspace, name) = (core.collection_writer().clone(), space.clone(), key.clone());
    let write = Box::new(move |read: Result<KeyRead, KvError>| {
        let done = mapping(done, |changed| match changed {
            Changed::Written { .. } => Reply::Done,
            Changed::OtherType => Reply::WrongType,
        });
        let options = PutOptions::default();
        writer.apply(&keyspace, &name, (change, read.unwrap()), &options, done);
    });
    core.collection_writer().read(space, key, names, write);
}

fn start(core: &Arc<NodeCore>, space: &Keyspace, key: &Bytes, command: Command, done: ReplyTo) {
    let options = PutOptions::default();
    let element = |of, name: u8, value, done| {
        let parts = vec![(Bytes::from(vec![name]), value)];
        change(core, space, key, Change { of, parts }, done);
    };
    let put = |write, done| {
        let done = mapping(done, |_| Reply::Done);
        core.keys().put(space, key, write, &options, done);
    };
    let (reader, of) = (core.collection_reader(), Collection::Set);
    match command {
        Command::Add(name) => element(of, name, Some(Bytes::new()), done),
        Command::Remove(name) => element(of, name, None, done),
        Command::RemoveMany => {
            let parts = (100..112).map(|name| (Bytes::from(vec![name]), None));
            let parts = parts.collect();
            change(core, space, key, Change { of, parts }, done);
        }
        Command::AddField => element(Collection::Hash, 0, Some(Bytes::new()), done),
        Command::Increment => {
            let done = mapping(done, |result| match result {
                IncrementResult::Number(_) => Reply::Done,
                _ => Reply::WrongType,
            });
            core.counters().add(space, key, 1, done);
        }
        Command::SetKeepTtl => put(Write::ValueKeepingDeadline { body: "0".into() }, done),
        Command::Delete => put(Write::Delete, done),
        Command::Expire(hours) => {
            let change = ending_of(Some(core.wall_ms() + hours * HOUR_MS));
            let done = mapping(done, |it: rkv_kv::ExpiryOutcome| {
                Reply::Exists(it.put.is_some())
            });
            core.expiry().change(space, key, change, &options, done);
        }
        Command::Persist => {
            let (at_ms, when) = (None, ExpiryCondition::Set);
            let (change, done) = (ExpiryChange { at_ms, when }, mapping(done, |_| Reply::Done));
            core.expiry().change(space, key, change, &options, done);
        }
        Command::GetAndPersist => {
            let done = mapping(done, |it: rkv_kv::ExpiryOutcome| match it.object {
                Some(object) if object.version().collection().is_some() => Reply::WrongType,
                object => Reply::Exists(object.is_some()),
            });
            (core.expiry()).change_string(space, key, ending_of(None), &options, done);
        }
        Command::Type => {
            let done = mapping(done, |it: KeyRead| {
                Reply::Exists(it.what != KeyType::Nothing)
            });
            reader.read(space, key, ElementSelection::Any, done);
        }
        Command::List => {
            let done = mapping(done, |it: KeyRead| Reply::Exists(!it.parts.is_empty()));
            reader.read_page(space, key, (of, 0, 2), false, done);
        }
    }
}

impl Cluster {
    pub(super) fn start_command(
        &self,
        node: usize,
        key: &Bytes,
        command: Command,
    ) -> mpsc::Receiver<Result<Reply, KvError>> {
        self.submit(node, |core, space, done| {
            start(core, space, key, command, done)
        })
    }

    pub(super) fn execute(&mut self, node: usize, key: &Bytes, command: Command) -> Reply {
        let reply = self.run(node, |core, space, done| {
            start(core, space, key, command, done)
        });
        reply.unwrap()
    }

    pub(super) fn state(&mut self, key: &Bytes) -> State {
        let read = self.run(5, |core, space, done| {
            (core.collection_reader()).read(space, key, ElementSelection::All, done);
        });
        let (read, wall_ms) = (read.unwrap(), self.wall_ms());
        let mut state = State {
            key_type: read.what,
            ttl: (read.ends_ms()).map(|at_ms| (at_ms - wall_ms).div_ceil(HOUR_MS)),
            ..State::default()
        };
        match read.what {
            KeyType::Nothing => return State::default(),
            KeyType::Collection(_) => state.elements.extend(read.parts.iter().map(|it| it.0[0])),
            KeyType::String => {
                let got = self.run(5, |core, space, done| {
                    core.keys().get(space, key, &GetOptions::default(), done);
                });
                state.number = text(got.unwrap().object.unwrap().body()).parse().unwrap();
            }
        }
        state
    }
}
