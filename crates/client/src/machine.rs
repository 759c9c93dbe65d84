//! User-defined replicated state machines, and the handles that call them.
//!
//! A node program registers a state machine with `rkv_node::Node`. Any client can then call it by
//! name.

pub(crate) mod keys;

use std::any::Any;
use std::fmt;
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rkv_messages::MAX_BODY;
#[doc(hidden)]
pub use rkv_messages::machine::MachineRequest;
use rkv_messages::machine_keys::KeysRequest;
use rkv_ring::NodeName;
use tokio::time::{Instant, sleep};

use crate::client::Client;
use crate::error::{Error, Result};
use crate::keyspaces::Shard;
use crate::retry::RetryPolicy;
use crate::strong::Data;
use crate::typed::{decode, encode};

#[doc(hidden)]
pub use crate::compat::machine_names::*;

/// Interval between checks whether a leadership transfer has completed.
const TRANSFER_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Number of checks before the transfer is requested again.
const MAX_TRANSFER_POLLS: u32 = 50;

/// A replicated state machine: a state that only commands can change.
///
/// A node program runs it in one of three modes:
///
/// | `rkv_node::Node::` | instances | commands are accepted by |
/// |---|---|---|
/// | `machine` | one | its Raft leader |
/// | `machines` | one per key | the Raft leader of the key's shard |
/// | `merging` | one per key | any owner of the key: see [`Merging`] |
///
/// With Raft, all replicas apply the same commands in the same order, once a majority has logged
/// them. [`apply`](Machine::apply) must therefore be deterministic: take the time from
/// [`Cx::unix_ms`], use no random numbers, and do not depend on the iteration order of a `HashMap`.
/// The state survives the failure of any minority of its replicas.
///
/// States and commands are stored in their serde encoding, so a new program must decode those of
/// the old one: add fields with `#[serde(default)]`, and keep old variants. A replica that cannot
/// decode a logged command or its state stops, leaves its data unchanged, and raises an alarm in
/// `rkv status`. Its node is not ready until it runs a program that can.
///
/// With Raft, these methods run one at a time on each replica, and not always on the same thread. A
/// slow one delays the commands and queries of its own shard, but no other keyspace and no
/// heartbeat. It cannot be aborted, so move I/O to [`Cx::on_leader`]. If a method panics, the
/// caller gets an error. A single-instance state keeps the changes made before the panic, on all
/// replicas alike.
pub trait Machine: Data + Default {
    /// The highest command version that this program supports.
    ///
    /// Increase it when you add a command that older programs cannot apply in the same way, and
    /// make [`apply`](Machine::apply) branch on [`Cx::version`]. Replicas then stay consistent
    /// during a rolling upgrade.
    const VERSION: u32 = 1;

    /// A request that changes the state, usually an enum.
    type Command: Data;
    /// The result of a command.
    type Reply: Data;
    /// A read-only request.
    type Query: Data;
    /// The result of a query.
    type Answer: Data;

