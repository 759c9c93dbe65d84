//! Runs [`rkv_feed::anti_entropy`] over all keyspaces of a standby, and stores the results.
//!
//! The coordinator runs the comparisons that are due, and any node those that an operator requests
//! from it. A comparison starts again if either site may have lost data meanwhile.
//!
//! **Invariant:** a stored difference ends only with a comparison that knew of it.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::FutureExt;
use parking_lot::Mutex;
use rkv_changes::Error;
use rkv_changes::protocol::cursor_slot;
use rkv_feed::anti_entropy::{self, Findings, Mirror, QuorumMirror, RaftMirror};
use rkv_ring::SLOTS;
use tokio::time::{sleep, timeout};

use super::comparisons::{
    Comparisons, Differing, Fingerprint, LastComparison, RunningComparison, Urgency,
};
use super::failures::FailureTimer;
use super::link::{Link, LinkCache};
use super::phase::Phase;
use super::progress::NO_ROOM;
use super::protocol::{SiteRequest, State};
use super::quorum::OtherSite;
use super::site::{LocalSite, Snapshot, wall_ms};
use crate::membership::await_ring_adoption;

/// The interval at which a node checks whether a comparison is due, and the pause after an error.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// After each step, a routine comparison pauses for this many times the step's duration.
const ROUTINE_PAUSE_FACTOR: u32 = 4;
const MAX_PAUSE: Duration = Duration::from_secs(20);
/// Timeout of a step, which can send some tens of megabytes and wait for both logs twice.
const STEP_TIMEOUT: Duration = Duration::from_secs(900);
/// Maximum length of a stored error, in characters.
const MAX_ERROR_CHARS: usize = 200;
/// A failure is logged once it has lasted this long, and then at this interval.
const LOG_INTERVAL: Duration = Duration::from_secs(300);

/// The error if a site has no [`Fingerprint`].
pub(super) const NEEDS_UPGRADE: &str = "comparisons need ring version 15: upgrade all nodes, and run \
    `rkv cluster upgrade` on both clusters";

/// One node's comparisons.
#[derive(Default)]
pub(super) struct Verifier(Mutex<Shared>);

#[derive(Default)]
struct Shared {
    /// Whether an operator's request has yet to start a comparison.
    is_requested: bool,
    running: Option<RunningComparison>,
    failure_timer: FailureTimer,
}

/// A comparison of all keyspaces.
struct Pass {
    is_requested: bool,
    urgency: Urgency,
    started_ms: u64,
    sites: [Fingerprint; 2],
    /// The stored differences, as of this pass's start or last change.
    known: BTreeMap<String, Differing>,
    /// See [`Comparisons::restarts`].
    restarts: u64,
    /// The unfinished keyspaces. One that fails moves to the back.
    queue: VecDeque<KeyspacePass>,
    keyspaces: usize,
    /// The findings in the finished keyspaces.
    total: Findings,
    /// The last comparison before this one.
    previous: Option<LastComparison>,
    resume_at: Instant,
}

/// The numbers of one keyspace in both clusters.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct KeyspaceNumbers {
    standby: u32,
    primary: u32,
}

/// The progress in one keyspace.
#[derive(Default)]
struct KeyspacePass {
    name: String,
    /// The cursor is valid only for these.
    numbers: KeyspaceNumbers,
    /// `None` after the last key.
    cursor: Option<Bytes>,
    findings: Findings,
    /// Whether this pass has requested a new copy. A second one would be no better.
    is_copied: bool,
}

/// What a step works with.
struct Context<'a> {
    site: &'a LocalSite,
    links: &'a Arc<LinkCache>,
    link: Arc<Link>,
    snapshot: Snapshot,
}

impl Verifier {
    /// Starts a comparison on this node, in place of a running one.
    pub(super) fn request(&self) {
        self.0.lock().is_requested = true;
    }

    /// Returns the progress of this node's comparison. It ends only after its result is stored.
    pub(super) fn running(&self) -> Option<RunningComparison> {
        let shared = self.0.lock();
        (shared.running.clone()).or_else(|| shared.is_requested.then(RunningComparison::default))
    }

