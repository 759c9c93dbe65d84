//! Remembers a connection's consecutive writes to the key that it wrote last, for WAIT.

use std::sync::Arc;

use bytes::Bytes;
use rkv_kv::StringMode;
use rkv_quorum::object::Collection;

use crate::quorum::collections::state::{element_names, type_of};
use crate::quorum::operation::{KeyOp, Operation};
use crate::quorum::write_check::Written;
use crate::server::scope::Scope;

/// If the buffer for the last written key is larger, the next write frees it.
const KEPT_KEY_BYTES: usize = 1024;

/// The most recently written key of a quorum keyspace, its scope and its written elements.
pub(super) struct LastWritten {
    key: Option<Vec<u8>>,
    scope: Arc<Scope>,
    written: Written,
    /// Set by WAIT. The next write forgets the earlier ones, so that a client that waits after each
    /// write does not have all of them checked again.
    is_checked: bool,
}

impl LastWritten {
    pub(super) fn new(scope: Arc<Scope>) -> LastWritten {
        LastWritten {
            key: None,
            scope,
            written: Written::default(),
            is_checked: false,
        }
    }

    /// Records a write of the key's own record, and forgets all earlier writes. Copies the key, so
    /// that it does not keep the request's buffer alive.
    pub(super) fn replace(&mut self, scope: &Arc<Scope>, key: &[u8]) {
        let buffer = self.key.get_or_insert_default();
        if buffer.capacity() > KEPT_KEY_BYTES {
            *buffer = Vec::new();
        }
        buffer.clear();
        buffer.extend_from_slice(key);
        if !Arc::ptr_eq(&self.scope, scope) {
            self.scope = scope.clone();
        }
        self.written.clear();
        self.is_checked = false;
    }

    /// Records a write that is about to start.
    pub(super) fn add(&mut self, scope: &Arc<Scope>, Operation { key, op }: &Operation) {
        let is_same =
            self.key.as_deref() == Some(key) && self.scope.keyspace.id == scope.keyspace.id;
        if self.is_checked || !is_same {
            self.replace(scope, key);
        } else if !Arc::ptr_eq(&self.scope, scope) {
            self.scope = scope.clone();
        }
        let now = || scope.node_core.clock().reading();
        self.written.last_began = scope.keyspace.defaults.w.map(|_| now());
        match (op, scope.keyspace.strings) {
            (KeyOp::Elements(write), _) => {
                let command = write.command();
                let names = element_names(command.name, &command.args);
                self.written.add_named(type_of(command.name), names, now());
            }
            // The store chooses the names of the elements of counters and siblings.
            (KeyOp::Run(..), StringMode::Counted) | (_, StringMode::Siblings) => {
                self.written.add_unnamed(Collection::Text, now());
            }
            _ => {}
        }
    }

    /// Returns the scope, the key and its written elements, or `None` before the first write.
    pub(super) fn for_wait(&mut self) -> Option<(Arc<Scope>, Bytes, Written)> {
        let key = Bytes::copy_from_slice(self.key.as_ref()?);
        self.is_checked = true;
        Some((self.scope.clone(), key, self.written.clone()))
    }
}