    /// Applies a command. The initial state is `Self::default()`, unless the machine is registered
    /// with an init argument that supplies another.
    fn apply(&mut self, cx: &mut Cx<'_>, command: Self::Command) -> Self::Reply;

    /// Evaluates a query against the current state.
    fn query(&self, query: Self::Query) -> Self::Answer;

    /// Evaluates a query for a key that has no state. `self` is the initial state.
    fn query_missing(&self, query: Self::Query) -> Self::Answer {
        self.query(query)
    }

    /// Returns how much a query counts towards [`Policy::load_per_shard`](crate::Policy). The
    /// policy sets the load of a query for a missing key, and [`Cx::set_load`] that of a command.
    fn query_load(&self, query: &Self::Query) -> u32 {
        let _ = query;
        1
    }

    /// Returns the bytes that this per-key state counts towards
    /// [`Policy::bytes_per_shard`](crate::Policy), in place of its stored size.
    ///
    /// Return `Some` for all states or for none. The leader decodes a shard's states to ask them,
    /// and does so only if the initial state returns `Some`.
    fn reported_size(&self) -> Option<u64> {
        None
    }

    /// Applies a change of the group's voters to a single-instance state. `members` are their nodes,
    /// in order. It is not called for per-key states.
    ///
    /// Every replica calls this at the log position at which the change completes, and once before
    /// the first command. Like [`apply`](Machine::apply), it must be deterministic, and can
    /// schedule side effects. To add it to a machine that is in use, raise
    /// [`VERSION`](Machine::VERSION) and do nothing while [`Cx::version`] is lower.
    fn apply_members(&mut self, cx: &mut Cx<'_>, members: &[NodeName]) {
        let _ = (cx, members);
    }

    /// Validates a command against the current state before it is accepted. The caller receives an
    /// `Err` as [`Error::Refused`].
    ///
    /// Earlier commands may still be in flight, so check conditions that must hold at execution
    /// time in [`apply`](Machine::apply).
    fn check(&self, command: &Self::Command) -> Result<(), String> {
        let _ = command;
        Ok(())
    }

    /// Returns the lowest [`VERSION`](Machine::VERSION) whose programs can decode `command`.
    ///
    /// The leader rejects the command with [`Error::Refused`] until every replica runs at least
    /// that version. Without this check, a new enum variant that is sent during a rolling upgrade
    /// stops the replicas that have not been upgraded yet. Merging machines ignore it.
    fn min_version(command: &Self::Command) -> u32 {
        let _ = command;
        1
    }

    /// Returns whether this per-key state is empty and can be deleted. The key then restarts from
    /// the default state.
    ///
    /// A merging state is deleted after it has been empty on all replicas for `delete.grace_s`.
    /// Until then, an old replica may still be merged with new writes.
    fn is_gone(&self) -> bool {
        false
    }

    /// Called when the local replica becomes leader or follower. For per-key state machines it is
    /// called on the initial state. `rkv_node::Hooks::on_transition` also reports candidates, and
    /// names the shard.
    fn on_role(&self, role: Role) {
        let _ = role;
    }

    /// Called with the nodes that now have a replica. The call may be repeated after a restart.
    /// To change the state, use [`apply_members`](Machine::apply_members).
    fn on_members(&self, members: &[NodeName]) {
        let _ = members;
    }
}

/// A state machine that needs no leader because its states can be merged: a state-based CRDT.
///
/// Any owner of a key accepts commands. It replies once a majority of the owners, and all owners
/// that are up, have the new state. States that diverge, for example in a network partition, are
/// merged.
pub trait Merging: Machine {
    /// Merges the state of another replica into this one.
    ///
    /// Must be commutative, associative and idempotent. Equal states must also have equal
    /// encodings, so use a `BTreeMap` rather than a `HashMap`.
    fn merge(&mut self, other: Self);
}

/// The Raft role of a replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Role {
    /// This replica accepts commands.
    Leader,
    /// This replica is not the leader.
    Follower {
        /// The leader's node, if known.
        leader: Option<NodeName>,
    },
}

type Effect = Pin<Box<dyn Future<Output = ()> + Send>>;

/// The context of a command: its metadata, and a way to schedule side effects.
pub struct Cx<'a> {
    node: &'a str,
    keyspace: &'a str,
    key: &'a [u8],
    exists: bool,
    init_arg: Option<&'a (dyn Any + Send + Sync)>,
    unix_ms: u64,
    index: u64,
    version: u32,
    load: Option<u32>,
    deletes_key: bool,
    effects: Vec<Effect>,
}

