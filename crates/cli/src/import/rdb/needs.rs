//! Decides whether a keyspace can store a value.

use rkv_api::databases::Databases;
use rkv_rdb::{Item, Limits, Unsupported};

/// The maximum length of a string on a Raft keyspace, as in Redis.
const MAX_STRING_BYTES: usize = 512 << 20;

/// The properties of a value that limit where it can be stored.
#[derive(Debug, Default)]
pub(super) struct Needs {
    pub(super) has_items: bool,
    /// The reason that the reader could not return all items.
    pub(super) unsupported: Option<Unsupported>,
    key_bytes: usize,
    string_bytes: usize,
    /// The size of the largest field or stream entry.
    item_bytes: usize,
    is_list_or_stream: bool,
    has_field_ttls: bool,
    has_groups: bool,
}

/// Returns the maximum size of a field or stream entry, whose line must fit in one request.
fn max_item_bytes(node: &Databases) -> usize {
    node.value_bytes + node.key_bytes
}

/// Returns the limits beyond which the reader need not keep an element.
pub(super) fn limits(node: &Databases) -> Limits {
    Limits {
        element_bytes: node.value_bytes.max(node.key_bytes),
        entry_bytes: max_item_bytes(node),
        ..Limits::default()
    }
}

impl Needs {
    pub(super) fn of_key(name: &[u8]) -> Needs {
        Needs {
            key_bytes: name.len(),
            ..Needs::default()
        }
    }

    pub(super) fn add(&mut self, item: &Item, node: &Databases) {
        self.has_items = true;
        let longest = match item {
            Item::Chunk(chunk) => {
                self.string_bytes += chunk.len();
                0
            }
            Item::Member(text) | Item::Scored(text, _) => text.len(),
            Item::Element(text) => {
                self.is_list_or_stream = true;
                text.len()
            }
            Item::Field(name, value, expiry) => {
                // A line names a field with a TTL twice.
                let names = 1 + usize::from(expiry.is_some());
                self.item_bytes = self.item_bytes.max(names * name.len() + value.len());
                self.has_field_ttls |= expiry.is_some();
                name.len().max(value.len())
            }
            Item::Entry(_, fields) => fields.iter().map(|it| it.len()).max().unwrap_or(0),
            Item::Counters(_) | Item::Group(_) => {
                self.is_list_or_stream = true;
                self.has_groups |= matches!(item, Item::Group(_));
                0
            }
        };
        if longest > node.value_bytes {
            let (bytes, limit) = (longest as u64, node.value_bytes);
            self.unsupported = Some(Unsupported::LargeElement { bytes, limit });
        }
    }

    /// Returns the reason that the value cannot be written to a keyspace of `node`, if any.
    pub(super) fn obstacle(
        &self,
        node: &Databases,
        keyspace: &str,
        is_strong: bool,
    ) -> Option<String> {
        let (max_key_bytes, key_limit) = match is_strong && node.value_bytes > node.key_bytes {
            true => (node.value_bytes, "value_bytes"),
            false => (node.key_bytes, "key_bytes"),
        };
        let is_long = self.string_bytes > node.value_bytes;
        let recent_features = [
            (self.has_field_ttls, "field TTLs"),
            (is_long, "strings longer than limits.value_bytes"),
            (self.has_groups, "complete consumer groups"),
        ];
        let recent = recent_features.iter().find(|it| it.0).map(|it| it.1);
        let strong_only = self
            .is_list_or_stream
            .then_some("lists and streams")
            .or(recent);
        Some(match (&self.unsupported, strong_only, recent) {
            (Some(unsupported @ (Unsupported::Module(_) | Unsupported::Array)), ..) => {
                unsupported.to_string()
            }
            _ if self.key_bytes > max_key_bytes => {
                format!("the key is longer than {max_key_bytes} bytes (limits.{key_limit})")
            }
            (Some(unsupported), ..) => format!("{unsupported} (limits.value_bytes)"),
            _ if self.item_bytes > max_item_bytes(node) => {
                let limit = max_item_bytes(node);
                format!("a field is larger than {limit} bytes (limits.value_bytes)")
            }
            _ if self.string_bytes > MAX_STRING_BYTES => "the string exceeds 512 MiB".to_owned(),
            (_, Some(feature), _) if !is_strong => format!(
                "{feature} need a Raft keyspace, and {keyspace} is not one: set redis.mode = \
                 standalone, or use --keyspace strong"
            ),
            (.., Some(feature)) if !node.upgraded => {
                format!("{feature} need data format 2: run `rkv cluster upgrade`")
            }
            _ => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn values_that_the_target_would_reject_have_an_obstacle() {
        let text = |length: usize| Bytes::from(vec![b'x'; length]);
        let field = |name, value, expiry| Item::Field(text(name), text(value), expiry);
        let group = || Item::Group(Box::default());
        for (key, item, is_strong, upgraded, expected) in [
            (10, Item::Chunk(text(100)), false, false, None),
            (100, Item::Chunk(text(1)), true, true, None),
            (101, Item::Chunk(text(1)), true, true, Some("value_bytes")),
            (
                11,
                Item::Chunk(text(1)),
                false,
                true,
                Some("limits.key_bytes"),
            ),
            (1, Item::Chunk(text(101)), true, true, None),
            (
                1,
                Item::Chunk(text(101)),
                false,
                true,
                Some("Raft keyspace"),
            ),
            (
                1,
                Item::Chunk(text(101)),
                true,
                false,
                Some("cluster upgrade"),
            ),
            (
                1,
                Item::Member(text(101)),
                true,
                true,
                Some("limits.value_bytes"),
            ),
            (
                1,
                Item::Element(text(1)),
                false,
                true,
                Some("lists and streams"),
            ),
            (1, Item::Element(text(1)), true, false, None),
            (1, field(10, 100, None), false, false, None),
            (
                1,
                field(10, 100, Some(1)),
                true,
                true,
                Some("a field is larger"),
            ),
            (
                1,
                field(1, 1, Some(1)),
                false,
                true,
                Some("field TTLs need a Raft keyspace"),
            ),
            (1, group(), true, false, Some("cluster upgrade")),
            (1, group(), true, true, None),
        ] {
            let node = Databases {
                keyspaces: Vec::new(),
                follows_cluster: false,
                standalone: false,
                upgraded,
                functions: upgraded,
                key_bytes: 10,
                value_bytes: 100,
            };
            let mut needs = Needs::of_key(&text(key));
            needs.add(&item, &node);
            match (needs.obstacle(&node, "k", is_strong), expected) {
                (None, None) => {}
                (Some(found), Some(expected)) if found.contains(expected) => {}
                other => panic!("{item:?}: {other:?}"),
            }
        }
    }
}
