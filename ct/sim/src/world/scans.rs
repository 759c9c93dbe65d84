//! Clients that scan the default and the Raft keyspace, and write the items that scans look for.
//!
//! Each keyspace has one scan at a time. Each page is requested from a random node, and again if it
//! fails, so a scan spans faults, handoffs, splits and merges.

use std::sync::Arc;

use parking_lot::Mutex;
use rand::RngExt;
use rkv_kv::listing::scan::Page;
use rkv_kv::{Keyspace, KvError};
use rkv_quorum::policy::Defaults;

use super::client::AFTERWARDS_MS;
use super::{SimEvent, World};
use crate::check::scans::{self, Scan};
use crate::commands::{CommandOp, ITEM_PREFIX};

/// The longest time between two steps of the scanning clients.
const STEP_MS: u64 = 300;
/// The time after which a page is requested again, because its node may have crashed or paused.
const PAGE_TIMEOUT_MS: u64 = 1_500;
const QUORUM_ITEMS: u32 = 8;
const STRONG_ITEMS: u32 = 12;

type PageSlot = Arc<Mutex<Option<Result<Page, KvError>>>>;

/// The scans in progress, each with the page in flight and the time at which it was requested.
#[derive(Default)]
pub(super) struct Scans {
    quorum: Option<Scan>,
    quorum_page: Option<(PageSlot, u64)>,
    strong: Option<Scan>,
    /// The page is the number of its command.
    strong_page: Option<(usize, u64)>,
}

impl World {
    /// Advances both scans by one page, or writes an item.
    pub(super) fn use_scans(&mut self) {
        if self.now() >= self.options.trouble_ms + AFTERWARDS_MS {
            return;
        }
        let after = self.rng.random_range(1..STEP_MS);
        self.push(after, SimEvent::Scan);
        let node = self.rng.random_range(0..self.nodes.len());
        if !self.takes_commands(node) {
            return;
        }
        if self.rng.random_range(0..3) == 0 {
            return self.write_item(node);
        }
        self.scan_quorum(node);
        if self.options.strong && self.has_traffic(node) {
            self.scan_strong(node);
        }
    }

    fn write_item(&mut self, node: usize) {
        let item = format!("{ITEM_PREFIX}{}", self.rng.random_range(0..QUORUM_ITEMS));
        self.put(node, &item, false, None);
        if self.options.strong && self.has_traffic(node) {
            let item = format!("{ITEM_PREFIX}{}", self.rng.random_range(0..STRONG_ITEMS));
            let deed = match self.rng.random_range(0..4) {
                0 => CommandOp::Delete,
                _ => CommandOp::Create,
            };
            self.send_command(node, &item, deed);
        }
    }

    fn scan_quorum(&mut self, node: usize) {
        let now_ms = self.now();
        if let Some((slot, asked_ms)) = &self.scans.quorum_page {
            let page = slot.lock().take();
            match page {
                Some(Ok(page)) => self.take_quorum_page(page),
                None if now_ms < asked_ms + PAGE_TIMEOUT_MS => return,
                Some(Err(_)) | None => self.count("scan page repeated"),
            }
        }
        let scan = self.scans.quorum.get_or_insert_with(|| Scan::new(now_ms));
        let (cursor, slot) = (scan.cursor, PageSlot::default());
        self.scans.quorum_page = Some((slot.clone(), now_ms));
        self.log(|| format!("{} scans from {cursor}", self.nodes[node].name));
        let keyspace = Keyspace::default_with(Defaults::default());
        let count = self.rng.random_range(2..8);
        let done = Box::new(move |page| *slot.lock() = Some(page));
        self.with(node, |engine| {
            engine.scanner().scan(&keyspace, cursor, count, done)
        });
    }

    fn take_quorum_page(&mut self, page: Page) {
        self.log(|| format!("the scan gets {page:?}"));
        let keys = page.keys.iter();
        let keys = keys.map(|key| String::from_utf8_lossy(key).into_owned());
        let is_complete = |scan: &mut Scan| scan.add_page(page.next, keys);
        if let Some(scan) = self.scans.quorum.take_if(is_complete) {
            self.count("quorum scan completed");
            self.observer.quorum_scanned(&scan, &self.history.lock());
        }
    }

    fn scan_strong(&mut self, node: usize) {
        let now_ms = self.now();
        if let Some((number, asked_ms)) = self.scans.strong_page {
            match self.commands.all[number].reply().map(<[u64]>::to_vec) {
                Some(reply) => self.take_strong_page(&reply),
                None if now_ms < asked_ms + PAGE_TIMEOUT_MS => return,
                None => self.count("scan page repeated"),
            }
        }
        let cursor = self.scans.strong.as_ref().map_or(0, |scan| scan.cursor);
        let number = self.send_command(node, "", CommandOp::Scan(cursor));
        self.scans.strong_page = number.map(|number| (number, now_ms));
        if let Some(number) = number {
            let began = self.commands.all[number].began;
            self.scans.strong.get_or_insert_with(|| Scan::new(began));
        }
    }

    fn take_strong_page(&mut self, reply: &[u64]) {
        let Some((next, items)) = reply.split_first() else {
            return;
        };
        let keys = items.iter().map(|number| format!("{ITEM_PREFIX}{number}"));
        let is_complete = |scan: &mut Scan| scan.add_page(*next, keys);
        if let Some(scan) = self.scans.strong.take_if(is_complete) {
            self.count("strong scan completed");
            let checked = scans::strong(&scan, &self.commands);
            self.observer.report_groups("21 scans", checked);
        }
    }
}