impl<'a> Cx<'a> {
    /// Creates a context. For use by the node only.
    #[doc(hidden)]
    pub fn new(node: &'a str, key: &'a [u8], unix_ms: u64, (index, version): (u64, u32)) -> Cx<'a> {
        Cx {
            node,
            keyspace: "",
            key,
            exists: true,
            init_arg: None,
            unix_ms,
            index,
            version,
            load: None,
            deletes_key: false,
            effects: Vec::new(),
        }
    }

    /// Completes the context. For use by the node only.
    #[doc(hidden)]
    pub fn of_instance(
        self,
        keyspace: &'a str,
        exists: bool,
        init_arg: Option<&'a (dyn Any + Send + Sync)>,
    ) -> Cx<'a> {
        Cx {
            keyspace,
            exists,
            init_arg,
            ..self
        }
    }

    /// Returns the command's load, and whether it deletes its key. For use by the node only.
    #[doc(hidden)]
    pub fn requested(&self) -> (Option<u32>, bool) {
        (self.load, self.deletes_key)
    }

    /// Returns the scheduled side effects. For use by the node only.
    #[doc(hidden)]
    pub fn into_later(self) -> Vec<Effect> {
        self.effects
    }

    /// Returns the key, which is empty for a single-instance state machine.
    pub fn key(&self) -> &[u8] {
        self.key
    }

    /// Returns the name of the keyspace. It is the machine's name, unless the keyspace was
    /// [registered](Client::register_keyspace) under another.
    pub fn keyspace(&self) -> &str {
        self.keyspace
    }

    /// Returns whether the key had a state before this command. If not, the command runs on the
    /// initial state. A single-instance state exists from its first command on.
    pub fn key_exists(&self) -> bool {
        self.exists
    }

    /// Deletes the key after this command, whatever its state. This applies to Raft-backed per-key
    /// state machines only; a merging state is deleted through [`Machine::is_gone`].
    pub fn delete_key(&mut self) {
        self.deletes_key = true;
    }

    /// Sets how much this command counts towards [`Policy::load_per_shard`](crate::Policy).
    /// Default: 1.
    pub fn set_load(&mut self, load: u32) {
        self.load = Some(load);
    }

    /// Returns the init argument with which this node's program has registered the machine, or
    /// `None` if there is none of type `T`. See `rkv_node::Hooks`.
    ///
    /// Use it for the handles that a [side effect](Cx::on_leader) needs. With Raft, the new state
    /// and the reply must not depend on anything in it that differs between nodes or restarts.
    pub fn init_arg<T: Any>(&self) -> Option<&'a T> {
        self.init_arg?.downcast_ref()
    }

    /// Returns the node that accepted the command. Use it to keep mergeable per-node counts. It is
    /// empty for a change of the members.
    pub fn node(&self) -> &str {
        self.node
    }

    /// Returns the Unix time in milliseconds. With Raft it is the same on every replica and never
    /// decreases from one command to the next.
    pub fn unix_ms(&self) -> u64 {
        self.unix_ms
    }

    /// Returns the command's Raft log index. It increases with every command, so it can serve as a
    /// fencing token. Always 0 in a merging state machine.
    pub fn index(&self) -> u64 {
        self.index
    }

    /// Returns the lowest [`VERSION`](Machine::VERSION) among the replicas at the time the command
    /// was accepted. It never decreases.
    pub fn version(&self) -> u32 {
        self.version
    }

    /// Schedules a side effect, such as a message to another system.
    ///
    /// The effect runs at most once, on the leader that accepted the command. It does not run if
    /// that leader fails or is deposed before it applies the command. Other replicas drop the
    /// future without polling it. In a merging state machine, the effect starts once a majority of
    /// the owners has the new state.
    pub fn on_leader(&mut self, effect: impl Future<Output = ()> + Send + 'static) {
        self.effects.push(Box::pin(effect));
    }
}

impl fmt::Debug for Cx<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cx")
            .field("node", &self.node)
            .field("unix_ms", &self.unix_ms)
            .field("index", &self.index)
            .finish_non_exhaustive()
    }
}

/// # State machines
impl Client {
    /// Returns a handle to the single-instance state machine `name`. The nodes' program must
    /// register it; see [`Machine`].
    pub fn machine<M: Machine>(&self, name: &str) -> Replicated<M> {
        self.machines(name).only()
    }

    /// Returns a handle to the per-key state machine `name`. The nodes' program must register it;
    /// see [`Machine`].
    pub fn machines<M: Machine>(&self, name: &str) -> Machines<M> {
        Machines::new(self.clone(), name)
    }
}

/// A handle to a per-key state machine. Created by [`Client::machines`]; cheap to clone.
pub struct Machines<M> {
    client: Client,
    name: Arc<str>,
    timeout: Option<Duration>,
    retry: Option<Arc<dyn RetryPolicy>>,
    machine: PhantomData<fn() -> M>,
}

impl<M: Machine> Machines<M> {
    pub(crate) fn new(client: Client, name: &str) -> Machines<M> {
        Machines {
            client,
            name: name.into(),
            timeout: None,
            retry: None,
            machine: PhantomData,
        }
    }

    /// Returns the instance for `key`. A new key starts from the initial state.
    pub fn at(&self, key: impl AsRef<[u8]>) -> Replicated<M> {
        Replicated {
            all: self.clone(),
            key: Bytes::copy_from_slice(key.as_ref()),
            is_stale: false,
        }
    }

    /// Returns the instance of a single-instance state machine, which has the empty key.
    pub(crate) fn only(&self) -> Replicated<M> {
        self.at([])
    }

    /// Returns the current shards of a Raft-backed state machine.
    pub async fn shards(&self) -> Result<Vec<Shard>> {
        self.client
            .with_timeout(self.timeout)
            .shards(&self.name)
            .await
    }