    /// Runs until the future is dropped.
    pub(super) async fn run(&self, site: &LocalSite, links: &Arc<LinkCache>) {
        let (mut pass, mut quiet_since) = (None, Instant::now());
        loop {
            let result = self.advance(site, links, &mut pass).await;
            let error = result.as_ref().err().map(Error::to_string);
            match error.as_ref().filter(|_| pass.is_some()) {
                Some(_) if quiet_since.elapsed() < LOG_INTERVAL => {}
                Some(error) => {
                    tracing::warn!(error, "failed to compare the clusters' contents; retrying");
                    quiet_since = Instant::now();
                }
                None => quiet_since = Instant::now(),
            }
            self.0.lock().running = pass.as_ref().map(|pass| pass.progress(error));
            if pass.is_none() {
                self.0.lock().failure_timer = FailureTimer::default();
            }
            if result != Ok(true) {
                sleep(CHECK_INTERVAL).await;
            }
        }
    }

    /// Starts, continues or ends a pass. Returns whether more can be done at once.
    async fn advance(
        &self,
        site: &LocalSite,
        links: &Arc<LinkCache>,
        running: &mut Option<Pass>,
    ) -> Result<bool, Error> {
        let snapshot = site.snapshot()?;
        let state = &snapshot.state;
        // A new standby first adopts the definitions of its keyspaces.
        let is_following = state.phase == Phase::Following && !state.sources.is_empty();
        let Some(partner) = state.partner.as_ref().filter(|_| is_following) else {
            (*running, self.0.lock().is_requested) = (None, false);
            return Ok(false);
        };
        let was_requested = running.as_ref().is_some_and(|pass| pass.is_requested);
        if !was_requested && !self.0.lock().is_requested && !site.is_coordinator() {
            *running = None;
            return Ok(false);
        }
        let link = links.to(partner);
        let primary = link.describe().await?.fingerprint;
        let Some(sites) = Fingerprint::of(&snapshot).zip(primary).map(Into::into) else {
            return Err(Error::Failed(NEEDS_UPGRADE.to_owned()));
        };

        let is_new_request = self.take_request();
        let is_requested = was_requested || is_new_request;
        let requested = is_requested.then_some(Urgency::Urgent);
        // A pass outlasts its cause, unless another node completes one.
        let continued = running
            .as_ref()
            .filter(|pass| pass.previous == state.comparisons.last);
        let continued = continued.map(|pass| pass.urgency);
        let Some(urgency) = requested
            .or(state.comparisons.due(sites, wall_ms()))
            .or(continued)
        else {
            *running = None;
            return Ok(false);
        };
        let outdated = running.take_if(|pass| {
            is_new_request
                || pass.sites != sites
                || pass.restarts != state.comparisons.restarts
                || pass.known != state.comparisons.differing
        });
        let pass = running.get_or_insert_with(|| Pass::new(state, sites, is_requested, urgency));
        if let Some(outdated) = outdated {
            pass.total.repaired = outdated.findings().repaired;
            pass.urgency = Urgency::Urgent;
        }
        if urgency == Urgency::Urgent {
            pass.urgency = urgency;
        }
        if pass.urgency == Urgency::Routine
            && !pass.queue.is_empty()
            && Instant::now() < pass.resume_at
        {
            return Ok(false);
        }
        if pass.queue.is_empty() {
            pass.finish(site).await?;
            *running = None;
            return Ok(false);
        }
        let context = Context {
            site,
            links,
            link,
            snapshot,
        };
        let (name, started) = (pass.queue[0].name.clone(), Instant::now());
        let result = timeout(STEP_TIMEOUT, pass.step(&context)).await;
        let stuck = || Error::Unavailable(format!("a step took more than {STEP_TIMEOUT:?}"));
        let result = result.unwrap_or_else(|_| Err(stuck()));
        if result != Ok(true) {
            pass.queue.rotate_left(1);
        }
        self.record_failure(&context, &name, started, &result)
            .await?;
        result.map_err(|error| Error::Unavailable(format!("keyspace {name}: {error}")))
    }

