//! The commands that an embedding application adds. `connection/custom.rs` dispatches them.
//!
//! **Invariant:** a graceful shutdown rejects a command before its handler starts, or lets the
//! handler finish while the node still serves its calls, for up to `DRAIN_TIMEOUT`.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use rkv_resp::{Reply, Spec, custom};
use tokio::sync::watch;

/// Maximum wait of a shutdown for the commands in progress.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);

/// A request that has passed the checks of arity and permissions.
#[derive(Debug)]
#[doc(hidden)]
pub struct CustomRequest {
    /// The arguments, starting with the command name.
    pub args: Vec<Bytes>,
    /// The keyspace that the connection has selected.
    pub keyspace: String,
    /// The connection's ACL user.
    pub user: String,
}

/// Executes a request. It must not block, and must complete within a bounded time.
pub type CustomHandler = Arc<dyn Fn(CustomRequest) -> BoxFuture<'static, Reply> + Send + Sync>;

#[derive(Default)]
struct Activity {
    running: usize,
    is_draining: bool,
}

/// Counts a command as running until it is dropped.
pub(crate) struct Running(watch::Sender<Activity>);

impl Drop for Running {
    fn drop(&mut self) {
        self.0.send_modify(|activity| activity.running -= 1);
    }
}

/// Admits commands until the node shuts down.
#[derive(Clone, Default)]
pub(crate) struct Gate(watch::Sender<Activity>);

impl Gate {
    /// Returns `None` during a shutdown, unless the command is part of one that is running.
    pub(crate) fn enter(&self, is_nested: bool) -> Option<Running> {
        let is_admitted = self.0.send_if_modified(|activity| {
            let is_admitted = !activity.is_draining || is_nested && activity.running > 0;
            activity.running += usize::from(is_admitted);
            is_admitted
        });
        is_admitted.then(|| Running(self.0.clone()))
    }

    pub(crate) fn is_draining(&self) -> bool {
        self.0.borrow().is_draining
    }
}

/// The custom commands of a node.
#[derive(Clone, Default)]
pub struct CustomCommands {
    specs: Vec<&'static Spec>,
    /// In the order of `specs`.
    handlers: Vec<CustomHandler>,
    pub(crate) gate: Gate,
}

impl CustomCommands {
    /// The name of the handlers' own client. It grants nothing but service during a drain.
    #[doc(hidden)]
    pub const CLIENT_NAME: &str = "command-handlers";

    /// Rejects further commands, and waits a limited time for those in progress.
    #[doc(hidden)]
    pub async fn drain(&self) {
        self.gate.0.send_modify(|it| it.is_draining = true);
        let mut activity = self.gate.0.subscribe();
        let idle = activity.wait_for(|it| it.running == 0);
        if tokio::time::timeout(DRAIN_TIMEOUT, idle).await.is_err() {
            tracing::warn!(
                target: "rkv_node::start",
                "custom commands were still running after {DRAIN_TIMEOUT:?}; stopping anyway"
            );
        }
    }

    /// Adds a command.
    pub fn add(&mut self, spec: &'static Spec, handler: CustomHandler) {
        self.specs.push(spec);
        self.handlers.push(handler);
    }

    /// Returns the first custom command that ACL rules name and that this node lacks.
    pub fn unknown_in_rules<'a>(&self, rules: &'a str) -> Option<&'a str> {
        custom::names_in_rules(rules).find(|name| self.find(name.as_bytes()).is_none())
    }

    pub(crate) fn specs(&self) -> &[&'static Spec] {
        &self.specs
    }

    /// Looks up a command, ignoring case.
    pub(crate) fn find(&self, name: &[u8]) -> Option<(&'static Spec, CustomHandler)> {
        let is_named = |spec: &&Spec| spec.text.as_bytes().eq_ignore_ascii_case(name);
        let index = self.specs.iter().position(is_named)?;
        Some((self.specs[index], self.handlers[index].clone()))
    }
}
