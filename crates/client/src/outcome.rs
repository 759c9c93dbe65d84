//! The options of quorum calls, and their results.

use std::time::Duration;

use rkv_quorum::outcome::{ReplicaResult, Replicas};

/// Options of one write. Unset quorums and TTL default to the keyspace's properties.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct WriteOptions {
    /// Restricts the write to the first `n` replicas of the key.
    pub n: Option<u32>,
    /// The number of replicas that must acknowledge the write.
    pub w: Option<u32>,
    /// The number of acknowledgements that must come from owners of the key, not fallbacks.
    pub pw: Option<u32>,
    /// The time to live of the value.
    pub ttl: Option<Duration>,
    /// The timeout of the write. `None` uses the client's timeout.
    pub timeout: Option<Duration>,
}

/// Options of one read. Unset quorums default to the keyspace's properties.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct ReadOptions {
    /// Restricts the read to the first `n` replicas of the key.
    pub n: Option<u32>,
    /// The number of replicas that must reply.
    pub r: Option<u32>,
    /// The number of replies that must come from owners of the key, not fallbacks.
    pub pr: Option<u32>,
    /// The timeout of the read. `None` uses the client's timeout.
    pub timeout: Option<Duration>,
}

macro_rules! setters {
    ($options:ident: $($(#[$doc:meta])* $name:ident: $value:ty),* $(,)?) => {
        impl $options {
            $($(#[$doc])*
            pub fn $name(mut self, $name: $value) -> $options {
                self.$name = Some($name);
                self
            })*
        }
    };
}

setters!(WriteOptions:
    /// Restricts the write to the first `n` replicas of the key.
    n: u32,
    /// Sets the number of replicas that must acknowledge the write.
    w: u32,
    /// Sets the number of acknowledgements that must come from owners.
    pw: u32,
    /// Sets the time to live of the value.
    ttl: Duration,
    /// Sets the timeout of the write.
    timeout: Duration,
);
setters!(ReadOptions:
    /// Restricts the read to the first `n` replicas of the key.
    n: u32,
    /// Sets the number of replicas that must reply.
    r: u32,
    /// Sets the number of replies that must come from owners.
    pr: u32,
    /// Sets the timeout of the read.
    timeout: Duration,
);

/// The result of an operation that reached its quorum.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Outcome<V = ()> {
    /// Always [`Reason::Finished`]; failures are returned as an [`Error`](crate::Error).
    pub reason: Reason,
    /// The value that was read.
    pub value: V,
    /// The replicas that had replied when the quorum was met: at least w (or r), at most n.
    pub result: Vec<ReplicaResult>,
}

/// The reason why an operation completed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Reason {
    /// Enough replicas replied.
    Finished,
}

impl<V> Outcome<V> {
    pub(crate) fn finished(value: V, replicas: Replicas) -> Outcome<V> {
        Outcome {
            reason: Reason::Finished,
            value,
            result: replicas.into_vec(),
        }
    }
}
