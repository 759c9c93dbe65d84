//! Custom replicated state machines: state that changes only through commands, applied in the same
//! order on every replica.
//!
//! This crate treats states, commands and replies as bytes. Commands are logged and every replica
//! applies them, so they must be deterministic.
//!
//! - `request`: client requests.
//! - `calls`: runs the state machine's code in a task.
//! - `command`: log entries.
//! - `lifecycle`: tells the program about role transitions and stops.
//! - `ranges`: lists a range of keys, or applies a command to it.
//! - `running`: a replica's instance of a state machine.
//! - `stop`: why a replica cannot apply a command.
//! - [`digest`]: hashes a state, so that replicas can compare theirs.
//! - [`backup`]: exports and restores states.

pub mod backup;
pub(crate) mod calls;
pub(crate) mod command;
pub mod digest;
pub(crate) mod lifecycle;
mod ranges;
pub(crate) mod request;
pub(crate) mod running;
pub(crate) mod stop;

use std::any::Any;
use std::collections::BTreeMap;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use rkv_ring::NodeName;
use rkv_ring::keyspace::Settings;

pub use lifecycle::{NewRole, ReplicaInfo, ReplicaStop};
pub use request::{MachineCall, answered};

#[doc(hidden)]
pub use crate::compat::machine_names::*;

/// A side effect to run outside the state machine.
pub type SideEffect = Pin<Box<dyn Future<Output = ()> + Send>>;

/// The context of a command, which is identical on every replica.
#[derive(Debug, Clone, Copy)]
pub struct Context<'a> {
    /// The leader that accepted the command.
    pub node: &'a str,
    /// The keyspace's name.
    pub keyspace: &'a str,
    /// The key; empty for a single-state machine.
    pub key: &'a [u8],
    /// Whether an earlier command has left a state.
    pub exists: bool,
    /// The command's log index.
    pub index: u64,
    /// The log's time at that entry, in Unix milliseconds.
    pub unix_ms: u64,
    /// The version that all members supported when the command was accepted.
    pub version: u32,
}

/// The result of a command.
#[derive(Default)]
pub struct Applied {
    /// The reply to the caller.
    pub reply: Bytes,
    /// Side effects, which run only on the leader that accepted the command.
    pub later: Vec<SideEffect>,
    /// The command's contribution to its shard's load. `None` counts as 1.
    pub load: Option<u32>,
    /// Whether the key is deleted, whatever [`State::is_gone`] returns.
    pub deletes_key: bool,
}

/// The context of a query.
#[derive(Debug, Clone, Copy)]
pub struct QueryContext<'a> {
    /// The keyspace's name.
    pub keyspace: &'a str,
    /// The key; empty for a single-state machine.
    pub key: &'a [u8],
    /// Whether a command has left a state. If not, the query runs on the initial state.
    pub exists: bool,
    /// Whether the query is a stale read, which any replica may serve.
    pub is_stale: bool,
}

/// A replica's role in its group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Role {
    /// The replica is the leader.
    Leader,
    /// The replica is not the leader.
    Follower {
        /// The leader's node, if known.
        leader: Option<NodeName>,
    },
}

/// A custom state machine, supplied by the embedding program.
pub trait Machine: Send + Sync + 'static {
    /// Returns the latest command version that this program supports, starting at 1.
    fn version(&self) -> u32;

    /// Returns whether there is a single state, which is kept in memory. Otherwise each key has a
    /// state, which is kept in the store.
    fn is_one(&self) -> bool;

    /// Returns whether its states implement [`State::digest`], so that replicas are compared.
    fn has_digests(&self) -> bool {
        false
    }

    /// Returns the initial keyspace settings for a machine with a state per key.
    fn policy(&self) -> Settings {
        Settings::default()
    }

    /// Decodes a state from [`State::written`], or returns the initial state for `None`.
    fn state(&self, written: Option<&[u8]>) -> Result<Box<dyn State>, String>;

    /// Decodes a command without applying it, and returns the lowest version that can decode it.
    ///
    /// A replica stops at a logged command for which this fails. [`State::apply`] must fail for
    /// such a command too, without changing the state.
    fn decode_command(&self, command: &[u8]) -> Result<u32, String> {
        let _ = command;
        Ok(1)
    }

    /// Returns whether [`Machine::on_transition`] and [`Machine::on_stop`] are to be called.
    fn observes_replicas(&self) -> bool {
        false
    }

    /// Called with the first role of a local replica, and with each later one.
    fn on_transition(&self, replica: &ReplicaInfo, role: &NewRole) {
        let _ = (replica, role);
    }

    /// Called last for a local replica, with its single state if it has one.
    fn on_stop(&self, replica: &ReplicaInfo, reason: &ReplicaStop, state: Option<&dyn State>) {
        let _ = (replica, reason, state);
    }
}

