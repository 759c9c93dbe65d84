//! The writers' connections to the cluster: Redis protocol or the Rust client.

use std::collections::BTreeMap;
use std::time::Duration;

use rkv_client::{Client, Error};
use tokio::runtime::Handle;

use super::fleet::Fleet;
use crate::processes::{Redis, Reply};

/// Longer than the nodes' request timeout (`config/ct.toml`).
pub(super) const TIMEOUT: Duration = Duration::from_secs(4);

/// The outcome of a write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WriteOutcome {
    /// Acknowledged.
    Done,
    /// Not applied, so it may be retried. Holds a short reason.
    NotApplied(String),
    /// Possibly applied. Holds a short reason.
    Unknown(String),
}

/// The value that was read, or a short reason for the failure.
pub type Read = Result<Option<Vec<u8>>, String>;

/// A client protocol.
pub enum Protocol {
    /// Redis protocol, with one connection per node. The caller picks the node.
    Redis(Connections),
    /// The Rust client, which routes by the ring.
    Client(Handle, Client),
}

impl Protocol {
    /// Creates a Redis client without open connections.
    pub fn redis() -> Protocol {
        Protocol::Redis(Connections::default())
    }

    /// Writes `value`, or deletes the key if it is `None`. A Redis client uses node number `at`.
    pub fn write(
        &mut self,
        fleet: &Fleet,
        at: usize,
        key: &str,
        value: Option<&str>,
    ) -> WriteOutcome {
        match self {
            Protocol::Redis(open) => {
                let args: &[&str] = match &value {
                    Some(value) => &["SET", key, value],
                    None => &["DEL", key],
                };
                match open.call(fleet, at, args) {
                    Err(SendError::NeverLeft) => {
                        WriteOutcome::NotApplied("no connection".to_owned())
                    }
                    Err(SendError::Lost) => WriteOutcome::Unknown("connection lost".to_owned()),
                    Ok(reply) => outcome_of(&reply),
                }
            }
            Protocol::Client(runtime, client) => {
                let done = runtime.block_on(async {
                    match value {
                        Some(value) => client.put(key, value.to_owned()).await,
                        None => client.delete(key).await,
                    }
                });
                match done {
                    Ok(()) => WriteOutcome::Done,
                    Err(error) if error.is_retryable() => {
                        WriteOutcome::NotApplied(error_label(&error))
                    }
                    Err(error) => WriteOutcome::Unknown(error_label(&error)),
                }
            }
        }
    }

    /// Reads a key. A Redis client uses node number `at`.
    pub fn read(&mut self, fleet: &Fleet, at: usize, key: &str) -> Read {
        match self {
            Protocol::Redis(open) => match open.call(fleet, at, &["GET", key]) {
                Ok(Reply::Bulk(value)) => Ok(value),
                Ok(reply) => Err(first_word(&reply.text())),
                Err(_) => Err("connection lost".to_owned()),
            },
            Protocol::Client(runtime, client) => {
                let got = runtime.block_on(client.get(key));
                let got = got.map_err(|error| error_label(&error))?;
                Ok(got.map(|value| value.to_vec()))
            }
        }
    }
}

/// Why there is no reply.
pub enum SendError {
    /// The request was not sent.
    NeverLeft,
    /// The connection failed, and the request may have arrived.
    Lost,
}

/// One client's connections to the nodes.
#[derive(Default)]
pub struct Connections {
    open: BTreeMap<u16, Redis>,
    database: Option<&'static str>,
}

impl Connections {
    /// Creates connections that select `database` when they open.
    pub fn to(database: &'static str) -> Connections {
        let database = Some(database);
        Connections {
            database,
            ..Connections::default()
        }
    }

    /// Sends a command to node number `at`.
    pub fn call(&mut self, fleet: &Fleet, at: usize, args: &[&str]) -> Result<Reply, SendError> {
        let ports = fleet.redis_ports();
        let port = *ports
            .get(at % ports.len().max(1))
            .ok_or(SendError::NeverLeft)?;
        let mut redis = match self.open.remove(&port) {
            Some(redis) => redis,
            None => self.connect(port).map_err(|_| SendError::NeverLeft)?,
        };
        let reply = redis.call(args).map_err(|_| SendError::Lost)?;
        self.open.insert(port, redis);
        Ok(reply)
    }

    fn connect(&self, port: u16) -> anyhow::Result<Redis> {
        let mut redis = Redis::connect_within(port, TIMEOUT)?;
        if let Some(database) = self.database {
            redis.call(&["SELECT", database])?;
        }
        Ok(redis)
    }
}

fn outcome_of(reply: &Reply) -> WriteOutcome {
    let Reply::Error(text) = reply else {
        return WriteOutcome::Done;
    };
    let word = first_word(text);
    match word.as_str() {
        "TRYAGAIN" | "CLUSTERDOWN" | "NOREPLICAS" | "BUSY" | "OOM" => {
            WriteOutcome::NotApplied(word)
        }
        "UNKNOWN" => WriteOutcome::Unknown(word),
        // The writers send only valid requests, so report any other error in full.
        _ => WriteOutcome::Unknown(text.clone()),
    }
}

pub(super) fn first_word(text: &str) -> String {
    text.split(' ').next().unwrap_or_default().to_owned()
}

fn error_label(error: &Error) -> String {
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
