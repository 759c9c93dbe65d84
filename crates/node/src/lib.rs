#![doc = include_str!(concat!(env!("OUT_DIR"), "/embedding.md"))]
//!
//! ## Internals
//!
//! This crate assembles a node from `rkv-server`, `rkv-redis` and `rkv-http`, and runs the command
//! line of `rkv-cli`. A panic in user code must not crash the node. Modules in reading order:
//!
//! - `handle`: [`Node::start`] and its handle; `config` and `error` complete the API
//! - `program`: [`Node::main`], with logging and signals
//! - `supervisor`: the task that restarts or stops a node
//! - `start`: starts and stops one run of a node
//! - `reload`: applies a changed configuration
//! - `listeners`: binds its sockets, and serves Redis and HTTP on them; `tls` secures them
//! - `features`: rejects the settings of parts that the program has left out
//! - `machines`: hosts user-defined state machines and services
//! - `commands`: runs user-defined Redis commands

// Shared code has fields and helpers that only the optional parts use.
#![cfg_attr(not(feature = "cli"), allow(dead_code))]
#![cfg_attr(docsrs, feature(doc_cfg))]

// Rustdoc lists methods in the order of their modules.
mod handle;

#[cfg(feature = "redis")]
pub mod commands;
mod compat;
mod config;
mod error;
mod features;
// The code in the guides consists of excerpts, which are not doctests.
#[cfg(all(doc, not(doctest)))]
pub mod guides;
mod listeners;
mod machines;
#[cfg(all(test, feature = "cli"))]
#[path = "../../tls/tests/made/mod.rs"]
mod made;
pub mod prelude;
#[cfg(feature = "cli")]
mod program;
#[cfg_attr(not(feature = "http"), path = "features/reload.rs")]
mod reload;
mod start;
pub mod storage;
mod supervisor;
#[cfg_attr(not(feature = "tls"), path = "features/tls.rs")]
mod tls;

use std::sync::Arc;

#[doc(no_inline)]
pub use bytes::Bytes;
#[doc(hidden)]
pub use compat::*;
pub use config::Config;
pub use error::NodeError;
pub use handle::NodeHandle;
pub use handle::events::{NodeEvent, NodeEvents};
pub use handle::plan::{Change, Plan};
pub use handle::status::{LocalReplica, MemberStatus, NodeStatus, Ownership};
#[doc(inline)]
pub use machines::hooks::{Hooks, QueryEvent};
#[doc(no_inline)]
pub use rkv_client as client;
#[doc(no_inline)]
pub use rkv_client::Client;
#[doc(inline)]
pub use rkv_client::machine::Role;
#[cfg(feature = "test-cluster")]
#[doc(inline)]
pub use rkv_client::test_cluster::{TestCluster, TestClusterError};
#[doc(inline)]
pub use rkv_client::{Cx, Machine, Merging, Policy};
#[doc(inline)]
pub use rkv_groups::machine::{NewRole, ReplicaInfo, ReplicaStop};
#[doc(inline)]
pub use rkv_messages::coverage::Cursor;
#[doc(inline)]
pub use rkv_messages::handler::{Entries, Handler, HandlerError, ScanPage};
#[doc(inline)]
pub use rkv_messages::message::{Answer, Command, ServiceId};
#[doc(inline)]
pub use rkv_ring::{AdminError, NodeName, Partition, Slot, Status as MemberState};
use rkv_server::{Services, Unnumbered};
#[doc(inline)]
pub use rkv_storage::{Space, StoreKey};
#[doc(no_inline)]
pub use rkv_vnode::test_ring;
#[doc(inline)]
pub use rkv_vnode::{Context, Decision, EntryMeta, Merged, Service, Vnode};
pub use supervisor::StopReason;

use machines::binding::HandlerRegistration;
use machines::hooks::InitArg;
use machines::merging::MergingMachine;
use machines::raft::{Advertisement, RaftMachine};

/// The abbreviated commit of rkv, if `build.rs` has found it.
const COMMIT: Option<&str> = option_env!("RKV_BUILD_COMMIT");

