//! States with commands of one's own, and the handles that call them.
//!
//! A program that is a node runs them (`rkv_node::Node`); any client calls them by name.

use std::fmt;
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rkv_messages::MAX_BODY;
#[doc(hidden)]
pub use rkv_messages::machine::Ask;
use rkv_ring::NodeName;
use tokio::time::{Instant, sleep};

use crate::client::Client;
use crate::error::{Error, Result};
use crate::keyspaces::Shard;
use crate::strong::Data;
use crate::typed::{decode, encode};

/// How long a client waits before it asks again whether leadership was handed over.
const LOOK_AGAIN: Duration = Duration::from_millis(20);
/// How often it asks before it says once more who is to lead.
const LOOKS: u32 = 50;

/// A state that changes by commands alone.
///
/// A program runs it in one of three ways:
///
/// | `rkv_node::Node::` | there is | who takes commands |
/// |---|---|---|
/// | `machine` | one state for all | its leader |
/// | `machines` | one for each key | their leader |
/// | `merging` | one for each key | any owner of the key: see [`Merging`] |
///
/// With a leader all replicas carry out the same commands in the same order, once a majority has them. So [`apply`](Machine::apply)
/// must come to the same everywhere: it takes the time from [`Cx::unix_ms`], draws no random numbers, and does not depend on the order
/// of a `HashMap`. Its state survives the death of any minority of its nodes.
///
/// States and commands are stored as serde writes them, so a new program must decode those of the
/// old one: add fields with `#[serde(default)]`, and keep old variants. A replica that cannot decode
/// a logged command or its state stops, leaves its data unchanged, and raises an alarm in
/// `rkv status`. Its node is not ready until it runs a program that can.
///
/// These functions run on the thread that serves all strong keyspaces of a node. What takes longer than some milliseconds belongs into
/// [`Cx::on_leader`]. If one panics, its caller is told so, and what it had changed of an only state stays, on all replicas alike.
pub trait Machine: Data + Default {
    /// The latest version of its commands that this program understands. Raise it with a command that older programs cannot carry out
    /// as this one does, and let [`apply`](Machine::apply) go by [`Cx::version`]: so programs may differ while nodes are upgraded one
    /// after the other.
    const VERSION: u32 = 1;

    /// What changes it. An enum, usually.
    type Command: Data;
    /// What the caller of a command is told.
    type Reply: Data;
    /// What can be asked without changing it.
    type Query: Data;
    /// What is answered.
    type Answer: Data;

    /// Carries out a command. Everything begins with the default state.
    fn apply(&mut self, cx: &mut Cx<'_>, command: Self::Command) -> Self::Reply;

    /// Answers.
    fn query(&self, query: Self::Query) -> Self::Answer;

    /// Whether a command is taken on, by the state that is there when it comes. `Err` goes to the caller as
    /// [`Error::Refused`]. Commands before it may still be under way: what must hold when it is carried out
    /// belongs into [`apply`](Machine::apply).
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

    /// Where there is a state for each key: whether this one can go, because there is nothing left to remember. The key begins anew
    /// with the default. A merging state goes when all its copies have been so for `delete.grace_s`; until then one of them may
    /// still be merged with what comes anew.
    fn is_gone(&self) -> bool {
        false
    }

    /// The replica on this node begins to lead, or to follow. With a state for each key this is asked of a default one.
    fn on_role(&self, role: Role) {
        let _ = role;
    }

    /// These nodes have a replica from now on; may be told again after a restart.
    fn on_members(&self, members: &[NodeName]) {
        let _ = members;
    }
}

/// A machine that needs no leader, because two of its states have a meaning together.
///
/// Any owner of a key takes commands on. It answers when a majority of the owners, and all that are up, have the new state; states
/// that differ, as after a network was cut, are merged.
pub trait Merging: Machine {
    /// Takes in another copy's state. Must commute, associate and repeat: `a` with `b` is `b` with `a`, and `a` with `a` is `a`. Equal
    /// states must also be written alike, so a `BTreeMap` will do and a `HashMap` will not.
    fn merge(&mut self, other: Self);
}

/// What a replica of a machine is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Role {
    /// It takes commands on.
    Leader,
    /// Another one does.
    Follower {
        /// Its node, if it is known.
        leader: Option<NodeName>,
    },
}

type Later = Pin<Box<dyn Future<Output = ()> + Send>>;

/// What a command may know and do besides changing the state.
pub struct Cx<'a> {
    node: &'a str,
    key: &'a [u8],
    unix_ms: u64,
    index: u64,
    version: u32,
    later: Vec<Later>,
}

