//! A watcher that keeps a copy of a keyspace, and a continuous backup with its restore. Both start
//! again if their position is lost or the keyspace is replaced.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use bytes::Bytes;
use rkv_changes::quorum::Batch;
use rkv_changes::{BaseProof, ChangeKind, Error, KeyFilter, Position, Reader};
use rkv_ring::{KeyspaceChange, Ring};

use super::Sites;
use super::operator::redefine;
use super::process::Route;
use crate::check::sites::{Contents, Entries};

/// The backup's name as a consumer.
pub(super) const BACKUP: &str = "backup";
const WAIT_MS: u64 = 1_000;

/// The existing keys, with the values of strings and counters if they are known.
pub(super) type WatchedKeys = BTreeMap<Bytes, Option<Bytes>>;

/// The consumers of one keyspace.
#[derive(Default)]
pub(super) struct Consumers {
    pub(super) watched: RefCell<WatchedKeys>,
    /// The backup's base and records.
    batches: RefCell<Vec<Batch>>,
    /// For how long the backup has found no new entry.
    pub(super) silent_ms: Cell<u64>,
    /// When the backup requested the last page that it has received.
    pub(super) read_ms: Cell<u64>,
}

pub(super) fn keys_of(contents: &Contents) -> WatchedKeys {
    let keys = contents
        .iter()
        .map(|((key, name), value)| (key.clone(), name.is_none().then(|| value.clone())));
    keys.collect()
}

/// A reader of one history of a keyspace.
struct Session<'a> {
    sites: &'a Sites,
    name: &'a str,
    number: u32,
    reader: Reader,
}

impl<'a> Session<'a> {
    fn new(sites: &'a Sites, name: &'a str, route: fn(usize, u32) -> Route) -> Session<'a> {
        let (number, _) = sites.keyspace(sites.plan.consumed, name);
        let reader = Reader::new(route(sites.plan.consumed, number).open(&sites.runtime));
        Session {
            sites,
            name,
            number,
            reader,
        }
    }

    /// Repeats a call until it succeeds. Returns `None` if the consumer must start again.
    async fn call<T>(
        &mut self,
        mut call: impl AsyncFnMut(&mut Reader) -> Result<T, Error>,
    ) -> Option<T> {
        let sites = self.sites;
        while sites.keyspace(sites.plan.consumed, self.name).0 == self.number {
            let error = match call(&mut self.reader).await {
                Ok(result) => return Some(result),
                Err(error) => error,
            };
            sites.log(|| format!("a consumer of {} fails: {error}", self.name));
            sites.runtime.sleep(200).await;
            if matches!(error, Error::Compacted { .. }) {
                break;
            }
        }
        None
    }

    /// Returns a base, with the positions of its start and its end.
    async fn base(&mut self) -> Option<(Batch, Position, Position)> {
        let start = self.call(async |it| it.latest().await).await?;
        let (mut proof, mut next, mut items) =
            (BaseProof::new(start), Some(Bytes::new()), Vec::new());
        while let Some(cursor) = next {
            let page = self
                .call(async |it| it.scan_base(cursor.clone(), &mut proof).await)
                .await?;
            items.extend(page.entries);
            next = page.next;
        }
        let end = self.call(async |it| it.end_of_base(&proof).await).await?;
        Some((Batch::of_items(items).expect("a valid base"), start, end))
    }
}

impl Sites {
    pub(super) async fn watch(&self, name: &str) {
        while self.watch_one_history(name).await.is_none() {
            self.count("watch restarted");
        }
    }

    async fn watch_one_history(&self, name: &str) -> Option<()> {
        let (mut session, copy) = (
            Session::new(self, name, Route::Watch),
            &self.consumers[name].watched,
        );
        let (base, mut position, _) = Session::new(self, name, Route::Log).base().await?;
        let (mut entries, all) = (Entries::default(), KeyFilter::Prefix(Bytes::new()));
        entries.add_encoded(&base.entries);
        copy.replace(keys_of(&entries.contents(base.info.floor, self.wall_ms())));
        loop {
            let page = session
                .call(async |it| it.read_changes(position, &all, WAIT_MS).await)
                .await?;
            position = page.through;
            for change in page.items {
                self.log(|| format!("the watcher of {name} gets {change:?}"));
                match change.kind {
                    ChangeKind::Put => drop(copy.borrow_mut().insert(change.key, change.value)),
                    ChangeKind::Flush { .. } => copy.borrow_mut().clear(),
                    _ => drop(copy.borrow_mut().remove(&change.key)),
                }
            }
        }
    }

    pub(super) async fn back_up(&self, name: &str) {
        while self.back_up_one_history(name).await.is_none() {
            self.consumers[name].silent_ms.set(0);
            self.count("backup restarted");
        }
    }

    async fn back_up_one_history(&self, name: &str) -> Option<()> {
        let (mut session, backup) = (Session::new(self, name, Route::Log), &self.consumers[name]);
        let (base, mut position, end) = session.base().await?;
        let (mut entries, mut complete_ms, mut changed_ms) =
            (Entries::default(), 0, self.runtime.now_ms());
        entries.add_encoded(&base.entries);
        backup.batches.replace(vec![base]);
        loop {
            let requested_ms = self.runtime.now_ms();
            let page = session
                .call(async |it| it.read_records(position, 0).await)
                .await?;
            for record in &page.items {
                let batch = Batch::of_record(record).expect("a valid record");
                self.log(|| format!("the backup of {name} gets {} {batch:?}", record.position));
                if batch.info.complete_ms > complete_ms && record.position.offset() > end.offset() {
                    complete_ms = batch.info.complete_ms;
                    self.check_complete(name, &entries, complete_ms);
                }
                if !batch.entries.is_empty() {
                    changed_ms = requested_ms;
                }
                entries.add_encoded(&batch.entries);
                backup.batches.borrow_mut().push(batch);
            }
            position = page.through;
            backup.silent_ms.set(requested_ms - changed_ms);
            backup.read_ms.set(requested_ms);
            session
                .call(async |it| it.acknowledge(BACKUP, position).await)
                .await?;
            self.runtime.sleep(WAIT_MS).await;
        }
    }

    /// Replays the backup into a staged keyspace, and returns the name of that.
    pub(super) async fn restore(&self, name: &str) -> String {
        let site = self.plan.consumed;
        let highest = self.ring(site).keyspaces.highest();
        let stage = KeyspaceChange::Stage {
            name: name.to_owned(),
            settings: Default::default(),
        };
        let needed = |it: &Ring| {
            (it.keyspaces.highest() == highest).then(|| redefine(it, vec![stage.clone()]))
        };
        self.change_ring(site, needed).await;
        let ring = self.ring(site);
        let (number, staged) = ring.keyspaces.staged_for(name).expect("it was staged");
        for batches in self.consumers[name].batches.take().chunks(50) {
            let batch = Batch {
                info: batches
                    .iter()
                    .map(|it| it.info)
                    .max_by_key(|it| it.floor)
                    .unwrap_or_default(),
                entries: batches.iter().flat_map(|it| it.entries.clone()).collect(),
            };
            self.insist(site, move |it| async move {
                rkv_feed::replay(&*it, number, batch).await
            })
            .await;
        }
        self.count("restore");
        staged.name.clone()
    }
}
