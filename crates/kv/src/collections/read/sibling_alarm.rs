//! Raises an alarm for a key whose number of siblings nears the limit.
//!
//! Every put and get counts the key's siblings. The alarm names one key at a time, which this node
//! counts again periodically, because another node may resolve it.

use std::sync::Arc;

use bytes::Bytes;
use rkv_messages::alarm::AlarmKind;
use rkv_storage::key_encoding::HEADER_BYTES;

use super::CollectionReader;
use crate::collections::{ElementSelection, KeyRead};
use crate::error::KvError;
use crate::keyspace::Keyspace;
use crate::limits::MAX_SIBLINGS;

/// The number of siblings from which a key is reported.
const ALARM_SIBLINGS: usize = MAX_SIBLINGS * 4 / 5;
const RECOUNT_INTERVAL_MS: u64 = 10_000;
/// Maximum length of the key in the alarm's text.
const MAX_SHOWN_BYTES: usize = 200;
const REMEDY: &str = "read the key's values, and write one value with their context";

/// The key that the alarm names.
pub(super) struct CrowdedKey {
    keyspace: Keyspace,
    store_key: Bytes,
    /// `None` once it has been resolved. The next recount then forgets the key.
    siblings: Option<usize>,
}

impl CollectionReader {
    /// Updates the alarm with the number of siblings that a read has found.
    pub(super) fn observe_siblings(
        self: &Arc<Self>,
        keyspace: &Keyspace,
        store_key: &Bytes,
        count: usize,
    ) {
        let siblings = Some(count).filter(|count| *count >= ALARM_SIBLINGS);
        let mut crowded = self.crowded_key.lock();
        let is_news = match &*crowded {
            Some(current) => current.store_key == *store_key || current.siblings < siblings,
            None => siblings.is_some(),
        };
        if !is_news {
            return;
        }
        let earlier = crowded.replace(CrowdedKey {
            keyspace: keyspace.clone(),
            store_key: store_key.clone(),
            siblings,
        });
        if earlier.is_none() {
            self.recount_at(self.node.now_ms() + RECOUNT_INTERVAL_MS);
        }
        if siblings.is_none() {
            self.node.host().alarms().clear(AlarmKind::ManySiblings);
            return;
        }
        let key = &store_key[HEADER_BYTES..store_key.len().min(HEADER_BYTES + MAX_SHOWN_BYTES)];
        let text = format!(
            "key '{}' of keyspace {} has {count} siblings, and puts that exceed {MAX_SIBLINGS} are \
             rejected",
            key.escape_ascii(),
            keyspace.name
        );
        if (self.node.host())
            .alarms()
            .raise(AlarmKind::ManySiblings, text.clone(), REMEDY)
        {
            self.node.env().warn(format!("{text}; {REMEDY}"));
        }
    }

    /// Counts the reported key again at `due_ms`, and from then on until it is resolved.
    fn recount_at(self: &Arc<Self>, due_ms: u64) {
        self.node.defer(self, move |reader| {
            if reader.node.now_ms() < due_ms {
                return reader.recount_at(due_ms);
            }
            let mut crowded = reader.crowded_key.lock();
            crowded.take_if(|it| it.siblings.is_none());
            let Some(current) = &*crowded else {
                return;
            };
            let (keyspace, store_key) = (current.keyspace.clone(), current.store_key.clone());
            drop(crowded);
            let (own, space, key) = (reader.clone(), keyspace.clone(), store_key.clone());
            let done = Box::new(move |read: Result<KeyRead, KvError>| {
                if matches!(read, Err(KvError::Keyspace(_) | KvError::Replaced)) {
                    own.observe_siblings(&space, &key, 0);
                }
                own.recount_at(own.node.now_ms() + RECOUNT_INTERVAL_MS);
            });
            reader.read(
                &keyspace,
                &store_key[HEADER_BYTES..],
                ElementSelection::Names,
                done,
            );
        });
    }
}
