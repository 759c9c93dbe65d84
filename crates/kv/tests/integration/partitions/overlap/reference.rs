//! The reference model: one key on a single Redis server, whose keyspace may have a default TTL.

use rkv_kv::collections::KeyType;
use rkv_quorum::object::Collection;

use super::command::{Command, Reply, State};

const SET: KeyType = KeyType::Collection(Collection::Set);
const HASH: KeyType = KeyType::Collection(Collection::Hash);

pub(super) struct RedisKey {
    pub(super) state: State,
    default_ttl: Option<u64>,
}

impl RedisKey {
    pub(super) fn new(default_ttl: Option<u64>) -> RedisKey {
        let state = State::default();
        RedisKey { state, default_ttl }
    }

    pub(super) fn execute(&mut self, command: Command) -> Reply {
        let key_type = self.state.key_type;
        let exists = key_type != KeyType::Nothing;
        let needed = match command {
            Command::Add(_) | Command::Remove(_) | Command::RemoveMany => SET,
            Command::AddField => HASH,
            Command::Increment | Command::GetAndPersist => KeyType::String,
            _ => key_type,
        };
        if exists && key_type != needed {
            return Reply::WrongType;
        }
        match command {
            Command::Type | Command::List => return Reply::Exists(exists),
            Command::Add(name) => drop(self.create(SET).elements.insert(name)),
            Command::AddField => drop(self.create(HASH).elements.insert(0)),
            Command::Increment => self.create(KeyType::String).number += 1,
            Command::SetKeepTtl => {
                let state = self.create(KeyType::String);
                state.elements.clear();
                state.number = 0;
            }
            Command::Remove(name) => {
                self.state.elements.remove(&name);
                if self.state.elements.is_empty() {
                    self.state = State::default();
                }
            }
            Command::RemoveMany => {}
            Command::Delete => self.state = State::default(),
            Command::Expire(hours) => {
                self.state.ttl = exists.then_some(hours);
                return Reply::Exists(exists);
            }
            Command::GetAndPersist => {
                self.state.ttl = None;
                return Reply::Exists(exists);
            }
            Command::Persist => self.state.ttl = None,
        }
        Reply::Done
    }

    fn create(&mut self, key_type: KeyType) -> &mut State {
        if self.state.key_type == KeyType::Nothing {
            self.state.ttl = self.default_ttl;
        }
        self.state.key_type = key_type;
        &mut self.state
    }
}
