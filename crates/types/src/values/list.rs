//! Lists.
//!
//! An element has an *index*, its rank from the left, and a *position*, which locates it in
//! storage. A small list is packed into the metadata record, and its positions equal its indexes.
//!
//! Each element of a large list is a separate entry, keyed by position. Pushes place elements 2^16
//! apart, which leaves space for insertions. The list's [`Runs`] find the position of an index.

mod runs;

use bytes::Bytes;

use crate::elements::{self, Order};
use crate::encoding::entry_buffer::EntryBuffer;
use crate::encoding::head::{Body, Ends, Head, Split, Type};
use crate::error::{Result, WRONG_TYPE, reject};
use crate::store::key_layout::{Short, Tag, joined};
use crate::{Entry, Evaluation, Format, ReadError};
use runs::{Location, Runs};

/// The distance between the positions of pushed elements.
const GAP: i64 = 1 << 16;

/// The number of elements that a search reads first.
const FIRST_PAGE: u64 = 16;

/// A list opened for reading or writing. Empty if the key does not exist.
pub(crate) struct List {
    key: Bytes,
    expires_at_ms: Option<u64>,
    elements: Elements,
    is_changed: bool,
}

enum Elements {
    /// Name-value pairs like those of other packed collections, with empty names.
    Packed(EntryBuffer),
    Split(SplitList),
}

/// The descriptor of a list whose elements are separate entries.
struct SplitList {
    elements: elements::Elements,
    count: u64,
    first: i64,
    last: i64,
    runs: Runs,
}

/// One of the two ends of a list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum End {
    Left,
    Right,
}

impl List {
    pub(crate) fn open(on: &mut Evaluation<'_>, key: &Bytes) -> Result<List> {
        let (expires_at_ms, elements) = match on.head(key)? {
            None => (None, Elements::Packed(EntryBuffer::default())),
            Some(head) if head.kind != Type::List => return reject(WRONG_TYPE),
            Some(head) => (
                head.expires_at_ms,
                match head.body {
                    Body::Inline(packed) => Elements::Packed(EntryBuffer::unpack(packed)?),
                    Body::Split(split) => Elements::Split(SplitList::of(key, &split)?),
                },
            ),
        };
        Ok(List {
            key: key.clone(),
            expires_at_ms,
            elements,
            is_changed: false,
        })
    }

    pub(crate) fn save(mut self, on: &mut Evaluation<'_>) {
        if let Elements::Packed(elements) = &self.elements
            && elements.packed_bytes() > on.context.limits.packed_bytes
        {
            self.split(on);
        }
        if !self.is_changed {
            return;
        }
        match self.len() {
            0 => on.remove_empty(&self.key, &self.head(on)),
            _ => on.put_head(&self.key, self.head(on)),
        }
    }

    /// Deletes the list and all its elements.
    pub(crate) fn clear(self, on: &mut Evaluation<'_>) {
        on.remove(&self.key, &self.head(on));
    }

    fn head(&self, on: &Evaluation<'_>) -> Head {
        Head {
            kind: Type::List,
            expires_at_ms: self.expires_at_ms,
            field_expiry: None,
            body: match &self.elements {
                Elements::Packed(elements) => Body::Inline(elements.pack()),
                Elements::Split(list) => Body::Split(list.split(on.context.format)),
            },
        }
    }

    pub(crate) fn len(&self) -> u64 {
        match &self.elements {
            Elements::Packed(elements) => elements.len() as u64,
            Elements::Split(list) => list.count,
        }
    }

    pub(crate) fn push(&mut self, on: &mut Evaluation<'_>, end: End, element: &Bytes) {
        self.is_changed = true;
        match &mut self.elements {
            Elements::Packed(elements) => {
                let at = if end == End::Left { 0 } else { elements.len() };
                elements.insert(at, &[], element);
                if elements.len() > on.context.limits.packed_parts {
                    self.split(on);
                }
            }
            Elements::Split(list) => list.push(on, end, element.clone()),
        }
    }

    /// Pops a limited number of elements from one end, outermost first.
    pub(crate) fn pop(
        &mut self,
        on: &mut Evaluation<'_>,
        end: End,
        max_count: u64,
    ) -> Result<Vec<Bytes>> {
        let max_count = max_count.min(self.len());
        let mut popped = match end {
            End::Left => self.read(on, 0, max_count)?,
            End::Right => self.read(on, self.len() - max_count, max_count)?,
        };
        if end == End::Right {
            popped.reverse();
        }
        self.cut(on, end, max_count)?;
        Ok(popped)
    }

