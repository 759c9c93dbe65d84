//! Offers sessions to Rust clients, and admits the writes that a Raft group can deduplicate.

use std::collections::BTreeSet;

use bytes::Bytes;
use rkv_kv::NodeCore;
use rkv_messages::machine::{MachineRequest, opaque};
use rkv_messages::machine_keys::KeysRequest;
use rkv_messages::request::{Remedy, Reply, Request, STRONG_SERVICE, keyspace_command_args};
use rkv_messages::session::{NO_SESSION, SessionOffer};
use rkv_ring::keyspace::STANDALONE_DATABASES;

use crate::clients::{machine_call, plain_values};
use crate::reply;
use crate::services::custom_names;

/// Returns the offer for a routing table; `None` while a member may not support sessions.
pub(super) fn offer(node_core: &NodeCore) -> Option<SessionOffer> {
    let view = node_core.view();
    if !view.ring().format_2 {
        return None;
    }
    let keyspaces = view.ring().keyspaces.all();
    let keyspaces = keyspaces.filter(|(_, keyspace)| !keyspace.rule.is_eventual());
    let mut names: BTreeSet<String> = keyspaces.map(|(_, it)| it.name.clone()).collect();
    names.retain(|it| rkv_ring::quorum_log::source_of(it).is_none());
    // These keyspaces are created by their first request.
    names.extend(custom_names(&view).0);
    let is_unlisted = |name: &&str| view.ring().keyspaces.named(name).is_none();
    let unlisted = STANDALONE_DATABASES.into_iter().filter(is_unlisted);
    names.extend(unlisted.map(str::to_owned));
    Some(SessionOffer {
        unix_ms: node_core.wall_ms(),
        keyspaces: names.into_iter().collect(),
    })
}

/// Returns the rejection of a request that came in a session but would not be deduplicated. The
/// client then sends it without one.
///
/// A request may be admitted only if its handler submits it to the groups once, with
/// [`rkv_groups::EncodedRequest::in_session`].
pub(super) fn rejection(node_core: &NodeCore, request: &Request, body: &Bytes) -> Option<Reply> {
    let is_deduplicated = match request {
        Request::Custom { service, .. } if service == STRONG_SERVICE => {
            keyspace_command_args(body).is_none()
        }
        Request::Custom {
            service, command, ..
        } => {
            let call = if command.is_empty() { body } else { command };
            (matches!(opaque(call), Some(MachineRequest::Write(_)))
                || matches!(
                    KeysRequest::decode(call),
                    Some(KeysRequest::WriteAll { .. })
                ))
                && machine_call::is_raft_machine(node_core, service)
        }
        request => plain_values::is_strong_value_request(node_core, request),
    };
    (!is_deduplicated || !node_core.view().ring().format_2).then(|| {
        let text = "this request cannot be executed in a session";
        reply::error(Remedy::Yours, "refused", NO_SESSION, text)
    })
}