/// A builder for a custom node program.
///
/// This example runs in an in-process test cluster. Instead of
/// [`test_cluster`](Node::test_cluster), call [`start`](Node::start) to run the node inside an
/// application, or [`main`](Node::main) to get a standalone program like `rkv`.
///
#[doc = concat!("```\n", include_str!("../examples/checked.rs"), "```")]
#[derive(Debug, Default)]
pub struct Node {
    services: Services,
    handlers: Vec<HandlerRegistration>,
    #[cfg(feature = "redis")]
    commands: commands::Registry,
}

impl Node {
    /// Registers a vnode service.
    ///
    /// Its ID, which must be 7 or higher, and its name must be the same in all programs of the
    /// cluster. A member whose program lacks the service gets no replicas of its data. A panic in
    /// [`Vnode::handle_command`] fails only that command.
    pub fn service(mut self, service: impl Service) -> Node {
        self.services.on_ring.push(Arc::new(service));
        self
    }

    /// Registers a service with one [`Handler`] for each partition that the node owns. Clients call
    /// it through `Client::vnodes`.
    ///
    /// `factory` creates the handlers, and can give them any arguments that it captures. If it
    /// panics, the partition's calls fail and its handoffs wait. A member whose program lacks the
    /// service gets no replicas of its data.
    pub fn vnodes<H: Handler>(
        mut self,
        name: &'static str,
        factory: impl Fn(Partition) -> H + Send + Sync + 'static,
    ) -> Node {
        let registration = HandlerRegistration::new(name, move |partition, _| factory(partition));
        self.handlers.push(registration);
        self
    }

    /// Like [`vnodes`](Node::vnodes). `factory` also gets an in-process client of this node, for the
    /// futures of [`Entries::spawn`] and [`Entries::defer`].
    pub fn vnodes_with<H: Handler>(
        mut self,
        name: &'static str,
        factory: impl Fn(Partition, Client) -> H + Send + Sync + 'static,
    ) -> Node {
        let registration = HandlerRegistration::new(name, move |partition, client| {
            factory(partition, client.get())
        });
        self.handlers.push(registration);
        self
    }

    /// Like [`vnodes_with`](Node::vnodes_with), but each partition is a Raft group.
    ///
    /// Calls are then linearizable, and a command's entries, timers and messages commit together.
    /// Timers, and messages between such services, apply exactly once.
    ///
    /// The first call creates the keyspace `name` with `partitions` shards: a power of two from 8
    /// to 1,024. A partition runs one command at a time, and their number never changes afterwards.
    /// [The guide](guides::raft_services) has the guarantees and their limits.
    ///
    #[doc = concat!("```no_run\n", include_str!("../examples/bank.rs"), "```")]
    pub fn raft_vnodes<H: Handler>(
        mut self,
        name: &'static str,
        partitions: u16,
        factory: impl Fn(Partition, Client) -> H + Send + Sync + 'static,
    ) -> Node {
        let registration = HandlerRegistration::new(name, move |partition, client| {
            factory(partition, client.get())
        });
        self.handlers.push(registration.on_raft(partitions));
        self
    }

    /// Registers a single-instance state machine, kept in memory and replicated with Raft.
    ///
    /// It tolerates the failure of any minority of its replicas. A member whose program lacks it
    /// gets no replica; `rkv cluster plan` lists such members.
    ///
    #[doc = concat!("```\n", include_str!("../examples/leader.rs"), "```")]
    pub fn machine<M: Machine>(self, name: &'static str) -> Node {
        self.add_raft_machine::<M>(name, None, InitArg::none())
    }

    /// Like [`machine`](Node::machine), with an init argument: see [`Hooks`].
    pub fn machine_with<M: Machine>(self, name: &'static str, init: impl Hooks<M>) -> Node {
        self.add_raft_machine(name, None, InitArg::new(init))
    }

