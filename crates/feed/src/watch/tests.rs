//! Tests of watches over a fixed record, and fixed replies of the owners.

use futures::FutureExt;
use rkv_changes::quorum::Entry;
use rkv_changes::{KeyFilter, RecordContents};
use rkv_kv::{NodeCore, NodeLimits, test_node};
use rkv_quorum::clock::Timestamp;
use rkv_quorum::policy::Defaults;
use rkv_ring::quorum_log::QuorumChange;

use super::*;
use crate::{EntryPage, Environment, Fault};

const END: Position = Position { ms: 1, seq: 100 };

/// Owners that have `entries`, and cannot read the key `down`.
struct Owners {
    node: Arc<NodeCore>,
    entries: Vec<Entry>,
}

impl Cluster for Owners {
    fn node(&self) -> &Arc<NodeCore> {
        &self.node
    }
    fn read(&self, _: u32, keys: Vec<Bytes>) -> Pending<'_, Vec<Entry>> {
        Box::pin(async move {
            match keys.contains(&store_key("down")) {
                true => Err(Error::Failed("no majority".to_owned())),
                false => Ok(self.entries.clone()),
            }
        })
    }
    fn env(&self) -> &Arc<dyn Environment> {
        unreachable!()
    }
    fn fault(&self) -> Fault {
        unreachable!()
    }
    fn log(&self, _: u32) -> Result<Arc<dyn Transport>, Error> {
        unreachable!()
    }
    fn change_ring(&self, _: QuorumChange) -> Pending<'_, ()> {
        unreachable!()
    }
    fn scan(&self, _: u32, _: Bytes) -> Pending<'_, EntryPage> {
        unreachable!()
    }
    fn merge(&self, _: u32, _: Vec<Entry>, _: Option<u64>) -> Pending<'_, ()> {
        unreachable!()
    }
    fn await_exported(&self, _: u32) -> Pending<'_, ()> {
        unreachable!()
    }
    fn prove(&self) -> Pending<'_, ()> {
        unreachable!()
    }
}

impl Transport for Owners {
    fn call(&self, _: Endpoint, _: u16, _: Bytes) -> Pending<'_, Bytes> {
        unreachable!()
    }
    fn sleep(&self, _: u64) -> BoxFuture<'_, ()> {
        unreachable!()
    }
    fn now_ms(&self) -> u64 {
        unreachable!()
    }
}

fn store_key(key: &str) -> Bytes {
    Keyspace::default_with(Defaults::default())
        .locate(key.as_bytes())
        .1
}

/// Reads a record that flushes at time 10, and returns its changes and the end of the page.
fn page(prefix: &'static str, after: u64, max_bytes: usize) -> Result<(Vec<String>, u64), Error> {
    let at = Timestamp::last_of;
    let mut purged = Object::value_until(at(20), "v".into(), u64::MAX);
    purged.shrink(u64::MAX);
    let objects = [
        ("big1", Object::value(at(20), vec![0; 5_000].into())),
        ("big2", Object::value(at(20), vec![0; 5_000].into())),
        ("k:deleted", Object::tombstone(at(20))),
        ("k:expired", Object::value_until(at(20), "v".into(), 1)),
        ("k:flushed", Object::value(at(5), "v".into())),
        ("k:live", Object::value(at(20), "new".into())),
        ("k:purged", purged),
    ];
    let entries =
        Vec::from_iter(objects.map(|(key, it)| (store_key(key), Bytes::from(it.encode()))));
    let element = |key| StoreKey::part(&store_key(key), 1, b"field");
    let keys = entries.iter().map(|it| it.0.clone()).chain([
        store_key("down"),
        element("k:live"),
        element("k:reaped"),
    ]);
    let stale = Bytes::from(Object::value(at(15), "stale".into()).encode());
    let batch = Batch {
        info: Info {
            floor: 10,
            flushes: true,
            ..Info::default()
        },
        entries: keys.map(|key| (key, stale.clone())).collect(),
    };
    let writes = batch.into_items().map(|it| (it.0, Some(it.1))).collect();
    let records = [Record::from((
        END,
        RecordContents {
            writes,
            ..RecordContents::default()
        }
        .encode(),
    ))];
    let ring = test_node::single_node_ring("a", 8);
    let node = test_node::start_as(
        "a".into(),
        ring,
        test_node::memory_store(),
        NodeLimits::default(),
    );
    let owners = Arc::new(Owners { node, entries });
    let watched = Watched {
        cluster: owners.clone(),
        keyspace: 0,
        log: owners,
    };
    let read = Read {
        after: Position { seq: after, ..END },
        until: END,
        filter: Some(KeyFilter::Prefix(prefix.into())),
        max_bytes,
        wait_ms: 0,
    };
    let mut through = END;
    let changes = watched
        .changes(&records, &read, &mut through)
        .now_or_never()
        .unwrap()?;
    let text = |it: Change| {
        let length = it.value.map_or(0, |it| it.len());
        format!(
            "{} {} {} {length}",
            it.position.seq,
            it.kind.name(),
            it.key.escape_ascii()
        )
    };
    Ok((changes.into_iter().map(text).collect(), through.seq))
}

#[test]
fn changes_have_the_current_state_of_matching_keys() {
    let expected = [
        "91 flush  0",
        "95 delete k:deleted 0",
        "96 expire k:expired 0",
        "97 delete k:flushed 0",
        "98 put k:live 3",
        "99 expire k:purged 0",
        "100 delete k:reaped 0",
    ];
    assert_eq!(page("k:", 0, 1 << 20).unwrap().0, expected);
}

#[test]
fn failed_read_is_not_a_delete() {
    assert!(matches!(page("", 0, 1 << 20), Err(Error::Unavailable(_))));
}

#[test]
fn pages_are_bounded_by_resolved_values() {
    assert_eq!(
        page("big", 91, 4_096),
        Ok((vec!["92 put big1 5000".to_owned()], 92))
    );
    assert_eq!(
        page("big", 92, 4_096),
        Ok((vec!["93 put big2 5000".to_owned()], 93))
    );
    assert_eq!(page("big", 93, 4_096), Ok((Vec::new(), 100)));
    assert_eq!(page("k:", 91, 2 * MIN_CHANGE_BYTES).unwrap().1, 96);
}
