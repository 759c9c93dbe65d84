//! Sends a command to the vnode of a service and partition, on this node or over the network.

use std::sync::Arc;

use bytes::Bytes;
use rkv_messages::message::{Answer, Command, Message};
use rkv_messages::packed::Commands;
use rkv_ring::NodeName;

use crate::host::Host;
use crate::view::View;
use crate::world::World;

pub use crate::host::Route;

/// Delivers commands to local and remote vnodes.
#[derive(Clone)]
pub struct Router {
    host: Arc<Host>,
    env: Arc<dyn World>,
}

impl Router {
    /// Creates a router that reaches local vnodes through `host` and remote ones through `env`.
    pub fn new(host: Arc<Host>, env: Arc<dyn World>) -> Router {
        Router { host, env }
    }

    /// Returns the current routing view.
    pub fn view(&self) -> Arc<View> {
        self.host.view()
    }

    /// Returns the monotonic time in microseconds.
    pub fn now_us(&self) -> u64 {
        self.env.now_us()
    }

    /// Returns the corrected Unix time in milliseconds: see [`Host::wall_ms`].
    pub fn wall_ms(&self) -> u64 {
        self.host.wall_ms()
    }

    /// Returns the local vnodes.
    #[doc(hidden)]
    pub fn host(&self) -> &Arc<Host> {
        &self.host
    }

    /// See [`World::defer`].
    #[doc(hidden)]
    pub fn defer(&self, task: Box<dyn FnOnce() + Send>) {
        self.env.defer(task);
    }

    /// Sends commands to node `to`. Their replies arrive through [`crate::HostEvents`], possibly
    /// before this returns.
    #[doc(hidden)]
    pub fn deliver_batch(&self, me: &NodeName, to: &NodeName, commands: Commands) {
        match to == me {
            true => self.host.execute_batch(None, &commands),
            false => self.env.send(to, Message::Commands(commands)),
        }
    }

    /// Sends a command to node `to`. Returns the reply if a local vnode answers immediately.
    /// Otherwise returns `None`, and the reply arrives through [`crate::HostEvents::answered`].
    pub fn deliver(
        &self,
        me: &NodeName,
        to: &NodeName,
        route: Route,
        command: Command,
        body: Bytes,
    ) -> Option<(Answer, Bytes)> {
        if to == me {
            return self.host.ask_here(route, command, body);
        }
        let Route {
            id,
            service,
            slot,
            ring,
            role,
            within_ms,
        } = route;
        let message = Message::Command {
            id,
            service,
            slot,
            ring,
            role,
            within_ms,
            command,
            body,
        };
        self.env.send(to, message);
        None
    }
}