    /// Deletes `count` elements from one end.
    pub(crate) fn cut(&mut self, on: &mut Evaluation<'_>, end: End, count: u64) -> Result<()> {
        self.is_changed |= count > 0;
        match &mut self.elements {
            Elements::Packed(elements) => elements.remove(match end {
                End::Left => 0..count as usize,
                End::Right => elements.len() - count as usize..elements.len(),
            }),
            Elements::Split(list) if on.should_hide(count) => list.hide(on, end, count)?,
            Elements::Split(list) => {
                for _ in 0..count {
                    on.spend(1, 0)?;
                    list.delete(
                        on,
                        if end == End::Left {
                            list.first
                        } else {
                            list.last
                        },
                    )?;
                }
            }
        }
        Ok(())
    }

    /// Deletes the element at `position`. In a packed list, later elements shift down.
    pub(crate) fn delete(&mut self, on: &mut Evaluation<'_>, position: i64) -> Result<()> {
        self.is_changed = true;
        match &mut self.elements {
            Elements::Packed(elements) => elements.remove(position as usize..position as usize + 1),
            Elements::Split(list) => list.delete(on, position)?,
        }
        Ok(())
    }

    /// Reads a limited number of elements, starting at an index.
    pub(crate) fn read(
        &self,
        on: &Evaluation<'_>,
        index: u64,
        max_count: u64,
    ) -> Result<Vec<Bytes>> {
        let mut elements = Vec::new();
        self.visit(on, index, max_count, |element| {
            on.hold_element(element.len())?;
            elements.push(Bytes::copy_from_slice(element));
            Ok(())
        })?;
        Ok(elements)
    }

    /// Like [`List::read`], but lends the elements to `visit`, which must not read the table.
    pub(crate) fn visit(
        &self,
        on: &Evaluation<'_>,
        index: u64,
        max_count: u64,
        mut visit: impl FnMut(&[u8]) -> Result<()>,
    ) -> Result<()> {
        let mut count = max_count.min(self.len().saturating_sub(index));
        let list = match &self.elements {
            _ if count == 0 => return Ok(()),
            Elements::Packed(elements) => {
                return (index..index + count)
                    .try_for_each(|at| visit(elements.get(at as usize).1));
            }
            Elements::Split(list) => list,
        };
        let first = list.position(on, index)?;
        if count == 1 {
            let element = list.elements.get(on, &list.key(on, first))?;
            return visit(&element.ok_or_else(corrupt)?);
        }
        list.visit(on, (first, list.last), End::Left, count, |_, element| {
            count -= 1;
            visit(element).map(|()| count > 0)
        })
    }

    /// Reads a limited number of elements after a position, each with its own position. A packed
    /// list ignores the limit.
    pub(crate) fn read_after(
        &self,
        on: &Evaluation<'_>,
        after_position: Option<i64>,
        max_count: usize,
    ) -> Result<Vec<(i64, Bytes)>> {
        let list = match &self.elements {
            Elements::Split(list) if list.count == 0 => return Ok(Vec::new()),
            Elements::Split(list) => list,
            Elements::Packed(elements) => {
                let all = (0..elements.len()).map(|at| (at as i64, elements.value(at)));
                return Ok(all.filter(|(at, _)| Some(*at) > after_position).collect());
            }
        };
        // Start no earlier than the first element, to skip the tombstones before it.
        let first = after_position.map_or(list.first, |after_position| {
            list.first.max(after_position.saturating_add(1))
        });
        if first > list.last {
            return Ok(Vec::new());
        }
        let entries = list
            .page(on, (first, list.last), Order::Ascending, max_count)?
            .into_iter();
        Ok(entries
            .map(|(key, element)| (position_in(&key), element))
            .collect())
    }

    /// Replaces the element at an index, which must be in range.
    pub(crate) fn set(
        &mut self,
        on: &mut Evaluation<'_>,
        index: u64,
        element: &Bytes,
    ) -> Result<()> {
        match &mut self.elements {
            Elements::Packed(elements) => {
                elements.set_value(index as usize, element);
                self.is_changed = true;
            }
            Elements::Split(list) => {
                list.put(on, list.position(on, index)?, element.clone());
            }
        }
        Ok(())
    }