    /// Returns a handle to the Raft groups of a Raft-backed state machine.
    pub fn raft(&self) -> crate::Raft {
        self.client.with_timeout(self.timeout).raft(&self.name)
    }

    /// Returns a handle that uses `timeout` for each call instead of the client's timeout.
    pub fn within(&self, timeout: Duration) -> Machines<M> {
        Machines {
            timeout: Some(timeout),
            ..self.clone()
        }
    }

    /// Returns a handle that repeats a failed call as `policy` decides, each time with a new
    /// timeout. The policy is consulted only for [retryable](Error::is_retryable) errors, so no
    /// command is applied twice.
    ///
    /// Within its timeout, a call already waits for elections, splits and merges.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # use rkv_client::{Error, Machine, Machines};
    /// # fn handle<Stock: Machine>(stock: Machines<Stock>) -> Machines<Stock> {
    /// // Up to three retries, one second apart, of a call that has 500 ms.
    /// let policy = |tries, _: &Error| (tries <= 3).then_some(Duration::from_secs(1));
    /// stock.within(Duration::from_millis(500)).retry(policy)
    /// # }
    /// ```
    pub fn retry(&self, policy: impl RetryPolicy) -> Machines<M> {
        Machines {
            retry: Some(Arc::new(policy)),
            ..self.clone()
        }
    }

    /// Runs `call` until it succeeds or the handle's retry policy gives up.
    async fn with_retries<T, F>(&self, call: impl Fn() -> F) -> Result<T>
    where
        F: Future<Output = Result<T>>,
    {
        let mut tries = 0_u32;
        loop {
            let error = match call().await {
                Err(error) if error.is_retryable() => error,
                result => return result,
            };
            tries = tries.saturating_add(1);
            match self.retry.as_ref().and_then(|it| it.after(tries, &error)) {
                Some(delay) => sleep(delay).await,
                None => return Err(error),
            }
        }
    }

    /// Sends a request about keys, and returns the encoded reply.
    pub(crate) async fn call_about_keys(&self, key: Bytes, request: &KeysRequest) -> Result<Bytes> {
        let is_repeatable = !matches!(request, KeysRequest::WriteAll { .. });
        let call = (self.name.to_string(), key, encode(request)?);
        let send = || {
            self.client
                .command("machine", call.clone(), is_repeatable, self.timeout)
        };
        match self.with_retries(send).await {
            Ok((reply, ..)) => Ok(reply),
            // A merging machine, which rejects the empty key of a range.
            Err(Error::Invalid { reason, .. }) if reason == "bad_key" && call.1.is_empty() => {
                let message = format!("{} is not a Raft-backed state machine", self.name);
                Err(Error::invalid("not_strong", message))
            }
            Err(Error::Invalid { reason, .. }) if reason == "bad_command" => {
                let message =
                    "the node does not support this call, or the shard's slots are invalid";
                Err(Error::invalid(&reason, message))
            }
            Err(error) => Err(error),
        }
    }
}

/// A handle to one state machine instance. Created by [`Client::machine`] and [`Machines::at`];
/// cheap to clone.
///
/// The handle finds the leader automatically, including across elections, and never applies a
/// command twice.
///
/// # Errors
///
/// After [`Error::Unknown`] the command may have been applied: the call timed out, its
/// [session](crate#sessions) failed, or the reply is too large or not a [`Machine::Reply`]. All
/// other errors guarantee that it was not applied. [`Error::NoLeader`] means that no majority was
/// reachable in time.
pub struct Replicated<M> {
    all: Machines<M>,
    key: Bytes,
    is_stale: bool,
}

impl<M: Machine> Replicated<M> {
    /// Applies a command and returns its reply.
    pub async fn write(&self, command: M::Command) -> Result<M::Reply> {
        self.submit(MachineRequest::Write(command), self.all.timeout)
            .await
    }

    /// Evaluates a query. With Raft, the result reflects every command that was acknowledged before
    /// the call.
    pub async fn read(&self, query: M::Query) -> Result<M::Answer> {
        let request = match self.is_stale {
            true => MachineRequest::Stale(query),
            false => MachineRequest::Read(query),
        };
        self.submit(request, self.all.timeout).await
    }

    /// Like [`read`](Replicated::read), but returns `None` without evaluating the query if the key
    /// has no state. A single-instance state exists from its first command on.
    pub async fn read_existing(&self, query: M::Query) -> Result<Option<M::Answer>> {
        let (query, is_stale) = (encode(&query)?, self.is_stale);
        let request = KeysRequest::ReadExisting { query, is_stale };
        let reply = self.all.call_about_keys(self.key.clone(), &request).await?;
        (!reply.is_empty()).then(|| decode(&reply)).transpose()
    }

