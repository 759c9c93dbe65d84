//! A box that hides the fields of its value from the compiler's checks of `Send` and `Sync`.
//!
//! The compiler does not reuse such a proof if any field below is a trait object or a `'static`
//! reference. It would visit every type of the node several times for each route.

use std::ops::Deref;

/// A `T` that is checked for `Send` and `Sync` only in [`Opaque::new`]. Each access is a virtual
/// call.
pub(crate) struct Opaque<T>(Box<dyn Deref<Target = T> + Send + Sync>);

impl<T: Send + Sync + 'static> Opaque<T> {
    pub(crate) fn new(value: T) -> Opaque<T> {
        Opaque(Box::new(Box::new(value)))
    }
}

impl<T> Deref for Opaque<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}
