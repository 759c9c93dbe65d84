//! Deprecated names of released items.

#[doc(hidden)]
#[deprecated(note = "use `yield_before_park`")]
pub fn let_others_go() {
    crate::yield_before_park();
}
