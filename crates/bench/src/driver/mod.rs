//! Drivers, which send operations to the target.

mod native;
mod redis;
mod service;

use std::borrow::Cow;

use bytes::Bytes;

use crate::keys::Key;
use crate::plan::{BenchError, Driver, Plan};

use native::{Clients, NativeConnection};
use redis::{Endpoints, RedisConnection};

/// A request: a put if it has a value, otherwise a get.
#[derive(Debug, Clone)]
pub(crate) struct Call {
    pub(crate) key: Key,
    pub(crate) put: Option<Bytes>,
}

/// The result of a successful request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Response {
    Put,
    Got(Option<Bytes>),
    /// A service's reply to a get, whose format is unknown.
    Unverified,
}

/// The error of a failed request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failed {
    /// The category under which the error is counted.
    pub kind: Cow<'static, str>,
    /// A human-readable description.
    pub message: String,
}

impl Failed {
    /// Creates an error of this kind.
    pub fn new(kind: impl Into<Cow<'static, str>>, message: impl Into<String>) -> Failed {
        Failed {
            kind: kind.into(),
            message: message.into(),
        }
    }
}

/// The system under test.
#[derive(Debug)]
pub(crate) enum Target {
    Native(Clients),
    Redis(Endpoints),
}

impl Target {
    /// Sets up the plan's driver for `addresses`. Fails if the target does not reply.
    pub(crate) async fn open(plan: &Plan, addresses: &[String]) -> Result<Target, BenchError> {
        match plan.driver {
            Driver::Native | Driver::Quorum | Driver::Strong | Driver::Service => {
                Clients::open(plan, addresses).await.map(Target::Native)
            }
            Driver::Redis => Endpoints::open(plan, addresses).await.map(Target::Redis),
        }
    }

    /// Returns a connection for the given worker.
    pub(crate) async fn connection(&self, worker: usize) -> Result<Connection, BenchError> {
        match self {
            Target::Native(clients) => Ok(Connection::Native(clients.connection(worker))),
            Target::Redis(endpoints) => {
                let connection = endpoints.connection(worker).await?;
                Ok(Connection::Redis(Box::new(connection)))
            }
        }
    }

    /// Returns the target's name and version, if it reports them.
    pub(crate) fn version(&self) -> Option<String> {
        match self {
            Target::Native(_) => None,
            Target::Redis(endpoints) => endpoints.version.clone(),
        }
    }
}

/// One worker's connection. Calls are sent together, and their replies are awaited in order.
#[derive(Debug)]
pub(crate) enum Connection {
    Native(NativeConnection),
    Redis(Box<RedisConnection>),
}

impl Connection {
    /// Sends `calls`. The native drivers defer this to [`reply`](Connection::reply).
    pub(crate) async fn send(&mut self, calls: &[Call]) -> Result<(), Failed> {
        match self {
            Connection::Native(_) => Ok(()),
            Connection::Redis(connection) => connection.send(calls).await,
        }
    }

    /// Returns the reply to `call`, which must be the oldest outstanding call.
    pub(crate) async fn reply(&mut self, call: &Call) -> Result<Response, Failed> {
        match self {
            Connection::Native(connection) => connection.call(call).await,
            Connection::Redis(connection) => connection.reply(call).await,
        }
    }

    /// Abandons all outstanding calls.
    pub(crate) fn abandon(&mut self) {
        match self {
            Connection::Native(_) => {}
            Connection::Redis(connection) => connection.abandon(),
        }
    }
}