    /// Stores the error of a keyspace whose steps keep failing, and deletes it after a success. The
    /// status and the alarms of both sites show it.
    async fn record_failure(
        &self,
        context: &Context<'_>,
        name: &str,
        started: Instant,
        result: &Result<bool, Error>,
    ) -> Result<(), Error> {
        let failure = {
            let timer = &mut self.0.lock().failure_timer;
            match result {
                // The status has its own report of a copy or a divergence.
                Err(error) if !anti_entropy::is_not_ready(error) => {
                    if !timer.fail(name, started, Instant::now()) {
                        return Ok(());
                    }
                    Some(String::from_iter(
                        error.to_string().chars().take(MAX_ERROR_CHARS),
                    ))
                }
                _ => {
                    timer.reset(name);
                    None
                }
            }
        };
        // Later errors change no ring.
        if failure.is_some()
            == context
                .snapshot
                .state
                .comparisons
                .failing
                .contains_key(name)
        {
            return Ok(());
        }
        let change = |now: &Snapshot| {
            let mut next = now.state.clone();
            let failing = &mut next.comparisons.failing;
            failing.remove(name);
            failing.extend(failure.clone().map(|error| (name.to_owned(), error)));
            (next.phase == Phase::Following).then(|| (next, Vec::new(), now.pairing()))
        };
        context.site.update(change).await
    }

    fn take_request(&self) -> bool {
        let mut shared = self.0.lock();
        if shared.is_requested {
            shared.running = Some(RunningComparison::default());
        }
        std::mem::take(&mut shared.is_requested)
    }
}

impl Pass {
    fn new(state: &State, sites: [Fingerprint; 2], is_requested: bool, urgency: Urgency) -> Pass {
        let begin = |name: &String| KeyspacePass {
            name: name.clone(),
            cursor: Some(Bytes::new()),
            ..KeyspacePass::default()
        };
        Pass {
            is_requested,
            urgency,
            started_ms: wall_ms(),
            sites,
            known: state.comparisons.differing.clone(),
            queue: state.sources.keys().map(begin).collect(),
            keyspaces: state.sources.len(),
            total: Findings::default(),
            resume_at: Instant::now(),
            restarts: state.comparisons.restarts,
            previous: state.comparisons.last,
        }
    }

    /// Returns all findings so far.
    fn findings(&self) -> Findings {
        let mut findings = self.total.clone();
        for keyspace in &self.queue {
            findings.add(keyspace.findings.clone());
        }
        findings
    }

    fn progress(&self, error: Option<String>) -> RunningComparison {
        let all_slots = self.keyspaces.max(1) * usize::from(SLOTS);
        let left = |it: &KeyspacePass| {
            usize::from(SLOTS.saturating_sub(it.cursor.as_deref().map_or(SLOTS, cursor_slot)))
        };
        let slots_left: usize = self.queue.iter().map(left).sum();
        RunningComparison {
            percent: (100 * (all_slots - slots_left) / all_slots) as u8,
            entries: self.findings().entries,
            error,
        }
    }

    /// Takes a step in the first keyspace of the queue. Returns `false` if that awaits a new copy.
    async fn step(&mut self, context: &Context<'_>) -> Result<bool, Error> {
        let (Snapshot { ring, state }, keyspace) = (&context.snapshot, &mut self.queue[0]);
        let name = keyspace.name.clone();
        let Some(((number, definition), &source)) =
            ring.keyspaces.named(&name).zip(state.sources.get(&name))
        else {
            self.queue.pop_front();
            return Ok(true);
        };
        if state.lacks_room.contains(&number) {
            return Err(Error::Failed(NO_ROOM.to_owned()));
        }
        if state.outdated.contains(&number) || state.needs_copy.contains(&number) {
            return Ok(false);
        }
        let numbers = KeyspaceNumbers {
            standby: number,
            primary: source,
        };
        if keyspace.numbers != numbers {
            keyspace.begin(numbers);
        }
        let (is_quorum, started) = (definition.rule.is_eventual(), Instant::now());
        let Some(cursor) = keyspace.cursor.clone() else {
            return self.conclude(context.site, is_quorum).await.map(|()| true);
        };
        let (findings, next) = context.compare(keyspace, cursor, is_quorum).await?;
        self.resume_at = Instant::now() + MAX_PAUSE.min(started.elapsed() * ROUTINE_PAUSE_FACTOR);

        keyspace.findings.add(findings);
        keyspace.cursor = next;
        if keyspace.findings.repaired + keyspace.findings.remaining > 0
            && !self.known.contains_key(&name)
        {
            tracing::warn!(keyspace = name, "the clusters' contents differ; repairing");
            self.urgency = Urgency::Urgent;
            self.record(context.site, &name, Some(Differing::Repairing), None)
                .await?;
        }
        Ok(true)
    }

