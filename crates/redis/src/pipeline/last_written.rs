//! Remembers the key that a connection wrote last, for WAIT.

use std::sync::Arc;

use bytes::Bytes;

use crate::server::scope::Scope;

/// If the buffer for the last written key is larger, the next write frees it.
const KEPT_KEY_BYTES: usize = 1024;

/// The most recently written key of a quorum keyspace, and its scope.
pub(super) struct LastWritten {
    key: Option<Vec<u8>>,
    scope: Arc<Scope>,
}

impl LastWritten {
    pub(super) fn new(scope: Arc<Scope>) -> LastWritten {
        LastWritten { key: None, scope }
    }

    /// Copies the key, so that it does not keep the request's buffer alive.
    pub(super) fn set(&mut self, scope: &Arc<Scope>, key: &[u8]) {
        let buffer = self.key.get_or_insert_default();
        if buffer.capacity() > KEPT_KEY_BYTES {
            *buffer = Vec::new();
        }
        buffer.clear();
        buffer.extend_from_slice(key);
        if !Arc::ptr_eq(&self.scope, scope) {
            self.scope = scope.clone();
        }
    }

    /// Returns the scope and the key, or `None` before the first write.
    pub(super) fn get(&self) -> Option<(Arc<Scope>, Bytes)> {
        let key = Bytes::copy_from_slice(self.key.as_ref()?);
        Some((self.scope.clone(), key))
    }
}
