//! Compares a key on the source with the same key on the target.

use bytes::Bytes;
use rkv_rdb::{Item, Limits, payload};
use rkv_resp::Reply;

use super::stream::Command;

/// The expiry time and the parts of a value, independent of its encoding.
type Value = (i64, Vec<Vec<u8>>);

/// Returns the commands that read a key on either server.
pub(super) fn commands(key: &Bytes) -> [Command; 2] {
    ["DUMP", "PEXPIRETIME"].map(|name| vec![name.into(), key.clone()])
}

/// Returns whether two replies to [`commands`] show the same value, apart from what has expired by
/// `now_ms`. Fails if one cannot be decoded.
pub(super) fn is_equal(one: &[Reply], other: &[Reply], now_ms: u64) -> Result<bool, String> {
    Ok(canonical(one, now_ms)? == canonical(other, now_ms)?)
}

/// Returns the value of a key; `None` if it is missing or has expired.
fn canonical(replies: &[Reply], now_ms: u64) -> Result<Option<Value>, String> {
    let (dump, expiry) = match replies {
        [Reply::Null, _] | [_, Reply::Integer(-2)] => return Ok(None),
        [_, Reply::Integer(at_ms @ 0..)] if at_ms.unsigned_abs() <= now_ms => return Ok(None),
        [Reply::Bulk(dump), Reply::Integer(expiry)] => (dump, *expiry),
        [Reply::Error(text), _] | [_, Reply::Error(text)] => return Err(text.to_string()),
        _ => return Err("unexpected reply to DUMP or PEXPIRETIME".to_owned()),
    };
    let items = payload::restore(dump, Limits::default()).map_err(|error| error.to_string())?;
    let (mut parts, mut string) = (Vec::new(), None::<Vec<u8>>);
    for (at, item) in items.iter().enumerate() {
        let part = match item {
            Item::Chunk(chunk) => {
                string.get_or_insert_default().extend_from_slice(chunk);
                continue;
            }
            Item::Field(_, _, Some(at_ms)) if *at_ms <= now_ms => continue,
            Item::Element(_) => format!("{at} {item:?}"),
            // Adding zero removes the sign of a negative zero.
            Item::Scored(member, score) => format!("{member:?} {}", score + 0.0),
            Item::Member(_) | Item::Field(..) | Item::Entry(..) => format!("{item:?}"),
            Item::Counters(counters) => counters.last_id.to_string(),
            // Redis does not replicate idle consumers, or every change of times and counts.
            Item::Group(group) => {
                let owner = |index: usize| group.consumers.get(index).map(|it| &it.name);
                let pending = group.pending.iter().map(|it| (it.id, owner(it.consumer)));
                format!(
                    "{:?}",
                    (&group.name, group.last_id, Vec::from_iter(pending))
                )
            }
        };
        parts.push(part.into_bytes());
    }
    // Equal HyperLogLogs may differ in their encoding and their cached count.
    parts.extend(string.map(|it| {
        if it.starts_with(b"HYLL") {
            Vec::new()
        } else {
            it
        }
    }));
    parts.sort();
    Ok((!parts.is_empty()).then_some((expiry, parts)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(items: &[Item], expiry: i64) -> [Reply; 2] {
        [
            Reply::Bulk(payload::dump(items).unwrap()),
            Reply::Integer(expiry),
        ]
    }

    #[test]
    fn comparison_ignores_only_the_order_of_members_and_what_has_expired() {
        let [a, b] = ["a", "b"].map(|it| Item::Member(it.into()));
        let [x, y] = ["a", "b"].map(|it| Item::Element(it.into()));
        let field = |name: &'static str, at_ms| Item::Field(name.into(), "v".into(), at_ms);
        let set = [a.clone(), b.clone()];
        let missing = || [Reply::Null, Reply::Integer(-2)];
        for (one, other, expected) in [
            (key(&set, -1), key(&[b, a.clone()], -1), true),
            (key(&set, -1), key(&[a], -1), false),
            (key(&set, -1), key(&set, 200), false),
            (key(&set, 100), missing(), true),
            (key(&set, 101), missing(), false),
            (key(&[x.clone(), y.clone()], -1), key(&[y, x], -1), false),
            (key(&[field("f", Some(100))], -1), missing(), true),
            (
                key(&[field("f", Some(200))], -1),
                key(&[field("f", None)], -1),
                false,
            ),
        ] {
            assert_eq!(
                is_equal(&one, &other, 100),
                Ok(expected),
                "{one:?} {other:?}"
            );
        }
    }
}
