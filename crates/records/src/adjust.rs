//! Adjusts the values that a cluster cannot store as they are: numbers that some servers store but
//! Redis 7.4 and rkv reject, and state that needs a later ring version.

use rkv_rdb::Item;

use crate::{Content, parse_stream_id};

/// The latest expiry time of a field. Valkey allows later ones.
const MAX_FIELD_EXPIRY_MS: u64 = (1 << 46) - 1;

const LATE_FIELD_EXPIRY: &str = "field TTLs that end after the year 4199 are shortened";
/// XSETID of Redis 7.0 can set the last ID below a deleted one.
const HIGH_DELETED_ID: &str = "its highest deleted ID is lowered to its last ID";

/// Adjusts an item of an RDB file. Returns a description of the change, if any.
pub fn clamp_item(item: &mut Item) -> Option<&'static str> {
    match item {
        Item::Field(_, _, at_ms) => expiry(at_ms),
        Item::Counters(it) if it.max_deleted_id > it.last_id => {
            it.max_deleted_id = it.last_id;
            Some(HIGH_DELETED_ID)
        }
        _ => None,
    }
}

/// Adjusts the contents of a record. Returns a description of the change, if any.
pub fn clamp_content(content: &mut Content) -> Option<&'static str> {
    match content {
        Content::ExpiringHash(fields) => {
            let changes = fields.iter_mut().map(|it| expiry(&mut it.expires_at_ms));
            changes.fold(None, Option::or)
        }
        Content::Stream(it) => {
            let deleted = parse_stream_id(it.max_deleted_id.as_ref()?)?;
            (deleted > parse_stream_id(it.last.as_ref()?)?).then(|| {
                it.max_deleted_id.clone_from(&it.last);
                HIGH_DELETED_ID
            })
        }
        _ => None,
    }
}

fn expiry(at_ms: &mut Option<u64>) -> Option<&'static str> {
    *at_ms.as_mut().filter(|it| **it > MAX_FIELD_EXPIRY_MS)? = MAX_FIELD_EXPIRY_MS;
    Some(LATE_FIELD_EXPIRY)
}

/// Removes the state that a cluster before ring version 9 cannot store, and describes it.
pub fn remove_details(content: &mut Content) -> Option<&'static str> {
    match content {
        Content::ExpiringHash(fields) => {
            *content = Content::Hash(fields.drain(..).map(|it| (it.name, it.value)).collect());
            Some("its field TTLs are dropped, because the cluster has not been upgraded")
        }
        Content::Stream(stream) => {
            let complete = stream.clone();
            stream.remove_details();
            (*stream != complete).then_some(
                "its counters, idle consumers and delivery times are dropped, because the cluster \
                 has not been upgraded",
            )
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use rkv_rdb::Counters;

    use super::*;
    use crate::Record;

    #[test]
    fn only_numbers_beyond_the_limits_change() {
        let field = |at_ms| Item::Field("f".into(), "v".into(), Some(at_ms));
        let counters = |max_deleted_id| {
            Item::Counters(Counters {
                last_id: 5,
                max_deleted_id,
                entries_added: 9,
            })
        };
        for (mut given, expected) in [
            (field(1 << 62), field((1 << 46) - 1)),
            (counters(6), counters(5)),
        ] {
            assert!(clamp_item(&mut given).is_some() && given == expected);
            assert_eq!(clamp_item(&mut given), None);
        }
        let read = |fields: String| {
            let line = format!(r#"{{"key":"k",{fields}}}"#);
            Record::read_line(line.as_bytes()).unwrap().content
        };
        let hash = |at_ms: u64| {
            read(format!(
                r#""hash":{{"a":"","b":""}},"field_expires_at_ms":{{"a":{at_ms},"b":{at_ms}}}"#
            ))
        };
        let stream = |id| read(format!(r#""last_id":"9-1","max_deleted_id":"{id}""#));
        for (mut given, expected) in [
            (hash(1 << 62), hash((1 << 46) - 1)),
            (stream("10-0"), stream("9-1")),
        ] {
            assert!(clamp_content(&mut given).is_some() && given == expected);
            assert_eq!(clamp_content(&mut given), None);
        }
    }
}
