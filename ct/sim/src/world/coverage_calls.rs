//! A user-defined service, and a client that writes to it and runs coverage calls.
//!
//! One call runs at a time. Each page is requested from a random node, and again if it fails, so a
//! call spans faults, handoffs and resizes.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use rand::RngExt;
use rkv_kv::coordinate::Reply;
use rkv_kv::service::coverage::{PageQuery, PageResult};
use rkv_messages::coverage::{CoveragePlan, Cursor, PageRange, ResultPage};
use rkv_messages::message::{Answer, ServiceId};
use rkv_messages::service::{CallScope, pack, unpack};
use rkv_ring::{Partition, Ring, SLOTS};
use rkv_vnode::{Entries, Handler, HandlerError, HandlerService, Service};

use super::client::AFTERWARDS_MS;
use super::{SimEvent, World};
use crate::check::coverage_calls::CoverageCheck;
use crate::options::CursorFault;

pub(super) const DOCUMENTS: ServiceId = ServiceId(7);
pub(super) const NAME: &str = "documents";
/// The longest time between two steps of the client.
const STEP_MS: u64 = 120;
const TIMEOUT_MS: u64 = 1_000;

/// Stores the keys of a command in one batch, and lists them.
struct Documents;

impl Handler for Documents {
    type Value = ();
    type Command = Vec<String>;
    type Reply = ();
    type Query = ();
    type Item = String;

    fn handle_command(
        &mut self,
        entries: &mut Entries<'_, ()>,
        keys: Vec<String>,
    ) -> Result<(), HandlerError> {
        keys.iter().try_for_each(|key| entries.put(key, &()))
    }

    fn handle_coverage(
        &mut self,
        (): (),
        page: Vec<(Bytes, ())>,
    ) -> Result<Vec<String>, HandlerError> {
        let name = |(key, ()): &(Bytes, ())| String::from_utf8_lossy(key).into_owned();
        Ok(page.iter().map(name).collect())
    }
}

pub(super) fn service() -> Arc<dyn Service> {
    Arc::new(HandlerService::new(DOCUMENTS, NAME, |_| Documents))
}

/// The client's state.
#[derive(Default)]
pub(super) struct CoverageClient {
    documents: u32,
    acknowledged: Arc<Mutex<Vec<String>>>,
    call: Option<Call>,
}

/// A coverage call in progress.
struct Call {
    prefix: &'static str,
    plan: CoveragePlan,
    check: CoverageCheck,
    /// The ring at the beginning.
    ring: Arc<Ring>,
    /// The pages in flight by cursor, each with the time at which it was requested.
    pages: BTreeMap<Cursor, (PageSlot, u64)>,
}

type PageSlot = Arc<Mutex<Option<PageResult>>>;

impl World {
    /// Writes a document, or advances the coverage call.
    pub(super) fn use_coverage(&mut self) {
        if self.now() >= self.options.trouble_ms + AFTERWARDS_MS {
            return;
        }
        let after = self.rng.random_range(1..STEP_MS);
        self.push(after, SimEvent::Coverage);
        let node = self.rng.random_range(0..self.nodes.len());
        let Some(ring) = self.ring_of_member(node) else {
            return;
        };
        if self.rng.random_range(0..4) == 0 {
            return self.write_document(node);
        }
        let call = self.coverage.call.take();
        let mut call = call.unwrap_or_else(|| self.begin_coverage(ring.clone()));
        for from in Vec::from_iter(call.plan.cursors().cloned()) {
            self.advance_lane(&mut call, node, from);
        }
        if !call.plan.is_done() {
            self.coverage.call = Some(call);
            return;
        }
        self.count("coverage call completed");
        if call.ring.partitions != ring.partitions {
            self.count("coverage call spanned a resize");
        } else if call.ring.rows != ring.rows {
            self.count("coverage call spanned a handoff");
        }
        if !self.observer.is_excused() {
            self.observer.coverage_checked(call.check.completed());
        }
    }

