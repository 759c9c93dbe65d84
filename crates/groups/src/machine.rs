//! The state machines of a program: states that change only by commands, in the same order on every replica.
//!
//! To the groups a machine's states, commands and answers are bytes. Its commands are in the log, and each replica carries them
//! out; so they must come to the same everywhere. `ask` what a client asks · `command` what the log says · `running` what a replica
//! has of a machine.

pub(crate) mod ask;
pub(crate) mod command;
pub(crate) mod running;

use std::collections::BTreeMap;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use rkv_ring::NodeName;
use rkv_ring::keyspace::Settings;

pub use ask::{Ask, answered};

/// Something that is to be done outside.
pub type Later = Pin<Box<dyn Future<Output = ()> + Send>>;

/// What a command is told beside the state. It is the same on every replica.
#[derive(Debug, Clone, Copy)]
pub struct Context<'a> {
    /// The leader that took the command on.
    pub node: &'a str,
    /// The key; empty where there is one state for all.
    pub key: &'a [u8],
    /// The command's place in the log.
    pub index: u64,
    /// The log's time there, in unix milliseconds.
    pub unix_ms: u64,
    /// The version that all members of the group understood when the command was taken on.
    pub version: u32,
}

/// What came of a command.
#[derive(Default)]
pub struct Applied {
    /// What its caller is told.
    pub reply: Bytes,
    /// What the leader does that took it on, and nobody else.
    pub later: Vec<Later>,
}

/// What a replica is in its group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Role {
    /// It leads.
    Leader,
    /// Another one does.
    Follower {
        /// Its node, if it is known.
        leader: Option<NodeName>,
    },
}

/// A machine that a program brings.
pub trait Machine: Send + Sync + 'static {
    /// The latest version of its commands that this program understands, from 1 on.
    fn version(&self) -> u32;

    /// Whether there is one state for all. It is in memory; states by key lie in the store.
    fn is_one(&self) -> bool;

    /// What its keyspace begins with, where it has a state for each key.
    fn policy(&self) -> Settings {
        Settings::default()
    }

    /// A state as [`State::written`] wrote it; `None`: the one that everything begins with.
    fn state(&self, written: Option<&[u8]>) -> Result<Box<dyn State>, String>;

    /// Decodes a command without applying it, and returns the lowest version that can decode it.
    ///
    /// A replica stops at a logged command for which this fails. [`State::apply`] must fail for
    /// such a command too, without changing the state.
    fn decode_command(&self, command: &[u8]) -> Result<u32, String> {
        let _ = command;
        Ok(1)
    }
}

/// One state of a machine. Errors are texts for the caller.
pub trait State: Send {
    /// Why a command may not enter the log.
    fn check(&self, command: &[u8]) -> Result<(), String>;

    /// Carries out a command that a majority has.
    fn apply(&mut self, cx: Context<'_>, command: &[u8]) -> Result<Applied, String>;

    /// Answers.
    fn query(&self, query: &[u8]) -> Result<Bytes, String>;

    /// Whether nothing of it need be kept.
    fn is_gone(&self) -> bool;

    /// The state as bytes.
    fn written(&self) -> Result<Bytes, String>;

    /// The replica here is something else from now on.
    fn on_role(&self, role: &Role);

    /// These nodes have a replica from now on.
    fn on_members(&self, members: &[NodeName]);
}

/// The machines of a program, by name.
#[derive(Clone, Default)]
pub struct Machines(Arc<BTreeMap<String, Arc<dyn Machine>>>);

impl Machines {
    /// One more.
    pub fn add(&mut self, name: &str, machine: Arc<dyn Machine>) {
        Arc::make_mut(&mut self.0).insert(name.to_owned(), machine);
    }

    /// The one of this name.
    pub fn get(&self, name: &str) -> Option<&Arc<dyn Machine>> {
        self.0.get(name)
    }

    /// The latest version that this program understands; 0: it lacks the machine.
    pub(crate) fn version(&self, name: &str) -> u32 {
        self.get(name).map_or(0, |machine| machine.version())
    }

    /// The same of all.
    pub(crate) fn versions(&self) -> BTreeMap<String, u32> {
        let names = self.names();
        names
            .map(|name| (name.to_owned(), self.version(name)))
            .collect()
    }

    /// The names of all.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }
}

impl fmt::Debug for Machines {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.names()).finish()
    }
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
