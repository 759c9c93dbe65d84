//! Lists.
//!
//! An element has an *index*, its rank from the left, and a *position*, which locates it in
//! storage. A small list is packed into the metadata record, and its positions equal its indexes.
//!
//! Each element of a large list is a separate entry, keyed by position. Pushes place elements 2^16
//! apart, which leaves space for insertions. While the spacing is uniform (the list is *even*), a
//! position is computed from the index. After an insertion or removal in the middle, it is found by
//! scanning from the nearer end.

use bytes::Bytes;

use crate::elements::{self, Order};
use crate::encoding::head::{Body, Ends, Head, Split, Type};
use crate::encoding::pack::{pack, packed_bytes, unpack};
use crate::error::{Result, WRONG_TYPE, reject};
use crate::store::changes::after;
use crate::store::key_layout::Tag;
use crate::{Entry, Evaluation};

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
    Packed(Vec<Entry>),
    Split(SplitList),
}

/// The descriptor of a list whose elements are separate entries.
#[derive(Clone, Copy)]
struct SplitList {
    elements: elements::Elements,
    count: u64,
    first: i64,
    last: i64,
    is_even: bool,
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
            None => (None, Elements::Packed(Vec::new())),
            Some(head) if head.kind != Type::List => return reject(WRONG_TYPE),
            Some(head) => (
                head.expires_at_ms,
                match head.body {
                    Body::Inline(packed) => Elements::Packed(unpack(packed)?),
                    Body::Split(split) => Elements::Split(SplitList::of(key, &split)),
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
            && packed_bytes(elements) > on.context.limits.packed_bytes
        {
            self.split(on);
        }
        if !self.is_changed {
            return;
        }
        match self.len() {
            0 => on.remove_empty(&self.key, &self.head()),
            _ => on.put_head(&self.key, self.head()),
        }
    }

    /// Deletes the list and all its elements.
    pub(crate) fn clear(self, on: &mut Evaluation<'_>) {
        on.remove(&self.key, &self.head());
    }

    fn head(&self) -> Head {
        Head {
            kind: Type::List,
            expires_at_ms: self.expires_at_ms,
            field_expiry: None,
            body: match &self.elements {
                Elements::Packed(elements) => Body::Inline(pack(elements)),
                Elements::Split(list) => Body::Split(list.split()),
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
                elements.insert(at, (Bytes::new(), element.clone()));
                if elements.len() > on.context.limits.packed_parts {
                    self.split(on);
                }
            }
            Elements::Split(list) => {
                let position = match end {
                    _ if list.count == 0 => 0,
                    End::Left => list.first - GAP,
                    End::Right => list.last + GAP,
                };
                list.include(position);
                list.put(on, position, element.clone());
            }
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
        if let Elements::Split(mut list) = self.elements
            && on.should_hide(count)
        {
            let (mut from, mut to) = list.bounds(on, list.first, list.last);
            match end {
                _ if count == list.count => {}
                End::Left => {
                    list.first = self.position(on, count)?;
                    to = list.key(on, list.first);
                }
                End::Right => {
                    list.last = self.position(on, list.count - 1 - count)?;
                    from = list.key(on, list.last + 1);
                }
            }
            list.elements.hide(on, &from, &to)?;
            list.count -= count;
            (self.elements, self.is_changed) = (Elements::Split(list), true);
            return Ok(());
        }
        for _ in 0..count {
            on.spend(1, 0)?;
            let outermost = match &self.elements {
                Elements::Packed(_) if end == End::Left => 0,
                Elements::Packed(elements) => elements.len() as i64 - 1,
                Elements::Split(list) if end == End::Left => list.first,
                Elements::Split(list) => list.last,
            };
            self.delete(on, outermost)?;
        }
        Ok(())
    }

    /// Deletes the element at `position`. In a packed list, later elements shift down.
    pub(crate) fn delete(&mut self, on: &mut Evaluation<'_>, position: i64) -> Result<()> {
        self.is_changed = true;
        let list = match &mut self.elements {
            Elements::Packed(elements) => {
                elements.remove(position as usize);
                return Ok(());
            }
            Elements::Split(list) => list,
        };
        on.changes.delete(list.key(on, position));
        list.count -= 1;
        if list.count == 0 {
            return Ok(());
        }
        if position == list.first {
            list.first = match list.is_even {
                true => list.first + GAP,
                false => list.next(on, position, End::Right)?,
            };
        } else if position == list.last {
            list.last = match list.is_even {
                true => list.last - GAP,
                false => list.next(on, position, End::Left)?,
            };
        } else {
            list.is_even = false;
        }
        list.is_even |= list.count == 1;
        Ok(())
    }

    /// Reads a limited number of elements, starting at an index.
    pub(crate) fn read(
        &self,
        on: &Evaluation<'_>,
        index: u64,
        max_count: u64,
    ) -> Result<Vec<Bytes>> {
        if index >= self.len() || max_count == 0 {
            return Ok(Vec::new());
        }
        let size = |number: u64| usize::try_from(number).unwrap_or(usize::MAX);
        let entries = match &self.elements {
            Elements::Packed(elements) => {
                let selected = elements.iter().skip(size(index)).take(size(max_count));
                selected.cloned().collect()
            }
            Elements::Split(list) => {
                let first = self.position(on, index)?;
                if max_count == 1 {
                    return Ok(Vec::from_iter(list.elements.get(on, &list.key(on, first))?));
                }
                list.page(on, (first, list.last), Order::Ascending, size(max_count))?
            }
        };
        Ok(entries.into_iter().map(|(_, element)| element).collect())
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
                let all = elements.iter().enumerate();
                let all = all.map(|(at, (_, element))| (at as i64, element.clone()));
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
        let position = self.position(on, index)?;
        match &mut self.elements {
            Elements::Packed(elements) => {
                elements[position as usize].1 = element.clone();
                self.is_changed = true;
            }
            Elements::Split(list) => {
                list.put(on, position, element.clone());
            }
        }
        Ok(())
    }

    /// Calls `see` with each position and element, starting from one end, until it returns `false`.
    pub(crate) fn walk(
        &self,
        on: &Evaluation<'_>,
        from: End,
        see: &mut dyn FnMut(i64, &Bytes) -> bool,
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
                    .all(|at| see(at as i64, &elements[at].1));
                return Ok(());
            }
        };
        let order = match from {
            End::Left => Order::Ascending,
            End::Right => Order::Descending,
        };
        let (from, to) = list.bounds(on, list.first, list.last);
        list.elements
            .walk(on, (&from, &to), order, FIRST_PAGE, |(key, element)| {
                Ok(see(position_in(&key), &element))
            })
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
                elements.insert(at, (Bytes::new(), element.clone()));
                if elements.len() > on.context.limits.packed_parts {
                    self.split(on);
                }
                return Ok(());
            }
            Elements::Split(list) => list,
        };
        let neighbour = list.next(on, position, side)?;
        let (left, right) = (position.min(neighbour), position.max(neighbour));
        let mut between = left + (right - left) / 2;
        if between == left {
            let is_left_shorter = index < list.count / 2;
            between = spread(on, list, (left, right), is_left_shorter)?;
        }
        list.count += 1;
        list.is_even = false;
        list.put(on, between, element.clone());
        Ok(())
    }

    /// Returns the position of the element at an index.
    fn position(&self, on: &Evaluation<'_>, index: u64) -> Result<i64> {
        let list = match &self.elements {
            Elements::Packed(_) => return Ok(index as i64),
            Elements::Split(list) if list.is_even => return Ok(list.first + index as i64 * GAP),
            Elements::Split(list) if index == 0 => return Ok(list.first),
            Elements::Split(list) if index + 1 == list.count => return Ok(list.last),
            Elements::Split(list) => list,
        };
        let (from, mut steps) = match index < list.count / 2 {
            true => (End::Left, index),
            false => (End::Right, list.count - 1 - index),
        };
        let mut reached = list.first;
        self.walk(on, from, &mut |position, _| {
            reached = position;
            steps = steps.wrapping_sub(1);
            steps != u64::MAX
        })?;
        Ok(reached)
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
            is_even: true,
        };
        for (at, (_, element)) in elements.into_iter().enumerate() {
            let position = at as i64 * GAP;
            list.include(position);
            list.put(on, position, element);
        }
        self.elements = Elements::Split(list);
        self.is_changed = true;
    }
}

