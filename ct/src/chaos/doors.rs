//! Connects writers to the cluster, over Redis and with the Rust client.

use std::collections::BTreeMap;
use std::time::Duration;

use rkv_client::{Client, Error};
use tokio::runtime::Handle;

use super::fleet::Fleet;
use crate::processes::{Redis, Reply};

/// Longer than a node takes over a request (`config/ct.toml`).
const PATIENCE: Duration = Duration::from_secs(4);

/// What came of a write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Told {
    /// Acknowledged.
    Done,
    /// Not applied: it may be tried again. Why, in a word.
    NotApplied(String),
    /// It may have been applied. Why, in a word.
    Unknown(String),
}

/// What came of a read.
pub type Read = Result<Option<Vec<u8>>, String>;

/// A way in.
pub enum Door {
    /// Each request to the node that is named, over one connection each.
    Redis(Connections),
    /// The Rust client finds its way by the ring.
    Client(Handle, Client),
}

impl Door {
    /// Redis connections.
    pub fn redis() -> Door {
        Door::Redis(Connections::default())
    }

    /// Writes, or deletes without a `value`; through node number `at` where the door has a choice.
    pub fn write(&mut self, fleet: &Fleet, at: usize, key: &str, value: Option<&str>) -> Told {
        match self {
            Door::Redis(open) => {
                let args: &[&str] = match &value {
                    Some(value) => &["SET", key, value],
                    None => &["DEL", key],
                };
                match open.call(fleet, at, args) {
                    Err(Unheard::NeverLeft) => Told::NotApplied("no connection".to_owned()),
                    Err(Unheard::Lost) => Told::Unknown("connection lost".to_owned()),
                    Ok(reply) => told(&reply),
                }
            }
            Door::Client(runtime, client) => {
                let done = runtime.block_on(async {
                    match value {
                        Some(value) => client.put(key, value.to_owned()).await,
                        None => client.delete(key).await,
                    }
                });
                match done {
                    Ok(()) => Told::Done,
                    Err(error) if error.is_retryable() => Told::NotApplied(word_of(&error)),
                    Err(error) => Told::Unknown(word_of(&error)),
                }
            }
        }
    }

    /// Reads.
    pub fn read(&mut self, fleet: &Fleet, at: usize, key: &str) -> Read {
        match self {
            Door::Redis(open) => match open.call(fleet, at, &["GET", key]) {
                Ok(Reply::Bulk(value)) => Ok(value),
                Ok(reply) => Err(first_word(&reply.text())),
                Err(_) => Err("connection lost".to_owned()),
            },
            Door::Client(runtime, client) => {
                let got = runtime.block_on(client.get(key));
                let got = got.map_err(|error| word_of(&error))?;
                Ok(got.map(|value| value.to_vec()))
            }
        }
    }
}

/// Why there is no reply.
pub enum Unheard {
    /// The request never left.
    NeverLeft,
    /// It may have arrived.
    Lost,
}

/// One client's connections to the nodes.
#[derive(Default)]
pub struct Connections {
    open: BTreeMap<u16, Redis>,
    database: Option<&'static str>,
}

impl Connections {
    /// Connections that begin with a SELECT of this database.
    pub fn to(database: &'static str) -> Connections {
        let database = Some(database);
        Connections {
            database,
            ..Connections::default()
        }
    }

    /// Sends a command to node number `at`.
    pub fn call(&mut self, fleet: &Fleet, at: usize, args: &[&str]) -> Result<Reply, Unheard> {
        let ports = fleet.redis_ports();
        let port = *ports
            .get(at % ports.len().max(1))
            .ok_or(Unheard::NeverLeft)?;
        let mut redis = match self.open.remove(&port) {
            Some(redis) => redis,
            None => self.connect(port).map_err(|_| Unheard::NeverLeft)?,
        };
        let reply = redis.call(args).map_err(|_| Unheard::Lost)?;
        self.open.insert(port, redis);
        Ok(reply)
    }

    fn connect(&self, port: u16) -> anyhow::Result<Redis> {
        let mut redis = Redis::connect_within(port, PATIENCE)?;
        if let Some(database) = self.database {
            redis.call(&["SELECT", database])?;
        }
        Ok(redis)
    }
}

fn told(reply: &Reply) -> Told {
    let Reply::Error(text) = reply else {
        return Told::Done;
    };
    let word = first_word(text);
    match word.as_str() {
        "TRYAGAIN" | "CLUSTERDOWN" | "NOREPLICAS" | "BUSY" | "OOM" => Told::NotApplied(word),
        "UNKNOWN" => Told::Unknown(word),
        // Nothing that these writers send is theirs to mend: it is told in full.
        _ => Told::Unknown(text.clone()),
    }
}

pub(super) fn first_word(text: &str) -> String {
    text.split(' ').next().unwrap_or_default().to_owned()
}

fn word_of(error: &Error) -> String {
    match error {
        Error::QuorumNotMet(error) if error.maybe_applied => "client: unknown".to_owned(),
        Error::QuorumNotMet(error) => format!("client: {}", error.reason),
        Error::Again { reason, .. } => format!("client: {reason}"),
        Error::Unreachable(_) => "client: unreachable".to_owned(),
        Error::Unknown(text) if text.contains("connection") => "client: connection lost".to_owned(),
        Error::Unknown(_) | Error::Timeout(_) => "client: no answer in time".to_owned(),
        other => format!("client: {other}"),
    }
}
