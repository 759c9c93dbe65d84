//! Range reads that lend each entry to a visitor instead of copying it.

use std::cmp::Ordering;
use std::ops::ControlFlow;

use bytes::Bytes;

use crate::store::changes::after;
use crate::store::key_layout::slot_of;
use crate::{ReadError, Table};

/// Maximum number of entries per range read of [`visit_in_pages`].
const MAX_PAGE: usize = 1_000;

/// The order of a range read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Order {
    /// From the smallest key to the largest.
    Ascending,
    /// From the largest key to the smallest.
    Descending,
}

/// Receives the key and value of each entry of [`Table::visit`], and decides whether to continue.
pub type Visitor<'a> = dyn FnMut(&[u8], &[u8]) -> ControlFlow<()> + 'a;

/// Implements [`Table::visit`] with range reads. They take `expected` entries, and then pages
/// of growing size.
pub(crate) fn visit_in_pages<T: Table + ?Sized>(
    table: &T,
    (from, to): (&[u8], &[u8]),
    order: Order,
    mut expected: usize,
    visitor: &mut Visitor<'_>,
) -> Result<(), ReadError> {
    let mut count = expected.clamp(1, MAX_PAGE);
    let mut resume: Option<Bytes> = None;
    loop {
        let page = match order {
            Order::Ascending => table.range(resume.as_deref().unwrap_or(from), to, count)?,
            Order::Descending => table.range_back(from, resume.as_deref().unwrap_or(to), count)?,
        };
        let flow = page.iter().try_for_each(|(key, value)| visitor(key, value));
        let Some((last, _)) = page.get(count - 1).filter(|_| flow.is_continue()) else {
            return Ok(());
        };
        resume = Some(match order {
            Order::Ascending => after(last),
            Order::Descending => last.clone(),
        });
        expected = expected.saturating_sub(count);
        count = MAX_PAGE.min(if expected > 0 { expected } else { 4 * count });
    }
}

/// Implements [`Table::visit`] for `table` overlaid with writes. `written` has the writes in
/// `from..to`, one per key, in ascending order.
pub fn visit_over<'a>(
    table: &dyn Table,
    written: impl DoubleEndedIterator<Item = (&'a Bytes, &'a Option<Bytes>)>,
    (from, to): (&[u8], &[u8]),
    order: Order,
    expected: usize,
    visitor: &mut Visitor<'_>,
) -> Result<(), ReadError> {
    let below = |visitor: &mut Visitor<'_>| table.visit(from, to, order, expected, visitor);
    visit_merged(below, written, order, visitor)
}

/// Like [`visit_over`], for [`Table::visit_heads`].
pub fn visit_heads_over<'a>(
    table: &dyn Table,
    written: impl DoubleEndedIterator<Item = (&'a Bytes, &'a Option<Bytes>)>,
    (from, to): (&[u8], &[u8]),
    expected: usize,
    visitor: &mut Visitor<'_>,
) -> Result<(), ReadError> {
    let below = |visitor: &mut Visitor<'_>| table.visit_heads(from, to, expected, visitor);
    let heads = written.filter(|(key, _)| slot_of(key).1);
    visit_merged(below, heads, Order::Ascending, visitor)
}

/// Merges the entries that `below` visits with writes, which take precedence.
fn visit_merged<'a>(
    below: impl FnOnce(&mut Visitor<'_>) -> Result<(), ReadError>,
    mut written: impl DoubleEndedIterator<Item = (&'a Bytes, &'a Option<Bytes>)>,
    order: Order,
    visitor: &mut Visitor<'_>,
) -> Result<(), ReadError> {
    let mut next_write = || match order {
        Order::Ascending => written.next(),
        Order::Descending => written.next_back(),
    };
    let mut pending = next_write();
    if pending.is_none() {
        return below(visitor);
    }
    let mut merge = |key: &[u8], value: &[u8]| -> ControlFlow<()> {
        while let Some((written_key, written_value)) = pending {
            let position = match order {
                Order::Ascending => written_key[..].cmp(key),
                Order::Descending => key.cmp(&written_key[..]),
            };
            if position == Ordering::Greater {
                break;
            }
            if let Some(written_value) = written_value {
                visitor(written_key, written_value)?;
            }
            pending = next_write();
            if position == Ordering::Equal {
                return ControlFlow::Continue(());
            }
        }
        visitor(key, value)
    };
    let mut flow = ControlFlow::Continue(());
    below(&mut |key, value| {
        flow = merge(key, value);
        flow
    })?;
    while flow.is_continue()
        && let Some((key, value)) = pending
    {
        if let Some(value) = value {
            flow = visitor(key, value);
        }
        pending = next_write();
    }
    Ok(())
}
