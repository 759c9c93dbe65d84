//! The destination of decoded items.

use super::input::Input;
use crate::Item;
use crate::error::Result;

/// The receiver of a value's items.
pub(super) struct Sink<'s>(pub(super) &'s mut dyn FnMut(Item) -> Result<()>);

impl Sink<'_> {
    /// Delivers an item, unless the value has turned out to be unsupported.
    pub(super) fn emit(&mut self, input: &Input<'_>, item: Item) -> Result<()> {
        match input.remarks.unsupported {
            Some(_) => Ok(()),
            None => (self.0)(item),
        }
    }
}
