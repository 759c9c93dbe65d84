//! Evaluates hash, set and sorted set commands on quorum keyspaces.
//!
//! All commands follow the same steps: read the elements that the command needs, each with a
//! quorum; compute the reply and the changes; then write each changed element separately.
//!
//! - `state`: the replies of reads, and all errors.
//! - `changes`: the replies and changes of writes.
//! - `batch`: writes, several at a time.
//! - `pages`: reads in pages, within the memory budget. The remaining modules build on it.
//! - `listing`: reads that return the elements.
//! - `summary`: reads that stream a whole collection, but return little of it.
//! - `set_operations`: SINTER, SDIFF and SUNION.

pub(crate) mod batch;
pub(crate) mod changes;
pub(crate) mod listing;
pub(crate) mod pages;
pub(crate) mod set_operations;
pub(crate) mod state;
pub(crate) mod summary;

use bytes::Bytes;
use rkv_kv::collections::KeyRead;
use rkv_resp::frame::detach;
use rkv_resp::{Arguments, Reply};

use self::state::evaluate;
use crate::server::scope::Scope;

/// A command in progress.
pub(crate) struct Command {
    pub(crate) name: &'static str,
    /// The arguments, starting with the command name.
    pub(crate) args: Vec<Bytes>,
}

impl Command {
    pub(crate) fn of(args: &Arguments) -> Command {
        Command {
            name: args.name().spec().text,
            args: args.all().iter().map(detach).collect(),
        }
    }

    pub(crate) fn evaluate(&self, scope: &Scope, keys: &[(Bytes, KeyRead)]) -> Reply {
        // Any value will do as the seed for random selection.
        let seed = scope.node_core.clock().reading();
        evaluate(self.name, &self.args, keys, seed)
    }
}
