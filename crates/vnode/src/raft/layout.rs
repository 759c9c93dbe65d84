//! Stores a partition's entries as Redis data. This is a stored format.
//!
//! | data | key | content |
//! |---|---|---|
//! | an entry | its own | a string: the encoded value |
//! | the order of the keys | `__rkv__:{N}keys` | a sorted set of `slot, key`, all with score 0 |
//! | timers and messages | `__rkv__:{N}schedule` | a hash from `slot, kind, ID` to the entry |
//! | a receipt | `__rkv__:{N}receipt:` and `slot, kind, ID` | a string with a TTL: the entry |
//! | message numbers | `__rkv__:{N}numbers` | a hash from a stream's name to its last number |
//!
//! `{N}` is the hash tag of the partition's first slot. A slot has two bytes, and a kind one.
//! [`crate::service::scheduled`] describes the kinds, the IDs and the entries. The sorted set
//! exists because a shard orders its keys by their hashes.

use bytes::Bytes;
use rkv_messages::coverage::{Cursor, EntryPage, MAX_PAGE_ENTRIES, PageRange};
use rkv_messages::handler::HandlerError;
use rkv_messages::message::{ServiceId, Span};
use rkv_messages::service::admin::CommandId;
use rkv_messages::service::shard::ShardData;
use rkv_resp::Reply;
use rkv_ring::Slot;
use rkv_storage::key_encoding::HEADER_BYTES;

use crate::service::partition_reader::{
    MAX_SCANNED_ENTRIES, PAGE_BYTES, SEEK_ENTRIES, SEQUENTIAL_ENTRIES, cursor_of, position,
    seek_prefix, slot_of_prefix, sorted_key,
};
use crate::service::scheduled::{Kind, command_id, store_key_of};
use crate::service::transaction::{unversioned, value_of};

/// The start of all keys that are not entries.
const RESERVED_PREFIX: &str = "__rkv__:";
/// The number of timers and messages that one step loads.
const LOAD_COUNT: &str = "512";

/// The keys of one partition's hidden data.
pub(super) struct Layout {
    service: ServiceId,
    slots: Span,
    keys: Bytes,
    schedule: Bytes,
    receipt_prefix: Bytes,
    numbers: Bytes,
    /// The TTL of a receipt, in milliseconds.
    receipt_ttl: Bytes,
}

impl Layout {
    pub(super) fn new(service: ServiceId, slots: Span, receipt_ttl_ms: u64) -> Layout {
        let tag = Slot(slots.first).hash_tag();
        let key = |name: &str| Bytes::from(format!("{RESERVED_PREFIX}{tag}{name}"));
        Layout {
            service,
            slots,
            keys: key("keys"),
            schedule: key("schedule"),
            receipt_prefix: key("receipt:"),
            numbers: key("numbers"),
            receipt_ttl: receipt_ttl_ms.max(1).to_string().into(),
        }
    }

    fn receipt_key(&self, store_key: &Bytes) -> Bytes {
        [&self.receipt_prefix[..], &field_of(store_key)]
            .concat()
            .into()
    }
}

/// Returns the name of a timer, message or receipt. It omits the service's number, which is local.
fn field_of(store_key: &Bytes) -> Bytes {
    let CommandId { slot, kind, suffix } = command_id(store_key);
    [&slot.0.to_be_bytes()[..], &[kind], &suffix]
        .concat()
        .into()
}

/// Returns the member of the sorted set at a position among the store keys.
fn member_at(store_key: &Bytes) -> Vec<u8> {
    let key = store_key.get(HEADER_BYTES..).unwrap_or_default();
    [&cursor_of(store_key).slot.to_be_bytes(), key].concat()
}

fn malformed(description: &str) -> String {
    format!("the service's {description} is malformed")
}

/// One page of the timers and messages.
pub(super) struct SchedulePage {
    /// Pairs of store key and entry.
    pub(super) entries: Vec<(Bytes, Bytes)>,
    /// The cursor of the next page, or `None` after the last one.
    pub(super) next: Option<Bytes>,
}

/// A partition's data during one step. Errors are those of the Redis commands.
#[derive(Clone, Copy)]
pub(super) struct ShardStore<'a> {
    pub(super) layout: &'a Layout,
    pub(super) data: &'a dyn ShardData,
}