    /// Returns the ring of a node that serves the cluster's clients.
    fn ring_of_member(&self, node: usize) -> Option<Arc<Ring>> {
        let engine = &self.nodes[node].running.as_ref()?.engine;
        let view = engine.view();
        let is_member = node == 0 || view.ring().members.len() > 1;
        let serves = view.serves() && engine.join_gate().check_joined().is_ok();
        (is_member && serves && self.takes_commands(node)).then(|| view.ring().clone())
    }

    fn write_document(&mut self, node: usize) {
        self.coverage.documents += 1;
        let tag = format!("{{{}}}", self.coverage.documents);
        let keys = ["a", "b1", "b2", "c"].map(|name| format!("{name}{tag}"));
        self.log(|| format!("{} writes {tag}", self.nodes[node].name));
        let scope = CallScope {
            w: self.rng.random_bool(0.5).then_some(2),
            ..CallScope::default()
        };
        let (command, acknowledged) = (pack(&&keys[..]), self.coverage.acknowledged.clone());
        let done = Box::new(move |reply: Option<(Partition, Reply)>| {
            if reply.is_some_and(|(_, reply)| matches!(reply.answer, Answer::Custom(_))) {
                acknowledged.lock().extend(keys);
            }
        });
        self.with(node, |engine| {
            let (service, call) = ((DOCUMENTS, None), (command, scope));
            engine
                .services()
                .call(service, tag.as_bytes(), call, TIMEOUT_MS, done);
        });
    }

    fn begin_coverage(&mut self, ring: Arc<Ring>) -> Call {
        let prefix = if self.rng.random_bool(0.5) { "b" } else { "" };
        self.log(|| format!("a coverage call for '{prefix}' begins"));
        Call {
            prefix,
            plan: CoveragePlan::default(),
            check: CoverageCheck::new(prefix, &self.coverage.acknowledged.lock()),
            ring,
            pages: BTreeMap::new(),
        }
    }

    /// Takes the page at `from` if it has arrived, or requests it unless it is in flight.
    fn advance_lane(&mut self, call: &mut Call, node: usize, from: Cursor) {
        if let Some((slot, asked_ms)) = call.pages.get(&from) {
            let (page, asked_ms) = (slot.lock().take(), *asked_ms);
            match page.map(|page| unpack(&page.ok()?.1.body)) {
                Some(Some(page)) => return self.take_page(call, &from, page),
                None if self.now() < asked_ms + TIMEOUT_MS => return,
                Some(None) | None => self.count("coverage page repeated"),
            }
        }
        let slot = PageSlot::default();
        call.pages.insert(from.clone(), (slot.clone(), self.now()));
        let range = PageRange {
            prefix: Bytes::from(call.prefix),
            from: match self.options.cursor_fault {
                Some(CursorFault::SlotOnly) => Cursor::start_of(from.slot),
                _ => from,
            },
            limit: self.rng.random_range(3..12),
        };
        let query = PageQuery {
            service: DOCUMENTS,
            name: NAME.to_owned(),
            range,
            query: pack(&()),
            r: None,
        };
        let done = Box::new(move |page| *slot.lock() = Some(page));
        self.with(node, |engine| {
            engine.services().cover(query, TIMEOUT_MS, done)
        });
    }

    fn take_page(&mut self, call: &mut Call, from: &Cursor, page: ResultPage) {
        self.log(|| format!("the coverage call gets {page:?} for {from:?}"));
        call.pages.remove(from);
        let next = match self.options.cursor_fault {
            Some(CursorFault::ByPartition) if page.next.offset.is_empty() => {
                let width = SLOTS / call.ring.partitions.get();
                Cursor::start_of(page.next.slot.next_multiple_of(width))
            }
            _ => page.next,
        };
        let advanced = call.plan.advance(from, next);
        if advanced.is_err() && self.options.cursor_fault.is_some() {
            // The check of the keys has to detect the fault.
            return;
        }
        let mut keys = page.items.iter().map(|it| unpack(it).unwrap_or_default());
        let checked = advanced.map_err(|error| error.to_string());
        let checked = checked.and_then(|()| keys.try_for_each(|key| call.check.returned(key)));
        self.observer.coverage_checked(checked);
    }
}