impl SplitList {
    fn of(key: &[u8], split: &Split) -> SplitList {
        let Ends::List {
            first,
            last,
            is_even,
        } = split.ends
        else {
            unreachable!("a list's metadata has list bounds");
        };
        SplitList {
            elements: elements::Elements::of(key, split),
            count: split.count,
            first,
            last,
            is_even,
        }
    }

    fn split(&self) -> Split {
        let ends = Ends::List {
            first: self.first,
            last: self.last,
            is_even: self.is_even,
        };
        self.elements.split(self.count, ends)
    }

    /// Accounts for an element added at either end.
    fn include(&mut self, position: i64) {
        if self.count == 0 {
            (self.first, self.last, self.is_even) = (position, position, true);
        }
        self.count += 1;
        self.first = self.first.min(position);
        self.last = self.last.max(position);
    }

    fn key(&self, on: &Evaluation<'_>, position: i64) -> Bytes {
        let position = (position ^ i64::MIN).to_be_bytes();
        self.elements.key(on, Tag::Element, &[&position])
    }

    /// Returns the half-open store key range of the positions `from..=to`.
    fn bounds(&self, on: &Evaluation<'_>, from: i64, to: i64) -> (Bytes, Bytes) {
        (self.key(on, from), after(&self.key(on, to)))
    }

    fn put(&self, on: &mut Evaluation<'_>, position: i64, element: Bytes) {
        self.elements.put(on, self.key(on, position), element);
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

    /// Returns the position of the neighbouring element on `side`, which must exist.
    fn next(&self, on: &Evaluation<'_>, position: i64, side: End) -> Result<i64> {
        let neighbours = match side {
            End::Left => self.page(on, (self.first, position - 1), Order::Descending, 1)?,
            End::Right => self.page(on, (position + 1, self.last), Order::Ascending, 1)?,
        };
        Ok(neighbours
            .first()
            .map_or(position, |(key, _)| position_in(key)))
    }
}

fn position_in(entry: &[u8]) -> i64 {
    let position = entry
        .last_chunk()
        .expect("an element's key ends with its position");
    i64::from_be_bytes(*position) ^ i64::MIN
}

/// Makes space between two adjacent positions by moving the elements on the shorter side outwards,
/// 2^16 apart again. Returns the free position between them.
fn spread(
    on: &mut Evaluation<'_>,
    list: &mut SplitList,
    (left, right): (i64, i64),
    is_left_shorter: bool,
) -> Result<i64> {
    let (fixed, step, positions, order) = match is_left_shorter {
        true => (right, -GAP, (list.first, left), Order::Descending),
        false => (left, GAP, (right, list.last), Order::Ascending),
    };
    let moved = list.page(on, positions, order, usize::MAX)?;
    for (entry, _) in &moved {
        on.changes.delete(entry.clone());
    }
    let mut position = fixed + step;
    for (_, element) in moved {
        position += step;
        list.put(on, position, element);
    }
    match is_left_shorter {
        true => list.first = position,
        false => list.last = position,
    }
    Ok(fixed + step)
}