impl ShardStore<'_> {
    fn string(&self, args: &[Bytes]) -> Result<Option<Bytes>, String> {
        match self.data.run(args)? {
            Reply::Bulk(value) => Ok(Some(value)),
            Reply::Null => Ok(None),
            _ => Err(malformed("data")),
        }
    }

    fn strings(reply: Reply) -> Result<Vec<Bytes>, String> {
        let Reply::Array(replies) = reply else {
            return Err(malformed("data"));
        };
        let string = |reply| match reply {
            Reply::Bulk(value) => Ok(value),
            _ => Err(malformed("data")),
        };
        replies.into_iter().map(string).collect()
    }

    /// Returns the entry under a store key.
    pub(super) fn get(&self, store_key: &Bytes) -> Result<Option<Bytes>, HandlerError> {
        let layout = self.layout;
        let entry = match Kind::of(store_key) {
            None if store_key[HEADER_BYTES..].starts_with(RESERVED_PREFIX.as_bytes()) => {
                let text = format!("keys that start with '{RESERVED_PREFIX}' are reserved on Raft");
                return Err(HandlerError::Unsupported(text));
            }
            None => {
                let value = self.string(&["get".into(), store_key.slice(HEADER_BYTES..)]);
                value.map(|value| value.map(|value| unversioned(&value)))
            }
            Some(Kind::Receipt) => self.string(&["get".into(), layout.receipt_key(store_key)]),
            Some(_) => self.string(&["hget".into(), layout.schedule.clone(), field_of(store_key)]),
        };
        entry.map_err(HandlerError::Storage)
    }

    /// Stores an entry. A tombstone deletes it, unless it is a receipt.
    pub(super) fn put(&self, store_key: &Bytes, entry: &Bytes) -> Result<(), String> {
        let layout = self.layout;
        let schedule = || layout.schedule.clone();
        let args = match (Kind::of(store_key), value_of(entry)) {
            (None, value) => return self.put_value(store_key, value),
            (Some(Kind::Receipt), _) => {
                let (key, ttl) = (layout.receipt_key(store_key), layout.receipt_ttl.clone());
                vec!["set".into(), key, entry.clone(), "px".into(), ttl]
            }
            (Some(_), Some(_)) => vec![
                "hset".into(),
                schedule(),
                field_of(store_key),
                entry.clone(),
            ],
            (Some(_), None) => return self.delete_scheduled(store_key),
        };
        self.data.run(&args).map(drop)
    }

    /// Deletes a timer or message.
    pub(super) fn delete_scheduled(&self, store_key: &Bytes) -> Result<(), String> {
        let args = [
            "hdel".into(),
            self.layout.schedule.clone(),
            field_of(store_key),
        ];
        self.data.run(&args).map(drop)
    }

    fn put_value(&self, store_key: &Bytes, value: Option<Bytes>) -> Result<(), String> {
        let (key, keys) = (store_key.slice(HEADER_BYTES..), self.layout.keys.clone());
        let member = || member_at(store_key).into();
        let Some(value) = value else {
            self.data.run(&["del".into(), key])?;
            return self.data.run(&["zrem".into(), keys, member()]).map(drop);
        };
        if self
            .string(&["set".into(), key, value, "get".into()])?
            .is_none()
        {
            self.data
                .run(&["zadd".into(), keys, "0".into(), member()])?;
        }
        Ok(())
    }

    /// Returns the last message number of `stream`, or 0 if it has none.
    pub(super) fn last_number(&self, stream: &str) -> Result<u64, String> {
        let field = Bytes::copy_from_slice(stream.as_bytes());
        let Some(text) = self.string(&["hget".into(), self.layout.numbers.clone(), field])? else {
            return Ok(0);
        };
        let number = str::from_utf8(&text)
            .ok()
            .and_then(|text| text.parse().ok());
        number.ok_or_else(|| malformed("message number"))
    }

    pub(super) fn set_last_number(&self, stream: &str, number: u64) -> Result<(), String> {
        let field = Bytes::copy_from_slice(stream.as_bytes());
        let (key, number) = (self.layout.numbers.clone(), number.to_string().into());
        self.data
            .run(&["hset".into(), key, field, number])
            .map(drop)
    }

    /// Reads the timers and messages at `cursor`, which is `0` at first.
    pub(super) fn schedule_page(&self, cursor: Bytes) -> Result<SchedulePage, String> {
        let key = self.layout.schedule.clone();
        let args = [
            "hscan".into(),
            key,
            cursor,
            "count".into(),
            LOAD_COUNT.into(),
        ];
        let Reply::Array(parts) = self.data.run(&args)? else {
            return Err(malformed("schedule"));
        };
        let Ok([Reply::Bulk(next), fields]) = <[Reply; 2]>::try_from(parts) else {
            return Err(malformed("schedule"));
        };
        let entry = |[field, entry]: &[Bytes; 2]| {
            let ([high, low, kind], _) = field.split_first_chunk()?;
            let id = CommandId {
                slot: Slot(u16::from_be_bytes([*high, *low])),
                kind: *kind,
                suffix: field.slice(3..),
            };
            Some((store_key_of(self.layout.service, &id), entry.clone()))
        };
        let fields = ShardStore::strings(fields)?;
        let entries: Option<Vec<_>> = fields.as_chunks().0.iter().map(entry).collect();
        Ok(SchedulePage {
            entries: entries.ok_or_else(|| malformed("schedule"))?,
            next: Some(next).filter(|next| next != "0"),
        })
    }

    /// Returns the store keys of the first `count` entries from the position `from` on.
    fn keys_from(&self, from: &Bytes, count: usize) -> Result<Vec<Bytes>, String> {
        let min = [b"[", &member_at(from)[..]].concat();
        let mut args = vec!["zrangebylex".into(), self.layout.keys.clone(), min.into()];
        args.extend([
            "+".into(),
            "limit".into(),
            "0".into(),
            count.to_string().into(),
        ]);
        let store_key = |member: Bytes| {
            let (slot, key) = member
                .split_first_chunk()
                .ok_or_else(|| malformed("key order"))?;
            Ok(sorted_key(
                self.layout.service,
                u16::from_be_bytes(*slot),
                key,
            ))
        };
        let members = ShardStore::strings(self.data.run(&args)?)?;
        members.into_iter().map(store_key).collect()
    }

    /// Like [`PartitionReader::page`](crate::service::partition_reader::PartitionReader::page).
    pub(super) fn page(&self, range: &PageRange) -> Result<EntryPage, HandlerError> {
        let Layout { service, slots, .. } = *self.layout;
        let prefix = &range.prefix[..];
        let limit = range.limit.clamp(1, MAX_PAGE_ENTRIES) as usize;
        let (first, last) = match slot_of_prefix(prefix) {
            Some(Slot(slot)) => (slot.max(slots.first), slot.min(slots.last)),
            None => (slots.first, slots.last),
        };
        let mut from = position(service, &range.from).max(sorted_key(service, first, &[]));
        let (mut entries, mut bytes, mut scanned) = (Vec::new(), 0, 0);
        let end = Cursor::start_of(slots.last + 1);
        let next = 'scan: loop {
            let sought = seek_prefix(service, &from, prefix);
            if cursor_of(&sought).slot > last {
                break end;
            } else if scanned >= MAX_SCANNED_ENTRIES {
                break cursor_of(&sought);
            }
            let count = match sought == from {
                true => SEQUENTIAL_ENTRIES.min(limit.max(SEEK_ENTRIES)),
                false => SEEK_ENTRIES,
            };
            let keys = self
                .keys_from(&sought, count)
                .map_err(HandlerError::Storage)?;
            scanned += count;
            for key in keys
                .iter()
                .filter(|key| key[HEADER_BYTES..].starts_with(prefix))
            {
                if entries.len() >= limit || bytes >= PAGE_BYTES {
                    break 'scan cursor_of(key);
                }
                if let Some(entry) = self.get(key)? {
                    bytes += key.len() + entry.len();
                    entries.push((key.clone(), entry));
                }
            }
            match keys.get(count - 1) {
                Some(key) => from = [&key[..], &[0]].concat().into(),
                None => break end,
            }
        };
        Ok(EntryPage { entries, next })
    }
}