    /// Calls `see` with each position and element, starting from one end, until it returns `false`.
    /// It must not read the table.
    pub(crate) fn walk(
        &self,
        on: &Evaluation<'_>,
        from: End,
        see: &mut dyn FnMut(i64, &[u8]) -> bool,
    ) -> Result<()> {
        let list = match &self.elements {
            Elements::Split(list) if list.count > 0 => list,
            Elements::Split(_) => return Ok(()),
            Elements::Packed(elements) => {
                let count = elements.len();
                let indexes = (0..count).map(|at| {
                    if from == End::Left {
                        at
                    } else {
                        count - 1 - at
                    }
                });
                let _ = indexes
                    .into_iter()
                    .all(|at| see(at as i64, elements.get(at).1));
                return Ok(());
            }
        };
        list.visit(
            on,
            (list.first, list.last),
            from,
            FIRST_PAGE,
            |position, element| Ok(see(position, element)),
        )
    }

    /// Inserts an element next to the one with the given index and position.
    pub(crate) fn insert(
        &mut self,
        on: &mut Evaluation<'_>,
        (index, position): (u64, i64),
        side: End,
        element: &Bytes,
    ) -> Result<()> {
        let outermost = if side == End::Left { 0 } else { self.len() - 1 };
        if index == outermost {
            self.push(on, side, element);
            return Ok(());
        }
        self.is_changed = true;
        let list = match &mut self.elements {
            Elements::Packed(elements) => {
                let at = position as usize + usize::from(side == End::Right);
                elements.insert(at, &[], element);
                if elements.len() > on.context.limits.packed_parts {
                    self.split(on);
                }
                return Ok(());
            }
            Elements::Split(list) => list,
        };
        let neighbour = match side {
            End::Left => list.find(on, (list.first, position - 1), End::Right, 0)?,
            End::Right => list.find(on, (position + 1, list.last), End::Left, 0)?,
        };
        let (left, right) = (position.min(neighbour), position.max(neighbour));
        let between = left + (right - left) / 2;
        if between == left {
            let shorter = if index < list.count / 2 {
                End::Left
            } else {
                End::Right
            };
            return list.spread(on, (left, right), shorter, element);
        }
        list.count += 1;
        list.runs.insert(between);
        list.put(on, between, element.clone());
        Ok(())
    }

    /// Converts a packed list to separate entries.
    fn split(&mut self, on: &mut Evaluation<'_>) {
        let Elements::Packed(elements) = &mut self.elements else {
            return;
        };
        let elements = std::mem::take(elements);
        let mut list = SplitList {
            elements: elements::Elements::create(on, &self.key),
            count: 0,
            first: 0,
            last: 0,
            runs: Runs::empty(),
        };
        for (_, element) in elements.into_entries() {
            list.push(on, End::Right, element);
        }
        self.elements = Elements::Split(list);
        self.is_changed = true;
    }
}

impl SplitList {
    fn of(key: &[u8], split: &Split) -> Result<SplitList> {
        let Ends::List {
            first,
            last,
            is_even,
            ref runs,
        } = split.ends
        else {
            unreachable!("a list's metadata has list bounds");
        };
        Ok(SplitList {
            elements: elements::Elements::of(key, split),
            count: split.count,
            first,
            last,
            runs: Runs::decode(runs, first, split.count, is_even).ok_or_else(corrupt)?,
        })
    }

    fn split(&self, format: Format) -> Split {
        let ends = Ends::List {
            first: self.first,
            last: self.last,
            is_even: self.runs.is_even(),
            runs: match format >= Format::V2 {
                true => self.runs.encode(),
                false => Bytes::new(),
            },
        };
        self.elements.split(self.count, ends)
    }

    fn push(&mut self, on: &mut Evaluation<'_>, end: End, element: Bytes) {
        match end {
            _ if self.count == 0 => (self.first, self.last) = (0, 0),
            End::Left => self.first -= GAP,
            End::Right => self.last += GAP,
        }
        let position = if end == End::Left {
            self.first
        } else {
            self.last
        };
        self.count += 1;
        self.runs.push(end, position);
        self.put(on, position, element);
    }

    fn delete(&mut self, on: &mut Evaluation<'_>, position: i64) -> Result<()> {
        let key = on.changes.join(&[&self.key(on, position)]);
        on.changes.delete(key);
        self.count -= 1;
        self.runs.remove(position);
        if self.count > 0 && position == self.first {
            self.first += 1;
            self.first = self.search(on, 0)?;
        } else if self.count > 0 && position == self.last {
            self.last -= 1;
            self.last = self.search(on, self.count - 1)?;
        }
        Ok(())
    }