impl<'a> Cx<'a> {
    /// For whoever runs machines.
    #[doc(hidden)]
    pub fn new(node: &'a str, key: &'a [u8], unix_ms: u64, (index, version): (u64, u32)) -> Cx<'a> {
        Cx {
            node,
            key,
            unix_ms,
            index,
            version,
            later: Vec::new(),
        }
    }

    /// The same.
    #[doc(hidden)]
    pub fn into_later(self) -> Vec<Later> {
        self.later
    }

    /// The key; empty where there is one state for all.
    pub fn key(&self) -> &[u8] {
        self.key
    }

    /// The node that took the command on. What each node counts apart can be merged.
    pub fn node(&self) -> &str {
        self.node
    }

    /// Unix time in milliseconds. Where there is a leader it is the same on every replica, and never before that of an earlier
    /// command.
    pub fn unix_ms(&self) -> u64 {
        self.unix_ms
    }

    /// The command's place in the log: later ones have higher ones, so it will do as a fencing token. 0 where there is no leader.
    pub fn index(&self) -> u64 {
        self.index
    }

    /// The lowest [`VERSION`](Machine::VERSION) of the programs that had a replica when the command was taken on; it never falls.
    pub fn version(&self) -> u32 {
        self.version
    }

    /// Something to be done outside, such as a message to another system. It is done at most once, by the leader that took the command
    /// on, and not at all if that dies or is replaced before it carries the command out. The other replicas drop the future without
    /// having polled it. In a merging machine it begins while the new state is on its way to the other owners.
    pub fn on_leader(&mut self, effect: impl Future<Output = ()> + Send + 'static) {
        self.later.push(Box::pin(effect));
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

/// The machines of one name, one for each key. Made by [`Client::machines`]; cheap to clone.
pub struct Machines<M> {
    client: Client,
    name: Arc<str>,
    timeout: Option<Duration>,
    machine: PhantomData<fn() -> M>,
}

impl<M: Machine> Machines<M> {
    pub(crate) fn new(client: Client, name: &str) -> Machines<M> {
        Machines {
            client,
            name: name.into(),
            timeout: None,
            machine: PhantomData,
        }
    }

    /// That of a key; it begins with the default state.
    pub fn at(&self, key: impl AsRef<[u8]>) -> Replicated<M> {
        Replicated {
            all: self.clone(),
            key: Bytes::copy_from_slice(key.as_ref()),
            is_stale: false,
        }
    }

    /// The only one.
    pub(crate) fn only(&self) -> Replicated<M> {
        self.at([])
    }

    /// How the keys are spread now, where they have leaders.
    pub async fn shards(&self) -> Result<Vec<Shard>> {
        self.client.shards(&self.name).await
    }

    /// The same, with another time for each call. Default: the client's.
    pub fn within(&self, timeout: Duration) -> Machines<M> {
        Machines {
            timeout: Some(timeout),
            ..self.clone()
        }
    }
}

/// One machine, as its callers see it. Made by [`Client::machine`] and [`Machines::at`]; cheap to clone.
///
/// It finds the leader by itself, also through elections, and a command is carried out once.
///
/// # Errors
///
/// After [`Error::Unknown`] a command may have been carried out: its time was over first, the node that was asked died, or its reply
/// is too large or not a [`Machine::Reply`]. Everything else is a promise that it was not. [`Error::NoLeader`]: no majority was there in time.
pub struct Replicated<M> {
    all: Machines<M>,
    key: Bytes,
    is_stale: bool,
}

impl<M: Machine> Replicated<M> {
    /// Has a command carried out.
    pub async fn write(&self, command: M::Command) -> Result<M::Reply> {
        self.ask(Ask::Write(command), self.all.timeout).await
    }

    /// Asks. Where there is a leader, the answer holds everything that was acknowledged before the call.
    pub async fn read(&self, query: M::Query) -> Result<M::Answer> {
        let ask = match self.is_stale {
            true => Ask::Stale(query),
            false => Ask::Read(query),
        };
        self.ask(ask, self.all.timeout).await
    }

    /// The same machine, read from any replica, leader or not: there also without a majority, and perhaps old.
    pub fn stale(&self) -> Replicated<M> {
        Replicated {
            is_stale: true,
            ..self.clone()
        }
    }

    /// The same machine, with another time for each call.
    pub fn within(&self, timeout: Duration) -> Replicated<M> {
        Replicated {
            all: self.all.within(timeout),
            ..self.clone()
        }
    }

    /// The node that leads. Waits until one does.
    pub async fn leader(&self) -> Result<NodeName> {
        self.ask(Ask::Leader(()), self.all.timeout).await
    }

    /// Lets the replica on this node lead from now on, before maintenance, say; `None`: whichever is furthest. Returns who leads then.
    ///
    /// The balancer leaves the new leader in place for 15 minutes; call again to extend that. An
    /// election still replaces a leader that fails.
    pub async fn hand_over(&self, to: Option<&NodeName>) -> Result<NodeName> {
        let timeout = self.all.client.within(self.all.timeout)?;
        let until = Instant::now() + timeout;
        let left = || match until.saturating_duration_since(Instant::now()) {
            Duration::ZERO => Err(Error::Timeout(timeout)),
            left => Ok(Some(left.max(Duration::from_millis(1)))),
        };
        loop {
            let heir: NodeName = self.ask(Ask::HandOver(to.cloned()), left()?).await?;
            for _ in 0..LOOKS {
                if self.ask::<NodeName>(Ask::Leader(()), left()?).await? == heir {
                    // The same request to the new leader pins leadership there, unless the
                    // balancer has moved it in between.
                    let pin = Ask::HandOver(Some(heir.clone()));
                    self.ask::<NodeName>(pin, left()?).await?;
                    if self.ask::<NodeName>(Ask::Leader(()), left()?).await? == heir {
                        return Ok(heir);
                    }
                }
                sleep(LOOK_AGAIN).await;
            }
        }
    }

    async fn ask<T: Data>(
        &self,
        ask: Ask<M::Command, M::Query>,
        timeout: Option<Duration>,
    ) -> Result<T> {
        let is_repeatable = !matches!(ask, Ask::Write(_));
        let (service, command) = (self.all.name.to_string(), encode(&ask)?);
        if command.len() > MAX_BODY / 2 {
            let message = format!("{} bytes are more than a command can have", command.len());
            return Err(Error::invalid("value_too_large", message));
        }
        let asked = (service, self.key.clone(), command);
        let client = &self.all.client;
        let answered = client.command("machine", asked, is_repeatable, timeout);
        decode(&answered.await?.0).map_err(|error| match is_repeatable {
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
