//! Holds requests until their entries are cached, while the disk's reads are slow.
//!
//! A trial evaluation on the caches alone finds the entries to fetch. Those may lead to others, as
//! a collection's metadata record leads to its elements, so the trial is repeated after the fetch.
//!
//! **Invariant:** a request waits before its read barrier and its admission, and a trial has no
//! effect. To the protocol, the wait is a delay in the network.

use std::collections::HashSet;
use std::panic::{AssertUnwindSafe, catch_unwind};

use rkv_storage::Store;
use rkv_storage::fetch::{Fetcher, Priority, Read};
use rkv_types::{BlockCache, KeyPrefix, Table, plain_string};

use super::TaskOutput;
use super::leader::Leader;
use super::pending::LeaderRequest;
use super::reads::read_context;
use super::request_context::RequestContext;
use crate::evaluate::{Source, evaluate_within};
use crate::evaluator::Evaluator;
use crate::request::Request;
use crate::request::slots::keys_of;
use crate::store::overlay::Layered;
use crate::store::probe::Probe;

/// The number of fetches after which a request executes, and waits for any further reads.
const MAX_ROUNDS: usize = 16;

/// The fetches of one request so far.
#[derive(Default)]
pub(super) struct Fetched {
    reads: HashSet<Read>,
    rounds: usize,
}

/// Returns whether fetches hang. The replica then avoids being the leader: its heartbeats and syncs
/// continue, so no other replica would take over.
pub(super) fn are_reads_stalled(store: &dyn Store) -> bool {
    store.fetcher().is_some_and(Fetcher::is_stalled)
}

/// Returns the request if it may execute now. Otherwise rejects it, or starts a task that ends with
/// [`TaskOutput::Fetched`]. `fetched` is from that output.
pub(super) fn unless_cold(
    mut request: LeaderRequest,
    fetched: Option<Fetched>,
    leader: Option<&Leader>,
    cx: &mut RequestContext<'_, '_>,
) -> Option<LeaderRequest> {
    let mut fetched = fetched.unwrap_or_default();
    let may_fetch = (leader.is_some() || request.traits.is_stale) && fetched.rounds < MAX_ROUNDS;
    let Some(fetcher) = cx.state.store.fetcher().filter(|_| may_fetch) else {
        return Some(request);
    };
    request
        .traits
        .seed
        .get_or_insert_with(|| cx.evaluator.next_seed());
    let mut misses = find_misses(&request, fetcher, &fetched.reads, leader, cx);
    misses.retain(|read| fetched.reads.insert(read.clone()));
    if misses.is_empty() {
        return Some(request);
    }
    if fetched.rounds == 0 && fetcher.is_full(Priority::Request) {
        request.retry_later(cx.env);
        return None;
    }
    fetched.rounds += 1;
    let arguments = request
        .body
        .iter()
        .flat_map(|body| body.commands.iter().flatten());
    let held_bytes = arguments.map(|argument| argument.len()).sum();
    request.awaits_fetch = true;
    let id = cx.pending.add(request);
    cx.env
        .fetch(misses, held_bytes, TaskOutput::Fetched(id, fetched));
    None
}

/// Returns the next reads of a request that would wait for the disk.
fn find_misses(
    request: &LeaderRequest,
    fetcher: &dyn Fetcher,
    fetched: &HashSet<Read>,
    leader: Option<&Leader>,
    cx: &mut RequestContext<'_, '_>,
) -> Vec<Read> {
    // The commands of a state machine run in tasks.
    let Some(body) = request.body.as_ref().filter(|_| cx.state.running.is_none()) else {
        return Vec::new();
    };
    let stale_get = request.traits.is_stale.then(|| body.stale_get()).flatten();
    let body = stale_get.as_ref().unwrap_or(body);
    let (state, probe) = (cx.state, Probe::after(fetcher, fetched));
    let unapplied = leader.map(|leader| leader.tail.unapplied_writes());
    let layers = &Vec::from_iter(unapplied.into_iter().chain([&state.fresh]));
    let stored = state.table().probed(Some(&probe));

    // The named keys come first, because a trial stops at the inline budget.
    look_up_keys(body, &Layered { layers, stored });
    if !probe.has_misses() && !reads_only_metadata(body, &Layered { layers, stored }) {
        // The conditions of a mirror's step refer to the last appended entry.
        let mut context = match leader.filter(|_| request.traits.is_logged) {
            Some(leader) => leader.next_eval_context(cx),
            None => read_context(request.traits.is_stale, leader, cx),
        };
        context.seed = request.traits.seed.unwrap_or(context.seed);
        let mut body = body.clone();
        body.resolve_watches(|_, _| false);
        let trial = || {
            Evaluator::default().attempt(
                &body,
                request.traits,
                0,
                &context.limits,
                |scripts, budget| {
                    let stored = stored.metered(budget);
                    let table = Layered { layers, stored };
                    let source = Source::of(&table, BlockCache::default());
                    evaluate_within(&body, source, context, scripts, budget)
                },
            )
        };
        // A missed element can make its collection look inconsistent.
        let _ = catch_unwind(AssertUnwindSafe(trial));
    }
    probe.into_misses()
}

/// Returns whether a request has only GETs and SETs of strings that are within their metadata records.
/// It then needs no trial.
fn reads_only_metadata(request: &Request, table: &dyn Table) -> bool {
    request.commands.iter().all(|args| {
        let key = match &args[..] {
            [name, key] if name.eq_ignore_ascii_case(b"get") => key,
            [name, key, _] if name.eq_ignore_ascii_case(b"set") => key,
            _ => return false,
        };
        let record = table.get(&KeyPrefix::default().head(key));
        matches!(record, Ok(Some(record)) if plain_string(&record).is_some())
    })
}

/// Looks up the metadata records of the keys that a request names.
fn look_up_keys(request: &Request, table: &dyn Table) {
    let keys = request
        .commands
        .iter()
        .filter_map(|args| keys_of(args).ok());
    for key in keys.flatten() {
        // The evaluation reports the error.
        let _ = table.see(&KeyPrefix::default().head(key), &mut |_| ());
    }
}
