//! Computes the replies and the changed elements of HSET, SADD, ZADD and the removals.
//!
//! A valid write only counts the elements that it adds or removes, so it needs no temporary
//! keyspace. `state` produces the error of an invalid one.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use rkv_kv::collections::{Change, KeyRead, KeyType, score_bytes};
use rkv_resp::Reply;

use super::state::{evaluate, type_of};

/// An element's name, and its new value or `None` to delete it.
type Write = (Bytes, Option<Bytes>);

/// Evaluates writes called `name` in order. `key` has the key and the elements that they name.
/// Returns their replies and their combined change.
pub(crate) fn evaluate_writes<'a>(
    name: &str,
    commands: impl Iterator<Item = &'a [Bytes]>,
    key: &(Bytes, KeyRead),
) -> (Vec<Reply>, Option<Change>) {
    let (collection_type, read) = (type_of(name), &key.1);
    let has_type = [KeyType::Nothing, KeyType::Collection(collection_type)].contains(&read.what);
    let stored = BTreeSet::from_iter(read.parts.iter().map(|(name, _)| name));
    // If an element is written several times, the last value wins.
    let mut parts = BTreeMap::<Bytes, Option<Bytes>>::new();
    let mut reply_to = |args: &[Bytes]| {
        let Some(writes) = writes(name, &args[2..]).filter(|_| has_type) else {
            return evaluate(name, args, std::slice::from_ref(key), 0);
        };
        let mut count = 0;
        for (element, value) in writes {
            let (was_stored, exists) = (stored.contains(&element), value.is_some());
            let previous = parts.insert(element, value);
            count += i64::from(previous.map_or(was_stored, |it| it.is_some()) != exists);
        }
        match name {
            "hmset" => Reply::OK,
            _ => Reply::Integer(count),
        }
    };
    let replies = commands.map(&mut reply_to).collect();
    let parts = Vec::from_iter(parts);
    let change = Change {
        of: collection_type,
        parts,
    };
    (replies, (!change.parts.is_empty()).then_some(change))
}

/// Parses the arguments after the key. Returns `None` if they are invalid.
fn writes(name: &str, args: &[Bytes]) -> Option<Vec<Write>> {
    let each = |value: Option<Bytes>| args.iter().map(|it| (it.clone(), value.clone())).collect();
    let pairs = args
        .len()
        .is_multiple_of(2)
        .then(|| args.as_chunks::<2>().0.iter());
    let scored = |pair: &[Bytes; 2]| {
        let score = rkv_types::parse_score(&pair[0])?;
        Some((pair[1].clone(), Some(score_bytes(score))))
    };
    match name {
        "hset" | "hmset" => Some(Vec::from_iter(
            pairs?.map(|pair| (pair[0].clone(), Some(pair[1].clone()))),
        )),
        "zadd" => pairs?.map(scored).collect(),
        "sadd" => Some(each(Some(Bytes::new()))),
        "hdel" | "srem" | "zrem" => Some(each(None)),
        _ => unreachable!("no other command writes the elements of an eventual keyspace"),
    }
}

#[cfg(test)]
mod tests {
    use rkv_quorum::object::Collection;

    use super::*;

    fn words(line: &'static str) -> Vec<Bytes> {
        line.split(' ').map(Bytes::from).collect()
    }

    /// Returns a key of this type with the element `a`.
    fn key(what: KeyType) -> (Bytes, KeyRead) {
        let has_elements = matches!(what, KeyType::Collection(_));
        let read = KeyRead {
            what,
            parts: Vec::from_iter(has_elements.then(|| ("a".into(), score_bytes(3.0)))),
            ..KeyRead::default()
        };
        ("k".into(), read)
    }

    #[test]
    fn replies_equal_those_of_a_strong_keyspace() {
        let lines = "hset k a 1 b 2 b 3;hset k a 1 b;hmset k b 1;hdel k a a b;sadd k a b b;\
            srem k b;zadd k 0.1 a inf b -0 b;zadd k 1 b nan c;zadd k 1 b 2;zadd k 1e999 b;zrem k a";
        let types = [Collection::Hash, Collection::Set, Collection::SortedSet];
        let types = types.map(KeyType::Collection).into_iter();
        for key in types.chain([KeyType::Nothing, KeyType::String]).map(key) {
            for args in lines.split(';').map(words) {
                let name = str::from_utf8(&args[0]).unwrap();
                let expected = evaluate(name, &args, std::slice::from_ref(&key), 0);
                let (replies, change) = evaluate_writes(name, [&args[..]].into_iter(), &key);
                assert_eq!(change.is_none(), matches!(expected, Reply::Error(_)));
                assert_eq!(replies, [expected], "{args:?} on {key:?}");
            }
        }
    }

    #[test]
    fn later_writes_see_and_replace_earlier_ones() {
        let commands = ["zadd k 1 a 2 b", "zadd k x c", "zadd k 4 b 5 c"].map(words);
        let key = key(KeyType::Collection(Collection::SortedSet));
        let (replies, change) = evaluate_writes("zadd", commands.iter().map(|it| &it[..]), &key);
        assert!(matches!(
            replies[..],
            [Reply::Integer(1), Reply::Error(_), Reply::Integer(1)]
        ));
        let expected = [("a", 1.0), ("b", 4.0), ("c", 5.0)];
        let expected = expected.map(|(name, score)| (name.into(), Some(score_bytes(score))));
        assert_eq!(change.unwrap().parts, expected);
    }
}
