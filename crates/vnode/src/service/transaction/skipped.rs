//! The values that an activation has skipped, because this program cannot decode them.
//!
//! The handler's cache lacks them. Commands on their keys therefore fail, as do writes of them.

use std::cell::RefCell;
use std::collections::BTreeMap;

use bytes::Bytes;
use rkv_messages::handler::HandlerError;

/// The number of skipped values above which the activation fails.
const MAX_SKIPPED: usize = 1_024;

/// The decode error of each skipped key.
pub(crate) type SkippedValues = BTreeMap<Bytes, HandlerError>;

/// How a transaction treats the values that it cannot decode.
#[derive(Clone, Copy)]
pub(crate) enum Skipping<'a> {
    Never,
    /// It is an activation, and collects them.
    Into(&'a RefCell<SkippedValues>),
    /// It is a command, after an activation that skipped these.
    After(&'a SkippedValues),
}

impl Skipping<'_> {
    /// Records `key` as skipped if that is allowed, and returns whether it is.
    pub(super) fn skip(self, key: &Bytes, error: &HandlerError) -> bool {
        let Skipping::Into(skipped) = self else {
            return false;
        };
        let mut skipped = skipped.borrow_mut();
        // The key shares its buffer with a whole page.
        skipped.insert(Bytes::copy_from_slice(key), error.clone());
        skipped.len() <= MAX_SKIPPED
    }

    /// Fails with the decode error of `key` if it was skipped.
    pub(crate) fn check(self, key: &[u8]) -> Result<(), HandlerError> {
        match self {
            Skipping::After(skipped) => skipped.get(key).cloned().map_or(Ok(()), Err),
            Skipping::Never | Skipping::Into(_) => Ok(()),
        }
    }
}