    /// Stores the result of the first keyspace of the queue, or requests a new copy of it.
    async fn conclude(&mut self, site: &LocalSite, is_quorum: bool) -> Result<(), Error> {
        let keyspace = &self.queue[0];
        let (name, findings) = (keyspace.name.clone(), keyspace.findings.clone());
        // A new copy replaces the standby's entries. It must not if the standby may have the only
        // copy of an entry that the primary lacks.
        let may_replace = !is_quorum && findings.surplus == 0 && !keyspace.is_copied;
        if findings.remaining > 0 && may_replace {
            let number = keyspace.numbers.standby;
            self.record(site, &name, Some(Differing::Repairing), Some(number))
                .await?;
            let keyspace = &mut self.queue[0];
            keyspace.is_copied = true;
            keyspace.findings.repaired += findings.remaining;
            keyspace.begin(keyspace.numbers);
            return Ok(());
        }
        self.record(site, &name, Differing::after(&findings), None)
            .await?;
        self.total.add(findings);
        self.queue.pop_front();
        Ok(())
    }

    /// Stores what is known about a keyspace, and the number of a mirror that needs a new copy.
    async fn record(
        &mut self,
        site: &LocalSite,
        name: &str,
        differing: Option<Differing>,
        needs_copy: Option<u32>,
    ) -> Result<(), Error> {
        let mut known = self.known.clone();
        known.remove(name);
        known.extend(differing.map(|differing| (name.to_owned(), differing)));
        if known != self.known || needs_copy.is_some() {
            let edit = |state: &mut State| {
                state.comparisons.differing.clone_from(&known);
                state.needs_copy.extend(needs_copy);
            };
            self.store(site, edit).await?;
            self.known = known;
        }
        Ok(())
    }

    async fn finish(&self, site: &LocalSite) -> Result<(), Error> {
        let last = LastComparison {
            started_ms: self.started_ms,
            finished_ms: wall_ms(),
            entries: self.total.entries,
            repaired: self.total.repaired,
            remaining: self.total.remaining,
        };
        let comparisons = Comparisons {
            last: Some(last),
            sites: self.sites,
            restarts: self.restarts,
            differing: self.known.clone(),
            failing: BTreeMap::new(),
        };
        self.store(site, |state| state.comparisons = comparisons.clone())
            .await?;
        tracing::info!(
            entries = last.entries,
            repaired = last.repaired,
            remaining = last.remaining,
            "compared the contents of the standby with those of the primary"
        );
        Ok(())
    }

    /// Changes the stored state, unless the role or the known differences have changed.
    async fn store(&self, site: &LocalSite, edit: impl Fn(&mut State)) -> Result<(), Error> {
        let change = |now: &Snapshot| {
            let mut next = now.state.clone();
            let is_current = next.phase == Phase::Following
                && next.comparisons.differing == self.known
                && next.comparisons.restarts == self.restarts;
            edit(&mut next);
            is_current.then(|| (next, Vec::new(), now.pairing()))
        };
        site.update(change).await?;
        // The next step and the status read the result from this node's ring.
        await_ring_adoption(&site.node_core).await;
        Ok(())
    }
}

impl KeyspacePass {
    /// Starts at the first key of the keyspaces with these numbers.
    fn begin(&mut self, numbers: KeyspaceNumbers) {
        self.numbers = numbers;
        self.cursor = Some(Bytes::new());
        self.findings = Findings {
            repaired: self.findings.repaired,
            ..Findings::default()
        };
    }
}

impl Context<'_> {
    /// See [`anti_entropy::step`].
    async fn compare(
        &self,
        keyspace: &KeyspacePass,
        cursor: Bytes,
        is_quorum: bool,
    ) -> Result<(Findings, Option<Bytes>), Error> {
        let name = &keyspace.name;
        let KeyspaceNumbers {
            standby: number,
            primary: source,
        } = keyspace.numbers;
        let standby = self.snapshot.ring.cluster;
        let mirror: Box<dyn Mirror> = match is_quorum {
            true => Box::new(QuorumMirror {
                name: name.clone(),
                contents: self.site.quorum_contents(number)?,
                partner: OtherSite::new(self.site, self.links, self.link.partner.clone()),
                source,
            }),
            false => Box::new(RaftMirror {
                contents: self.site.raft_contents(name),
                source: self.link.keyspace(standby, name, source),
            }),
        };
        let remote = |body| {
            let link = self.link.clone();
            let request = SiteRequest::Compare {
                standby,
                keyspace: name.clone(),
                number: source,
            };
            async move { link.call(&request, body).await }.boxed()
        };
        anti_entropy::step(&*mirror, &remote, cursor).await
    }
}