    /// Returns a handle that reads from any replica. Its reads work without a majority, but may
    /// return stale data.
    pub fn stale(&self) -> Replicated<M> {
        Replicated {
            is_stale: true,
            ..self.clone()
        }
    }

    /// Returns a handle that uses `timeout` for each call.
    pub fn within(&self, timeout: Duration) -> Replicated<M> {
        Replicated {
            all: self.all.within(timeout),
            ..self.clone()
        }
    }

    /// Returns a handle to the state machine's Raft groups, with this instance's shard selected.
    pub fn raft(&self) -> crate::Raft {
        self.all.raft().at(&self.key)
    }

    /// Returns a handle that repeats a failed call; see [`Machines::retry`].
    pub fn retry(&self, policy: impl RetryPolicy) -> Replicated<M> {
        Replicated {
            all: self.all.retry(policy),
            ..self.clone()
        }
    }

    /// Returns the leader's node, waiting for an election if necessary.
    pub async fn leader(&self) -> Result<NodeName> {
        self.submit(MachineRequest::Leader(()), self.all.timeout)
            .await
    }

    /// Transfers leadership to the replica on node `to`, for example before maintenance. `None`
    /// selects the most up-to-date replica. Returns the new leader.
    ///
    /// The balancer leaves the new leader in place for 15 minutes; call again to extend that. An
    /// election still replaces a leader that fails.
    pub async fn hand_over(&self, to: Option<&NodeName>) -> Result<NodeName> {
        let timeout = self.all.client.timeout_for(self.all.timeout)?;
        let until = Instant::now() + timeout;
        let left = || match until.saturating_duration_since(Instant::now()) {
            Duration::ZERO => Err(Error::Timeout(timeout)),
            left => Ok(Some(left.max(Duration::from_millis(1)))),
        };
        loop {
            let new_leader: NodeName = self
                .submit(MachineRequest::HandOver(to.cloned()), left()?)
                .await?;
            for _ in 0..MAX_TRANSFER_POLLS {
                if self
                    .submit::<NodeName>(MachineRequest::Leader(()), left()?)
                    .await?
                    == new_leader
                {
                    // The same request to the new leader pins leadership there, unless the
                    // balancer has moved it in between.
                    let pin = MachineRequest::HandOver(Some(new_leader.clone()));
                    self.submit::<NodeName>(pin, left()?).await?;
                    if self
                        .submit::<NodeName>(MachineRequest::Leader(()), left()?)
                        .await?
                        == new_leader
                    {
                        return Ok(new_leader);
                    }
                }
                sleep(TRANSFER_POLL_INTERVAL).await;
            }
        }
    }

    async fn submit<T: Data>(
        &self,
        request: MachineRequest<M::Command, M::Query>,
        timeout: Option<Duration>,
    ) -> Result<T> {
        let is_repeatable = !matches!(request, MachineRequest::Write(_));
        let (service, command) = (self.all.name.to_string(), encode(&request)?);
        if command.len() > MAX_BODY / 2 {
            let message = format!("the command is too large: {} bytes", command.len());
            return Err(Error::invalid("value_too_large", message));
        }
        let call = (service, self.key.clone(), command);
        let client = &self.all.client;
        let send = || client.command("machine", call.clone(), is_repeatable, timeout);
        let reply = self.all.with_retries(send);
        decode(&reply.await?.0).map_err(|error| match is_repeatable {
            true => error,
            false => error.after_write(),
        })
    }
}

impl<M> Clone for Machines<M> {
    fn clone(&self) -> Machines<M> {
        Machines {
            client: self.client.clone(),
            name: self.name.clone(),
            timeout: self.timeout,
            retry: self.retry.clone(),
            machine: PhantomData,
        }
    }
}

impl<M> Clone for Replicated<M> {
    fn clone(&self) -> Replicated<M> {
        Replicated {
            all: self.all.clone(),
            key: self.key.clone(),
            is_stale: self.is_stale,
        }
    }
}

impl<M> fmt::Debug for Machines<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Machines")
            .field("name", &self.name)
            .finish_non_exhaustive()
    }
}

impl<M> fmt::Debug for Replicated<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Replicated")
            .field("name", &self.all.name)
            .finish_non_exhaustive()
    }
}
