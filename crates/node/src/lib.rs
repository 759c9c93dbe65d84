//! The program `rkv`, and programs of one's own that are nodes.
//!
//! Such a program has all of `rkv`'s commands, flags and configuration, and services of its own on the ring beside the key-value
//! store. `rkv_client::Client::service` calls them. `crates/vnode/README.md` says how to write one.
//!
//! ```no_run
//! # fn start(limiter: impl rkv_node::Service + 'static) -> std::process::ExitCode {
//! rkv_node::Node::default().service(limiter).main()
//! # }
//! ```
//!
//! ## Inside
//!
//! This crate assembles a node from `rkv-server`, `rkv-redis` and `rkv-http`, and runs the command
//! line of `rkv-cli`. In reading order:
//!
//! - `start`: starts and stops the node and its listeners; `log`, `signals` and `tls` support it
//! - `led`, `machine`: host user-defined state machines, with Raft and with merging; `codec`
//!   encodes their types
//! - `isolated`: contains the panics of user-defined services

mod codec;
mod isolated;
mod led;
mod log;
mod machine;
#[cfg(test)]
#[path = "../../tls/tests/made/mod.rs"]
mod made;
mod signals;
mod start;
mod tls;

use std::process::ExitCode;
use std::sync::Arc;

#[doc(no_inline)]
pub use bytes::Bytes;
#[doc(inline)]
pub use rkv_client::machine::Role;
#[doc(inline)]
pub use rkv_client::test_cluster::{TestCluster, TestClusterError};
#[doc(inline)]
pub use rkv_client::{Cx, Machine, Merging, Policy};
#[doc(inline)]
pub use rkv_messages::message::{Answer, Command, ServiceId};
#[doc(inline)]
pub use rkv_ring::{NodeName, Partition, Slot};
use rkv_server::{Services, Unnumbered};
#[doc(inline)]
pub use rkv_storage::{Space, StoreKey};
#[doc(inline)]
pub use rkv_vnode::{Context, Decision, Merged, Nature, Service, Vnode};

use isolated::Isolated;
use machine::Hosted;

/// A program that is a node.
///
/// This one is tried in a test's process. With [`main`](Node::main) in place of [`test_cluster`](Node::test_cluster) it is a program like
/// `rkv`.
///
#[doc = concat!("```\n", include_str!("../examples/checked.rs"), "```")]
#[derive(Debug, Default)]
pub struct Node {
    services: Services,
}

impl Node {
    /// Runs this service on the ring too. Its number, from 7 on, and its name are the same in all programs of the cluster. A member
    /// whose program lacks it gets no copies of its data. A panic in [`Vnode::handle_command`] fails that command only.
    pub fn service(mut self, service: impl Service) -> Node {
        self.services.on_ring.push(Arc::new(Isolated(service)));
        self
    }

    /// Runs a machine of this name: one state for all, in memory, with a leader. Any minority of its nodes may die. A member whose
    /// program lacks it gets no copy of it; `rkv cluster plan` names such members.
    ///
    #[doc = concat!("```\n", include_str!("../examples/leader.rs"), "```")]
    pub fn machine<M: Machine>(self, name: &'static str) -> Node {
        self.led::<M>(name, None)
    }

    /// Runs a machine of this name, one for each key, with a leader: what must be decided where the value is. States lie in the store, so
    /// there may be more than fit into memory. `policy` says into how many shards they may be split, each with a leader of its own; it
    /// holds from the first command on, and `rkv keyspace set` changes it.
    ///
    #[doc = concat!("```\n", include_str!("../examples/shards.rs"), "```")]
    pub fn machines<M: Machine>(self, name: &'static str, policy: Policy) -> Node {
        self.led::<M>(name, Some(policy))
    }

    fn led<M: Machine>(mut self, name: &'static str, policy: Option<Policy>) -> Node {
        self.services.unnumbered.push(led::Known::unnumbered(name));
        let machine = Arc::new(led::Led::<M>::new(policy));
        self.services.machines.add(name, machine);
        self
    }

    /// Runs a machine of this name, one for each key, without leaders. A member whose program lacks it gets no copies of its data.
    pub fn merging<M: Merging>(mut self, name: &'static str) -> Node {
        self.services.unnumbered.push(Unnumbered {
            name,
            has_entries: true,
            build: Arc::new(move |id| Arc::new(Isolated(Hosted::<M>::new(name, id)))),
        });
        self
    }

    /// Nodes like this one in a test's process. Their data is on disk, and there again when one was killed and is restarted.
    ///
    #[doc = concat!("```\n", include_str!("../examples/members.rs"), "```")]
    pub async fn test_cluster(self, nodes: usize) -> Result<TestCluster, TestClusterError> {
        TestCluster::start_serving(nodes, self.services).await
    }

    /// Makes this the program of every node of `cluster` that is restarted or added from now on.
    /// Use it to test an upgrade against the data of the previous program.
    pub fn deploy(self, cluster: &mut TestCluster) {
        cluster.set_services(self.services);
    }

    /// Carries out the command line, as `rkv` does: `start` runs the node until it is told to stop.
    pub fn main(self) -> ExitCode {
        self.run(|| {})
    }

    /// The entry point of `rkv` itself: [`main`](Node::main), but `start` sets the umask to 077.
    #[doc(hidden)]
    pub fn main_with_private_umask(self) -> ExitCode {
        self.run(rkv_server::permissions::restrict_umask)
    }

    fn run(self, before_start: fn()) -> ExitCode {
        rkv_cli::main(Box::new(move |options| {
            before_start();
            log::init(&options.config.log);
            for warning in &options.warnings {
                tracing::warn!(target: "rkv_node::command_line", "{warning}");
            }
            start::run(options.config, options.faults, self.services)
        }))
    }
}