    /// Hides `count` elements at one end.
    fn hide(&mut self, on: &mut Evaluation<'_>, end: End, count: u64) -> Result<()> {
        let (mut from, mut to) = self.bounds(on, self.first, self.last);
        match end {
            _ if count == self.count => {}
            End::Left => {
                self.first = self.position(on, count)?;
                to = self.key(on, self.first);
            }
            End::Right => {
                self.last = self.position(on, self.count - 1 - count)?;
                from = self.key(on, self.last + 1);
            }
        }
        self.count -= count;
        self.runs.trim(end, count);
        self.elements.hide(on, &from, &to)
    }

    /// Inserts an element between two adjacent positions, by pushing it and the elements on one
    /// side of it again.
    fn spread(
        &mut self,
        on: &mut Evaluation<'_>,
        (left, right): (i64, i64),
        side: End,
        element: &Bytes,
    ) -> Result<()> {
        let (positions, order) = match side {
            End::Left => (
                (std::mem::replace(&mut self.first, right), left),
                Order::Descending,
            ),
            End::Right => (
                (right, std::mem::replace(&mut self.last, left)),
                Order::Ascending,
            ),
        };
        let moved = self.page(on, positions, order, usize::MAX)?;
        for (key, _) in &moved {
            on.changes.delete(key.clone());
        }
        self.count -= moved.len() as u64;
        self.runs.trim(side, moved.len() as u64);
        self.push(on, side, element.clone());
        for (_, element) in moved {
            self.push(on, side, element);
        }
        Ok(())
    }

    /// Returns the position of the element at an index, which must be in range.
    fn position(&self, on: &Evaluation<'_>, index: u64) -> Result<i64> {
        match index {
            0 => Ok(self.first),
            _ if index + 1 == self.count => Ok(self.last),
            _ => self.search(on, index),
        }
    }

    /// Like [`SplitList::position`], where `first` and `last` need only be bounds.
    fn search(&self, on: &Evaluation<'_>, index: u64) -> Result<i64> {
        match self.runs.locate(index).ok_or_else(corrupt)? {
            Location::At(position) => Ok(position),
            Location::Within {
                positions: (low, high),
                from,
                skip,
            } => self.find(on, (low.max(self.first), high.min(self.last)), from, skip),
        }
    }

    /// Returns the position of the element that follows `skip` others at one end of `positions`.
    fn find(
        &self,
        on: &Evaluation<'_>,
        positions: (i64, i64),
        from: End,
        skip: u64,
    ) -> Result<i64> {
        let (mut remaining, mut reached) = (skip + 1, 0);
        self.visit(on, positions, from, remaining, |position, _| {
            (remaining, reached) = (remaining - 1, position);
            Ok(remaining > 0)
        })?;
        Ok((remaining == 0).then_some(reached).ok_or_else(corrupt)?)
    }

    fn key(&self, on: &Evaluation<'_>, position: i64) -> Short {
        let position = (position ^ i64::MIN).to_be_bytes();
        joined(&[&self.elements.stem(on, Tag::Element), &position])
    }

    /// Returns the half-open store key range of the positions `from..=to`.
    fn bounds(&self, on: &Evaluation<'_>, from: i64, to: i64) -> (Short, Short) {
        (self.key(on, from), joined(&[&self.key(on, to), &[0]]))
    }

    fn put(&self, on: &mut Evaluation<'_>, position: i64, element: Bytes) {
        let key = on.changes.join(&[&self.key(on, position)]);
        self.elements.put(on, key, element);
    }

    /// Lends the elements with positions in `low..=high` to `visit`, until it returns `false`.
    fn visit(
        &self,
        on: &Evaluation<'_>,
        (low, high): (i64, i64),
        from: End,
        expected: u64,
        mut visit: impl FnMut(i64, &[u8]) -> Result<bool>,
    ) -> Result<()> {
        let order = match from {
            End::Left => Order::Ascending,
            End::Right => Order::Descending,
        };
        let (from, to) = self.bounds(on, low, high);
        self.elements
            .visit(on, (&from, &to), order, expected, |key, element| {
                visit(position_in(key), element)
            })
    }

    /// Returns the first elements with positions in `from..=to`, in the given order.
    fn page(
        &self,
        on: &Evaluation<'_>,
        (from, to): (i64, i64),
        order: Order,
        max_count: usize,
    ) -> Result<Vec<Entry>> {
        let (from, to) = self.bounds(on, from, to);
        self.elements.range(on, (&from, &to), order, max_count)
    }
}

fn position_in(entry: &[u8]) -> i64 {
    let position = entry
        .last_chunk()
        .expect("an element's key ends with its position");
    i64::from_be_bytes(*position) ^ i64::MIN
}

fn corrupt() -> ReadError {
    ReadError("a list's elements do not match its metadata record".into())
}
