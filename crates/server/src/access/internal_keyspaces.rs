//! The keyspaces in which the Redis front end stores its own state.
//!
//! No client may read or write their keys, or create, change or drop them, because that would
//! bypass the permissions of the commands that own the state. Operators manage them like other
//! keyspaces, and backups include them.

use rkv_resp::acl::FUNCTIONS_KEYSPACE;
use rkv_ring::keyspace::{USERS_NAME, staging};
use rkv_ring::quorum_log;

use crate::reply::{self, Rejection};

/// Returns whether `name` is that of an internal keyspace, a staged one or a log. It need not exist.
pub fn is_internal(name: &str) -> bool {
    name == FUNCTIONS_KEYSPACE
        || name == USERS_NAME
        || staging::target_of(name).is_some()
        || quorum_log::source_of(name).is_some()
}

/// Returns the error text for a client that has named an internal keyspace.
pub fn denial_text(name: &str) -> String {
    format!("NOPERM the keyspace '{name}' is internal, and clients cannot access it")
}

/// Fails with the reply for a client if `name` is an internal keyspace.
pub(crate) fn check(name: &str) -> Result<(), Rejection> {
    match is_internal(name) {
        true => Err(reply::no_permission(denial_text(name)).into()),
        false => Ok(()),
    }
}
