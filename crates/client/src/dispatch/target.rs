//! The data that a request needs, which decides the side of a network partition that can serve it.

use rkv_messages::request::{Request, STRONG_SERVICE, keyspace_command_args};
use rkv_ring::Slot;

use super::operation::Operation;

/// The keyspace and the slot of a request. The default needs only a majority of the members.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Target {
    /// The keyspace, state machine or service.
    pub(crate) keyspace: Option<String>,
    /// `None` if the request concerns all keys, or none.
    pub(crate) slot: Option<Slot>,
}

impl Operation {
    /// Returns the explicit target, or else the one that the request and its key imply.
    pub(super) fn target(&self) -> Target {
        if let Some(target) = &self.target {
            return target.clone();
        }
        let text = |name: &[u8]| String::from_utf8_lossy(name).into_owned();
        let keyspace = match &self.request {
            Request::Put { keyspace, .. }
            | Request::Get { keyspace, .. }
            | Request::Delete { keyspace, .. } => keyspace.clone(),
            Request::Custom {
                service, command, ..
            } if service == STRONG_SERVICE => match keyspace_command_args(&self.value) {
                Some(_) => return Target::default(),
                None => Some(text(command)),
            },
            Request::Custom { .. } => self.leader_scope.as_deref().map(text),
            Request::Ring => return Target::default(),
        };
        let slot = Some(Slot::of(&self.key));
        Target { keyspace, slot }
    }
}
