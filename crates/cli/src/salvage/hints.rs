//! Reads hints as entries. A write that only fallbacks have acknowledged exists nowhere else.

use bytes::Bytes;
use rkv_kv::replica::KV;
use rkv_quorum::object::{Object, Version};
use rkv_ring::slot::SLOTS;
use rkv_storage::salvage::{Entry, Recovered};
use rkv_storage::{Backend as _, Batch, Error, Space, StoreKey};
use rkv_vnode::replica_store::hint::Hint;

/// Returns the store key of the hint for the entry under `key`.
pub(super) fn key_of(key: &[u8]) -> Bytes {
    StoreKey::respace(key, Space::Hint)
}

/// Returns the entry in a stored hint; `None` if the hint only refers to the node's own replica.
fn entry_in(stored: Entry) -> Option<Entry> {
    let value = match stored.value.and_then(Hint::decode) {
        Some(hint) => Some(hint.entry?),
        None => None,
    };
    Some(Entry {
        key: StoreKey::respace(&stored.key, Space::Data),
        value,
        ..stored
    })
}

/// Returns the hinted entries whose store keys are in `from..to`, in order.
pub(super) fn entries<'a>(
    recovered: &'a Recovered,
    from: &[u8],
    to: &[u8],
) -> impl Iterator<Item = Result<Entry, Error>> + use<'a> {
    let hints = recovered.entries(key_of(from), key_of(to));
    hints.filter_map(|stored| stored.map(entry_in).transpose())
}

/// Adds hints for the metadata records that the owners would derive from the hinted elements.
pub(super) fn add_implied_heads(recovered: &Recovered) -> Result<(), Error> {
    let (from, to) = StoreKey::range(Space::Data, KV.0, 0..=SLOTS - 1);
    for element in entries(recovered, &from, &to) {
        let element = element?;
        let Some((key, mut head)) = implied_head(&element) else {
            continue;
        };
        let stored = recovered.entry(&key_of(&key))?.and_then(entry_in);
        let is_suspect = element.is_suspect || stored.as_ref().is_some_and(|hint| hint.is_suspect);
        if let Some(Ok(stored)) = stored.and_then(|hint| hint.value).map(Object::decode) {
            head.merge(&stored);
        }
        let hint = Hint {
            entry: Some(head.encode().into()),
            ..Hint::default()
        };
        if is_suspect {
            recovered.put_unverified(key_of(&key), &hint.encode())?;
        } else {
            let mut batch = Batch::default();
            batch.put(key_of(&key), hint.encode());
            recovered.apply(&batch)?;
        }
    }
    Ok(())
}

fn implied_head(element: &Entry) -> Option<(Bytes, Object)> {
    let (key, ..) = StoreKey::split_part(&element.key)?;
    let record = Version::peek(element.value.as_ref()?)
        .ok()?
        .implied_record()?;
    Some((key, Object::decode(record.encode_with(&[]).into()).ok()?))
}
