//! Enforces the ACL rules of a client's user.
//!
//! Most users have no rules, in which case nothing is checked.

use std::sync::Arc;

use bytes::Bytes;
use rkv_resp::acl::{Denied, Rules};
use rkv_resp::command::find;
use rkv_resp::{CommandError, Reply, Request, describe};

use super::super::isolation;
use super::Connection;

impl Connection {
    /// Returns the error reply if the user's rules deny `request`, and fails any open transaction.
    pub(super) fn check_acl(&mut self, request: &Request) -> Option<Reply> {
        let rules = self.session.rules()?.clone();
        let denied = check(&rules, request, &self.session.scope().keyspace.name).err()?;
        let reply = denied.reply();
        let is_in_multi = self.queued.is_some() || self.transaction.is_some();
        if !matches!(denied, Denied::Unknown(_)) {
            self.session.log_denial(&denied, is_in_multi);
        }
        self.fail_transaction();
        Some(self.fail_strong_transaction(reply))
    }
}

/// Checks that `rules` allow `request` on the named keyspace.
pub(crate) fn check(rules: &Arc<Rules>, request: &Request, keyspace: &str) -> Result<(), Denied> {
    let args = &request.args;
    let keys = keys_of(request).map_err(Denied::Unknown)?;
    rules.check(args, &keys)?;
    isolation::check(rules, request, !keys.is_empty(), keyspace)
}

/// Returns the keys of a request. Fails if it is not a valid command.
fn keys_of(request: &Request) -> Result<Vec<&Bytes>, CommandError> {
    match rkv_groups::keys_of(&request.args) {
        Err(CommandError::UnknownCommand { .. }) => {
            let spec = find(request)?;
            Ok(describe::keys(spec, request).collect())
        }
        keys => keys,
    }
}
