//! The commands that an embedding application adds. `connection/custom.rs` dispatches them.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use rkv_resp::{Reply, Spec, custom};

/// Executes a request, whose arguments start with the command name. It must not block, and must
/// complete within a bounded time.
pub type CustomHandler = Arc<dyn Fn(Vec<Bytes>) -> BoxFuture<'static, Reply> + Send + Sync>;

/// The custom commands of a node.
#[derive(Clone, Default)]
pub struct CustomCommands {
    specs: Vec<&'static Spec>,
    /// In the order of `specs`.
    handlers: Vec<CustomHandler>,
}

impl CustomCommands {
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