/// One state of a state machine. Errors are messages for the caller.
pub trait State: Any + Send {
    /// Validates a command before it is logged.
    fn check(&self, command: &[u8]) -> Result<(), String>;

    /// Applies a committed command.
    fn apply(&mut self, cx: Context<'_>, command: &[u8]) -> Result<Applied, String>;

    /// Evaluates a read-only query.
    fn query(&self, query: &[u8]) -> Result<Bytes, String>;

    /// Evaluates a query in its context. Also returns its contribution to the shard's load.
    fn query_in(&self, cx: QueryContext<'_>, query: &[u8]) -> Result<(Bytes, u32), String> {
        let _ = cx;
        Ok((self.query(query)?, 1))
    }

    /// Applies a committed change of the voters to a single state. Returns its side effects.
    fn apply_members(&mut self, cx: Context<'_>, members: &[NodeName]) -> Vec<SideEffect> {
        let _ = (cx, members);
        Vec::new()
    }

    /// Returns the size in bytes that counts towards the policy, or `None` for the stored size.
    fn reported_size(&self) -> Option<u64> {
        None
    }

    /// Returns whether the state can be deleted.
    fn is_gone(&self) -> bool;

    /// Serializes the state.
    fn written(&self) -> Result<Bytes, String>;

    /// Returns the result of [`crate::machine::digest::hash`] for the state.
    fn digest(&self, schema: &mut crate::machine::digest::Schema) -> Result<u64, String> {
        let _ = schema;
        Err("the machine has no digests".to_owned())
    }

    /// Called when the local replica's role changes.
    fn on_role(&self, role: &Role);

    /// Called when the set of nodes with a replica changes.
    fn on_members(&self, members: &[NodeName]);
}

/// A program's state machines, by name.
#[derive(Clone, Default)]
pub struct Machines(Arc<BTreeMap<String, Arc<dyn Machine>>>);

impl Machines {
    /// Registers a state machine.
    pub fn add(&mut self, name: &str, machine: Arc<dyn Machine>) {
        Arc::make_mut(&mut self.0).insert(name.to_owned(), machine);
    }

    /// Returns the state machine with this name, which may be qualified with a keyspace.
    pub fn get(&self, name: &str) -> Option<&Arc<dyn Machine>> {
        self.0.get(split_name(name).0)
    }

    /// Returns whether any state machine [observes its replicas](Machine::observes_replicas).
    pub(crate) fn has_observers(&self) -> bool {
        self.0.values().any(|machine| machine.observes_replicas())
    }

    /// Returns the latest supported version of a state machine; 0 if it is not registered.
    pub(crate) fn version(&self, name: &str) -> u32 {
        self.get(name).map_or(0, |machine| machine.version())
    }

    /// Returns the latest supported version of each state machine.
    pub(crate) fn versions(&self) -> BTreeMap<String, u32> {
        let names = self.names();
        names
            .map(|name| (name.to_owned(), self.version(name)))
            .collect()
    }

    /// Returns the names of all state machines.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }
}

impl fmt::Debug for Machines {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.names()).finish()
    }
}

/// Returns the name under which a group logs and stores its state machine: `machine/keyspace`, or
/// only `machine` if the keyspace has the same name. Neither name can contain a slash.
///
/// Every replica thus knows the keyspace from the log alone, however old its ring is.
pub(crate) fn qualified_name(machine: &str, keyspace: &str) -> String {
    match machine == keyspace {
        true => machine.to_owned(),
        false => format!("{machine}/{keyspace}"),
    }
}

/// Returns the machine and the keyspace of a [`qualified_name`].
pub(crate) fn split_name(name: &str) -> (&str, &str) {
    name.split_once('/').unwrap_or((name, name))
}

/// Runs user code, and turns a panic in it into an error that carries the panic's message.
pub fn guarded<T>(run: impl FnOnce() -> Result<T, String>) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(|panic| {
        let formatted = panic.downcast_ref::<String>().map(String::as_str);
        let message = formatted.or_else(|| panic.downcast_ref::<&str>().copied());
        let message = message.unwrap_or("see the node's log");
        Err(format!("the machine's own code panicked: {message}"))
    })
}
