//! Deprecated names of released items.

#[doc(hidden)]
#[deprecated(note = "use `EntryMeta`")]
pub type Nature = crate::EntryMeta;