    /// Registers a state machine with one instance per key, replicated with Raft. Use it for logic
    /// that must run atomically on a key's value.
    ///
    /// States are kept in the storage engine, so they need not fit in memory. `policy` controls the
    /// splitting into shards, each with its own leader. It takes effect with the first command;
    /// change it later with `Client::set_keyspace_policy` or `rkv keyspace set`.
    ///
    #[doc = concat!("```no_run\n", include_str!("../examples/shards.rs"), "```")]
    pub fn machines<M: Machine>(self, name: &'static str, policy: Policy) -> Node {
        self.add_raft_machine::<M>(name, Some(policy), InitArg::none())
    }

    /// Like [`machines`](Node::machines), with an init argument: see [`Hooks`].
    pub fn machines_with<M: Machine>(
        self,
        name: &'static str,
        policy: Policy,
        init: impl Hooks<M>,
    ) -> Node {
        self.add_raft_machine(name, Some(policy), InitArg::new(init))
    }

    fn add_raft_machine<M: Machine>(
        mut self,
        name: &'static str,
        policy: Option<Policy>,
        init: InitArg<M>,
    ) -> Node {
        self.services
            .unnumbered
            .push(Advertisement::unnumbered(name));
        let machine = Arc::new(RaftMachine::new(policy, init));
        self.services.machines.add(name, machine);
        self
    }

    /// Registers a leaderless state machine with one instance per key. A member whose program lacks
    /// it gets no replicas of its data.
    pub fn merging<M: Merging>(self, name: &'static str) -> Node {
        self.add_merging_machine::<M>(name, InitArg::none())
    }

    /// Like [`merging`](Node::merging), with an init argument: see [`Hooks`]. A merging machine has
    /// no Raft replicas, so `on_transition` and `on_stop` are not called.
    pub fn merging_with<M: Merging>(self, name: &'static str, init: impl Hooks<M>) -> Node {
        self.add_merging_machine(name, InitArg::new(init))
    }

    fn add_merging_machine<M: Merging>(mut self, name: &'static str, init: InitArg<M>) -> Node {
        self.services.unnumbered.push(Unnumbered {
            name,
            has_entries: true,
            build: Arc::new(move |id| Arc::new(MergingMachine::new(name, id, init.clone()))),
        });
        self
    }

    /// Stores all data of the node in `backend` instead of a built-in one: see [`storage`].
    ///
    /// Leave `storage.backend` at its default. The node fails to start with
    /// [`NodeError::Storage`] if the engine does not open, or if another backend wrote its data
    /// directory. Members of one cluster may use different backends.
    pub fn backend(mut self, backend: storage::CustomBackend) -> Node {
        self.services.backend = Some(backend);
        self
    }

    /// Starts an in-process cluster of `nodes` nodes that run this program. Their data is on disk
    /// and survives a kill and restart. They have no Redis listener: send commands through
    /// [`Client::redis`]. Requires the Cargo feature `test-cluster`.
    ///
    #[doc = concat!("```\n", include_str!("../examples/members.rs"), "```")]
    #[cfg(feature = "test-cluster")]
    pub async fn test_cluster(self, nodes: usize) -> Result<TestCluster, TestClusterError> {
        TestCluster::start_serving(nodes, self.into_test_program()).await
    }

    /// Makes this the program of every node of `cluster` that is restarted or added from now on.
    /// Use it to test an upgrade against the data of the previous program. Requires the Cargo
    /// feature `test-cluster`.
    #[cfg(feature = "test-cluster")]
    pub fn deploy(self, cluster: &mut TestCluster) {
        cluster.set_services(self.into_test_program());
    }

    #[cfg(feature = "test-cluster")]
    fn into_test_program(self) -> rkv_client::test_cluster::Program {
        rkv_client::test_cluster::Program {
            services: Arc::new(move |local| {
                machines::binding::bind(&self.services, &self.handlers, Some(local))
            }),
            #[cfg(not(feature = "redis"))]
            commands: None,
            #[cfg(feature = "redis")]
            commands: Some(Arc::new(move |local| {
                self.commands.check().map_err(|error| error.to_string())?;
                Ok(self.commands.bind(local))
            })),
        }
    }
}
