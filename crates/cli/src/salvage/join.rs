//! Joins sorted streams by key, holding one item of each in memory.

use std::cmp::Ordering;
use std::iter::Peekable;

/// An iterator that yields, for each key in order, the item of every stream that has it.
pub(super) struct Join<I: Iterator, T> {
    streams: Vec<Peekable<I>>,
    compare: fn(&T, &T) -> Ordering,
}

impl<I: Iterator, T> Join<I, T> {
    /// Each stream must be strictly ascending according to `compare`.
    pub(super) fn new(streams: impl Iterator<Item = I>, compare: fn(&T, &T) -> Ordering) -> Self {
        Join {
            streams: streams.map(Iterator::peekable).collect(),
            compare,
        }
    }
}

impl<I: Iterator<Item = Result<T, E>>, T: Clone, E> Iterator for Join<I, T> {
    type Item = Result<Vec<Option<T>>, E>;

    fn next(&mut self) -> Option<Self::Item> {
        for stream in &mut self.streams {
            if let Some(Err(error)) = stream.next_if(Result::is_err) {
                return Some(Err(error));
            }
        }
        let compare = self.compare;
        let next_items = self.streams.iter_mut().filter_map(Peekable::peek).flatten();
        let lowest = next_items.min_by(|one, other| compare(one, other))?.clone();
        let is_lowest = |item: &I::Item| matches!(item, Ok(item) if compare(item, &lowest).is_eq());
        let streams = self.streams.iter_mut();
        Some(
            streams
                .map(|stream| stream.next_if(is_lowest).transpose())
                .collect(),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_keys_are_joined_and_an_error_is_not_an_absence() {
        let streams = [vec![Ok(1), Ok(2), Ok(3)], vec![Ok(2), Err("unreadable")]];
        let mut join = Join::new(streams.into_iter().map(Vec::into_iter), u8::cmp);
        assert_eq!(join.next(), Some(Ok(vec![Some(1), None])));
        assert_eq!(join.next(), Some(Ok(vec![Some(2), Some(2)])));
        assert_eq!(join.next(), Some(Err("unreadable")));
    }
}
