//! The Redis addresses that the Redis front end and the link between two sites exchange.

use parking_lot::Mutex;

/// The node of the primary cluster to which a standby sends Redis clients.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RemoteMaster {
    /// Its advertised Redis address. Empty until the primary has replied.
    pub address: String,
    /// Whether the primary is reachable and accepts writes.
    pub is_up: bool,
}

/// The masters of this cluster and of its primary.
#[derive(Debug, Default)]
pub struct RedisMasters {
    local: Mutex<Option<String>>,
    remote: Mutex<RemoteMaster>,
}

impl RedisMasters {
    /// Records the live master that this node's Sentinel names.
    pub fn set_local(&self, address: Option<String>) {
        *self.local.lock() = address;
    }

    pub(crate) fn local(&self) -> Option<String> {
        self.local.lock().clone()
    }

    /// Returns the current or last master of the primary.
    pub fn remote(&self) -> RemoteMaster {
        self.remote.lock().clone()
    }

    /// Records the live master of the primary, or that there is none.
    pub(crate) fn set_remote(&self, address: Option<String>) {
        let mut remote = self.remote.lock();
        remote.is_up = address.is_some();
        if let Some(address) = address {
            remote.address = address;
        }
    }
}
