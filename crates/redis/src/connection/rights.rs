//! Refuses what the rules of a client's user do not allow.
//!
//! Most users have no rules, and then nothing here is called.

use std::sync::Arc;

use bytes::Bytes;
use rkv_resp::acl::{Denied, Rules};
use rkv_resp::command::find;
use rkv_resp::{CommandError, Reply, Request, describe};

use super::super::isolation;
use super::Connection;

impl Connection {
    /// The error for a request that its user's rules do not allow. A transaction that it stands in fails.
    pub(super) fn refusal_by_rules(&mut self, request: &Request) -> Option<Reply> {
        let rules = self.session.rules()?.clone();
        let denied = check(&rules, request, &self.session.scope().keyspace.name).err()?;
        let reply = denied.reply();
        let is_in_multi = self.queued.is_some() || self.transaction.is_some();
        if !matches!(denied, Denied::Unknown(_)) {
            self.session.log_refusal(&denied, is_in_multi);
        }
        self.fail_transaction();
        Some(self.refused_on_strong(reply))
    }
}

/// Whether `rules` allow a request on the keyspace of this name.
pub(crate) fn check(rules: &Arc<Rules>, request: &Request, keyspace: &str) -> Result<(), Denied> {
    let args = &request.args;
    let keys = keys_of(request).map_err(Denied::Unknown)?;
    rules.check(args, &keys)?;
    isolation::check(rules, request, !keys.is_empty(), keyspace)
}

/// Its keys; an error is the reply to what is no request at all.
fn keys_of(request: &Request) -> Result<Vec<&Bytes>, CommandError> {
    match rkv_groups::keys_of(&request.args) {
        Err(CommandError::UnknownCommand { .. }) => {
            let spec = find(request)?;
            Ok(describe::keys(spec, request).collect())
        }
        keys => keys,
    }
}
