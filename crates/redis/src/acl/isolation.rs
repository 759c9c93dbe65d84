//! Confines a user with a `keyspace=` rule to those keyspaces, and keeps all users out of the
//! internal ones.
//!
//! A command that reads or writes data is checked against the keyspace that it runs on. A command
//! whose effect or reply spans all keyspaces is either denied or has its reply filtered.

use bytes::Bytes;
use rkv_resp::acl::{Denied, Rules};
use rkv_resp::{Reply, Spec};
use rkv_server::access::internal_keyspaces::{denial_text, is_internal};

use super::users::Users;
use crate::clients::client::{Client, RUST_CLIENT_USER};

/// Commands that reveal or change the state of all keyspaces.
const GLOBAL_COMMANDS: &[&str] = &[
    "acl|log",
    "client|pause",
    "client|unpause",
    "config|resetstat",
    "config|set",
    "flushall",
    "function|delete",
    "function|flush",
    "function|kill",
    "function|load",
    "function|restore",
    "function|stats",
    "monitor",
    "script|flush",
    "script|kill",
    "slowlog|get",
    "slowlog|reset",
    "sync",
];

/// Checks that a request stays within the keyspaces of `rules` on a connection that has selected
/// the keyspace `selected`. `uses_data` tells whether the request accesses the data of a keyspace.
pub(crate) fn check(
    rules: &Rules,
    spec: &Spec,
    args: &[Bytes],
    uses_data: bool,
    selected: &str,
) -> Result<(), Denied> {
    if !rules.has_keyspaces() {
        return Ok(());
    }
    // The handler of a custom command can reach every keyspace.
    if GLOBAL_COMMANDS.contains(&spec.text) || spec.is_custom() {
        return Err(Denied::Command(spec.text));
    }
    if let Some(name) = named_keyspace(spec, args) {
        return rules.check_keyspace(&String::from_utf8_lossy(name));
    }
    match uses_data {
        true => rules.check_keyspace(selected),
        false => Ok(()),
    }
}

/// Fails with the error reply if `keyspace` is internal.
pub(crate) fn check_not_internal(keyspace: &str) -> Result<(), Reply> {
    match is_internal(keyspace) {
        true => Err(Reply::error(denial_text(keyspace))),
        false => Ok(()),
    }
}

/// Returns the value of the KEYSPACE option of an `RKV.` command.
fn named_keyspace<'a>(spec: &Spec, args: &'a [Bytes]) -> Option<&'a Bytes> {
    let options = match spec.text {
        "rkv.put" => args.get(3..)?,
        name if name.starts_with("rkv.") => args.get(2..)?,
        _ => return None,
    };
    let mut pairs = options.as_chunks::<2>().0.iter();
    let pair = pairs.find(|pair| pair[0].eq_ignore_ascii_case(b"keyspace"));
    pair.map(|pair| &pair[1])
}

impl Users {
    /// Returns whether the current user of `client` may receive the events of `keyspace`.
    pub(crate) fn may_receive_events(&self, client: &Client, keyspace: &str) -> bool {
        let info = client.info.lock();
        info.user == RUST_CLIENT_USER || self.may_access(&info.user, keyspace)
    }
}
