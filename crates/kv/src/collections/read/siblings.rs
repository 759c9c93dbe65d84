//! Reads the newest siblings of a key, up to a given size.
//!
//! One pass reads all values unless they exceed `limits.value_bytes`. Otherwise a pass lists their
//! names, and the selected values are read one by one. If one of those has been replaced by then,
//! the names are listed again.

use std::sync::Arc;

use bytes::Bytes;
use rkv_quorum::object::Collection;
use rkv_quorum::policy::GetOptions;

use super::pages::{ElementQuery, replaced_repeatedly};
use super::{CollectionReader, StaleReplicas};
use crate::collections::{CausalContext, ElementSelection, KeyRead, element_location};
use crate::environment::Done;
use crate::error::KvError;
use crate::keyspace::Keyspace;

/// Maximum number of times that the siblings of a key are listed again because they have changed.
const MAX_REREADS: u8 = 4;

/// The siblings to read: the newest that `except` does not cover, as many as fit in `max_bytes`,
/// but at least one.
#[derive(Debug, Clone)]
pub struct SiblingSelection {
    /// The values that the caller already has.
    pub except: CausalContext,
    /// The limit on the total size of the values.
    pub max_bytes: usize,
}

impl SiblingSelection {
    /// Selects among all values.
    pub fn up_to(max_bytes: usize) -> SiblingSelection {
        let except = CausalContext::default();
        SiblingSelection { except, max_bytes }
    }
}

/// A read of selected siblings in progress.
struct SelectedRead {
    keyspace: Keyspace,
    key: Bytes,
    options: GetOptions,
    selection: SiblingSelection,
    /// The candidates, newest first. The first `taken` have their values, of `bytes` in total.
    listed: KeyRead,
    taken: usize,
    bytes: usize,
    rereads: u8,
    done: Done<Result<(KeyRead, usize), KvError>>,
}

impl SelectedRead {
    fn set_candidates(&mut self, mut listed: KeyRead) {
        let except = &self.selection.except.0;
        let is_new = |name: &Bytes| !except.iter().any(|stamp| stamp.encode()[..] == name[..]);
        listed.parts.retain(|(name, _)| is_new(name));
        listed.parts.sort_by(|(one, _), (other, _)| other.cmp(one));
        (self.listed, self.taken, self.bytes) = (listed, 0, 0);
    }

    /// Returns the next candidate, unless the reply is full.
    fn next(&self) -> Option<(Bytes, Bytes)> {
        let has_room = self.taken == 0 || self.bytes < self.selection.max_bytes;
        has_room.then(|| self.listed.parts.get(self.taken).cloned())?
    }

    /// Adds the value of the next candidate. Returns `false` if it does not fit.
    fn take(&mut self, value: Bytes) -> bool {
        self.bytes += value.len();
        let fits = self.taken == 0 || self.bytes <= self.selection.max_bytes;
        if fits {
            self.listed.parts[self.taken].1 = value;
            self.taken += 1;
        }
        fits
    }

    fn finish(mut self) {
        let omitted = self.listed.parts.split_off(self.taken).len();
        (self.done)(Ok((self.listed, omitted)));
    }
}

impl CollectionReader {
    /// Reads the value of the sibling with the element name `name`. `None` if it has been replaced.
    #[doc(hidden)]
    pub fn read_sibling(
        self: &Arc<Self>,
        keyspace: &Keyspace,
        (key, name): (&[u8], &[u8]),
        options: &GetOptions,
        done: Done<Result<Option<Bytes>, KvError>>,
    ) {
        let query = ElementQuery {
            has_values: true,
            only: Some(element_location(keyspace, key, Collection::Text, name).key),
            ..ElementSelection::Names.into()
        };
        let callback = Box::new(move |read: Result<KeyRead, KvError>| {
            done(read.map(|mut read| read.parts.pop().map(|(_, value)| value)));
        });
        self.read_elements(keyspace, key, query, options, callback);
    }

    /// Calls `done` with the selected siblings, newest first, and the number that did not fit.
    pub(super) fn read_selected(
        self: &Arc<Self>,
        keyspace: Keyspace,
        key: Bytes,
        (options, selection): (GetOptions, SiblingSelection),
        stale: StaleReplicas,
        done: Done<Result<(KeyRead, usize), KvError>>,
    ) {
        let mut read = SelectedRead {
            keyspace: keyspace.clone(),
            key: key.clone(),
            options,
            selection,
            listed: KeyRead::default(),
            taken: 0,
            bytes: 0,
            rereads: 0,
            done,
        };
        let reader = self.clone();
        let callback = Box::new(move |all: Result<KeyRead, KvError>| match all {
            Ok(all) => {
                read.set_candidates(all);
                while read.next().is_some_and(|(_, value)| read.take(value)) {}
                read.finish();
            }
            Err(KvError::Collection { .. }) => reader.list_siblings(read),
            Err(error) => (read.done)(Err(error)),
        });
        let query = ElementQuery {
            stale: Some(stale),
            ..ElementSelection::All.into()
        };
        self.read_elements(&keyspace, &key, query, &options, callback);
    }

    fn list_siblings(self: &Arc<Self>, mut read: SelectedRead) {
        let (keyspace, key, options) = (read.keyspace.clone(), read.key.clone(), read.options);
        let reader = self.clone();
        let callback = Box::new(move |listed: Result<KeyRead, KvError>| match listed {
            Ok(listed) => {
                read.set_candidates(listed);
                reader.read_next_sibling(read);
            }
            Err(error) => (read.done)(Err(error)),
        });
        self.read_elements(&keyspace, &key, ElementSelection::Names, &options, callback);
    }

    fn read_next_sibling(self: &Arc<Self>, mut read: SelectedRead) {
        let Some((name, _)) = read.next() else {
            return read.finish();
        };
        let (keyspace, key, options) = (read.keyspace.clone(), read.key.clone(), read.options);
        let reader = self.clone();
        let callback = Box::new(move |value: Result<Option<Bytes>, KvError>| match value {
            Ok(Some(value)) => match read.take(value) {
                true => reader.read_next_sibling(read),
                false => read.finish(),
            },
            Ok(None) if read.rereads < MAX_REREADS => {
                read.rereads += 1;
                reader.list_siblings(read);
            }
            Ok(None) => (read.done)(Err(replaced_repeatedly())),
            Err(error) => (read.done)(Err(error)),
        });
        self.read_sibling(&keyspace, (&key, &name), &options, callback);
    }
}
