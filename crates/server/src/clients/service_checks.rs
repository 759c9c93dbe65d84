//! Validates a client's call of a service or merging machine before it is routed.

use rkv_kv::{KvError, NodeCore};
use rkv_messages::coverage::PageRange;
use rkv_messages::machine::{MAX_INLINE_BYTES, check_size};
use rkv_messages::message::ServiceId;
use rkv_messages::request::Remedy;
use rkv_ring::Slot;

use crate::reply::{self, Rejection};
use crate::services::registry::conflict;
use crate::services::{builtin_services, registered_name};

/// Returns the number of the service `name`, or the reply that rejects the call.
pub(super) fn check(
    node_core: &NodeCore,
    name: &str,
    key: &[u8],
    command: &[u8],
) -> Result<ServiceId, Rejection> {
    let id = number_of(node_core, name)?;
    check_call_sizes(node_core, name, key, command)?;
    check_owners_agree(node_core, (id, name), Slot::of(key))
}

/// Fails if the key or the command of a call exceeds its limit, or if the key is empty.
pub(super) fn check_call_sizes(
    node_core: &NodeCore,
    name: &str,
    key: &[u8],
    command: &[u8],
) -> Result<(), Rejection> {
    if key.is_empty() {
        let most = node_core.bounds().key_bytes;
        let reason = KvError::Key { length: 0, most }.reason();
        return Err(usage(reason, format!("a call of '{name}' needs a key")));
    } else if let Err(error) = node_core.bounds().check_key(key.len()) {
        return Err(Box::new(reply::from_kv_error(&error)));
    }
    check_size("the command", command.len(), MAX_INLINE_BYTES)
        .map_err(|text| usage("value_too_large", text))
}

/// Like [`check`], for a page of a coverage call.
pub(super) fn check_coverage(
    node_core: &NodeCore,
    name: &str,
    range: &PageRange,
    query: &[u8],
) -> Result<ServiceId, Rejection> {
    let id = number_of(node_core, name)?;
    let slot = check_coverage_sizes(node_core, range, query)?;
    check_owners_agree(node_core, (id, name), slot)
}

/// Validates the cursor, the prefix and the query of a page, and returns its first slot.
pub(super) fn check_coverage_sizes(
    node_core: &NodeCore,
    range: &PageRange,
    query: &[u8],
) -> Result<Slot, Rejection> {
    let slot = Slot::try_from(range.from.slot);
    let slot = slot.map_err(|error| usage("bad_cursor", error.to_string()))?;
    check_size(
        "the prefix",
        range.prefix.len(),
        node_core.bounds().key_bytes,
    )
    .and_then(|()| check_size("the query", query.len(), MAX_INLINE_BYTES))
    .map_err(|text| usage("value_too_large", text))?;
    Ok(slot)
}

fn usage(reason: &str, text: String) -> Rejection {
    reply::usage(reason, text).into()
}

fn number_of(node_core: &NodeCore, name: &str) -> Result<ServiceId, Rejection> {
    let id = node_core.host().service_named(name);
    id.ok_or_else(|| usage("no_such_service", unknown_name(node_core, name)))
}

/// Owners that disagree about the number would each keep a state of their own.
fn check_owners_agree(
    node_core: &NodeCore,
    (id, name): (ServiceId, &str),
    slot: Slot,
) -> Result<ServiceId, Rejection> {
    let view = node_core.view();
    let owners = view.ring().row(view.ring().partition_of(slot)).iter();
    match conflict(&view, name, id, owners.chain([&view.ring().claimant])) {
        Some(text) => Err(reply::error(Remedy::Again, "refused", "service_conflict", text).into()),
        None => Ok(id),
    }
}

fn unknown_name(node_core: &NodeCore, name: &str) -> String {
    let (view, builtin) = (node_core.view(), builtin_services());
    let offered = view.offered(view.me()).into_iter().flatten();
    let user_defined = offered.filter(|(id, _)| builtin.iter().all(|it| it.id() != **id));
    let mut names: Vec<&str> = user_defined.map(|(_, it)| registered_name(it)).collect();
    names.sort_unstable();
    let available = match names.is_empty() {
        true => "none".to_owned(),
        false => names.join(", "),
    };
    format!("there is no service '{name}' and no machine of that name; this node has {available}")
}
