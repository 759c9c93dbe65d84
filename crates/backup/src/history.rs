//! Finds and verifies the objects that restore a keyspace to a time.
//!
//! The state at a time has the records that were logged before that millisecond. A damaged object
//! is set aside, so an overlapping segment or an older base can take its place.
//!
//! - `verifier`: reads the objects; `sample` limits that on a node
//! - `forks`: compares their histories
//! - `completeness`: detects a stalled export of a quorum keyspace; `stalls` lists all of them

mod completeness;
mod forks;
pub(crate) mod sample;
mod stalls;
mod verifier;

use std::collections::BTreeSet;

use crate::catalog::{Catalog, Definition};
use crate::chain::{self, BaseManifest, Chain, Segments};
use crate::error::{BackupError, Result};
use crate::heartbeat::Heartbeat;
use crate::names::{BaseId, ChainId, SegmentId, hour_of};
use crate::{Store, time};
use sample::Sample;
use verifier::{Listed, Verifier};

/// Maximum number of damaged objects that one message names.
const MAX_NAMED_PROBLEMS: usize = 10;
/// How far a backup's times may be ahead of a clock before one of them counts as wrong.
pub const MAX_AHEAD_MS: u64 = 60_000;

/// Receives the size of each object that has been processed.
pub type OnProgress<'a> = &'a mut (dyn FnMut(u64) + Send);

/// The verified objects that restore one time.
#[derive(Debug)]
pub struct Plan {
    /// The Unix time.
    pub at_ms: u64,
    /// The total size of the objects.
    pub bytes: u64,
    pub(crate) chain: ChainId,
    pub(crate) base: BaseId,
    pub(crate) manifest: BaseManifest,
    pub(crate) segments: Vec<SegmentId>,
    /// The size of each segment.
    pub(crate) segment_bytes: Vec<u64>,
    /// The number of objects that a sample has left out.
    pub(crate) unread_objects: u64,
}

impl Plan {
    /// Returns whether the target must have a single shard.
    pub fn needs_single_shard(&self) -> bool {
        self.manifest.source.needs_single_shard
    }

    /// Returns the keyspace's definition as the base records it.
    pub fn keyspace(&self) -> &Definition {
        &self.manifest.keyspace
    }
}

/// The chains of all keyspaces that have had one name.
pub struct History<'a> {
    name: String,
    /// From the oldest to the newest, each with its segments.
    chains: Vec<(Chain, Segments)>,
    verifier: Verifier<'a>,
    /// The keyspaces that have a log according to the heartbeat, if there is one.
    uploaded_numbers: Option<BTreeSet<u32>>,
}

/// Returns the names of the keyspaces that have a chain, including dropped ones.
pub async fn keyspace_names(store: &Store) -> Result<BTreeSet<String>> {
    Ok(chain::list_ids(store)
        .await?
        .into_iter()
        .map(|it| it.keyspace)
        .collect())
}

/// Joins the first few problems into one message.
pub fn summarize(problems: &[BackupError]) -> String {
    let mut texts = Vec::from_iter(
        problems
            .iter()
            .take(MAX_NAMED_PROBLEMS)
            .map(|it| it.to_string()),
    );
    if problems.len() > texts.len() {
        texts.push(format!("{} more problems", problems.len() - texts.len()));
    }
    texts.join("; ")
}

impl<'a> History<'a> {
    /// Lists the objects of the keyspaces called `name`.
    pub async fn list(store: &'a Store, name: &str) -> Result<History<'a>> {
        let heartbeat = Heartbeat::read(store).await?;
        let uploaded_numbers = (heartbeat.as_ref()).map(|it| it.logs.keys().copied().collect());
        let heartbeat = heartbeat.unwrap_or_default();
        let mut ids = chain::list_ids(store).await?;
        ids.retain(|it| it.keyspace == name);
        let (mut outlines, mut chains) =
            (Chain::read_all(store, ids, &heartbeat).await?, Vec::new());
        if let Some(number) = revived_number(store, name, &outlines).await? {
            outlines.sort_by_key(|it| it.id.number == number);
        }
        for chain in outlines {
            let segments = chain.segments(store).await?;
            chains.push((chain, segments));
        }
        Ok(History {
            name: name.to_owned(),
            chains,
            verifier: Verifier::new(store, None),
            uploaded_numbers,
        })
    }

    /// Lists one chain, of whose objects only a `sample` will be read.
    pub(crate) async fn sampled(
        store: &'a Store,
        chain: Chain,
        sample: Sample<'a>,
    ) -> Result<History<'a>> {
        let (name, segments) = (chain.id.keyspace.clone(), chain.segments(store).await?);
        Ok(History {
            name,
            chains: vec![(chain, segments)],
            verifier: Verifier::new(store, Some(sample)),
            uploaded_numbers: None,
        })
    }

    /// Informs the other nodes of the corrupt objects that this one has read.
    pub(crate) async fn mark_corrupt_objects(&self) {
        for name in self.verifier.new_markers.iter().take(MAX_NAMED_PROBLEMS) {
            // The next inspection reads the object again, and retries.
            if self.verifier.store.put(name, &[]).await.is_err() {
                return;
            }
        }
    }

    /// Returns the number of objects that have been set aside.
    pub(crate) fn damaged_objects(&self) -> usize {
        self.verifier.damaged.len()
    }

    /// Describes the damage if the `latest` plan lacks records that have been uploaded.
    pub(crate) fn shortfall(&self, latest: Option<&Plan>) -> Option<String> {
        let is_short = latest.map(|it| it.at_ms) < self.latest_ms() || self.lost_end().is_some();
        is_short.then(|| summarize(&self.problems()))
    }

    /// Returns an error if the newest chain ends before a position that has been acknowledged.
    #[doc(hidden)]
    pub fn lost_end(&self) -> Option<BackupError> {
        let (chain, _) = self.chains.last()?;
        let end = chain.head.map(|it| it.through).unwrap_or_default();
        (end.offset() < chain.acknowledged.offset()).then(|| {
            let url = self.verifier.store.url(&chain.id.path("log"));
            BackupError::Missing(format!(
                "the end of {url}, from {end} to {},",
                chain.acknowledged
            ))
        })
    }

    /// Returns whether the store may once have had a chain of the keyspace with this number. Only
    /// the heartbeat can show that it had none.
    #[doc(hidden)]
    pub fn may_have_uploaded(&self, number: u32) -> bool {
        (self.uploaded_numbers.as_ref()).is_none_or(|numbers| numbers.contains(&number))
    }

    /// Returns the last time of the newest chain that has a base, regardless of damage.
    pub fn latest_ms(&self) -> Option<u64> {
        self.chains
            .iter()
            .rev()
            .find_map(|(chain, _)| Some(chain.span()?.1))
    }

    /// Returns the number of the newest keyspace.
    pub fn number(&self) -> Option<u32> {
        self.chains.last().map(|(chain, _)| chain.id.number)
    }

    /// Returns whether a chain was being written at a time, so that the keyspace existed.
    pub fn existed_at(&self, unix_ms: u64) -> bool {
        let mut chains = self.chains.iter().map(|(chain, _)| chain);
        chains.any(|it| {
            it.id.started_ms <= unix_ms && it.head.is_some_and(|it| unix_ms <= it.unix_ms)
        })
    }

    /// Returns the inclusive ranges of restorable times, given the damage found so far.
    pub fn ranges(&self) -> Vec<(u64, u64)> {
        let mut ranges = Vec::from_iter(
            self.runs()
                .filter_map(|(_, base, run)| self.range(base, &run)),
        );
        ranges.sort_unstable();
        ranges.dedup_by(|next, kept| {
            let overlaps = next.0 <= kept.1;
            if overlaps {
                kept.1 = kept.1.max(next.1);
            }
            overlaps
        });
        ranges
    }

    /// Returns the size of the largest object that has been verified.
    pub fn max_object_bytes(&self) -> u64 {
        self.verifier.intact.values().copied().max().unwrap_or(0)
    }

    /// Describes the conflict if another generation covers the plan's time, as after a wrong clock.
    pub fn ambiguity(&self, plan: &Plan) -> Option<String> {
        let mut chains = self.chains.iter().map(|(chain, _)| chain);
        let other = chains.find(|it| {
            it.id.generation != plan.chain.generation
                && it
                    .span()
                    .is_some_and(|(first, last)| (first..=last).contains(&plan.at_ms))
        })?;
        let [used, other] =
            [&plan.chain, &other.id].map(|it| self.verifier.store.url(&it.path("")));
        Some(format!(
            "both {used} and {other} cover that time, so a clock may have been wrong; the first is \
             used unless you move it away"
        ))
    }

    /// Describes the problem if the plan's chain has run ahead of the clocks, as after a start with
    /// wrong ones. The jump looks like an idle period, so the plan would lack the writes after it.
    pub fn time_jump(&self, plan: &Plan, now_ms: u64) -> Option<String> {
        let mut chains = self
            .chains
            .iter()
            .map(|(chain, _)| chain)
            .skip_while(|it| it.id != plan.chain);
        let (claimed_ms, actual_ms) = match (chains.next()?, chains.next()) {
            (chain, None) => (chain.span()?.1, now_ms),
            // Correcting the time has started the next chain.
            (_, Some(next)) if plan.at_ms < next.id.started_ms => {
                (plan.segments.last()?.unix_ms, next.id.started_ms)
            }
            _ => return None,
        };
        (claimed_ms.saturating_sub(actual_ms) > MAX_AHEAD_MS).then(|| {
            format!(
                "the log of {} had reached {} by {}, so a clock was wrong and the result may lack \
                 earlier writes",
                self.name,
                time::format(claimed_ms),
                time::format(actual_ms)
            )
        })
    }

    /// Returns the damaged objects found so far, and the segments that are missing from a chain.
    pub fn problems(&self) -> Vec<BackupError> {
        let mut problems = Vec::from_iter(self.verifier.damaged.values().cloned());
        for (chain, segments) in &self.chains {
            let Some(mut position) = chain.bases.first().map(|it| it.scan.start) else {
                continue;
            };
            for SegmentId { after, through, .. } in segments.keys() {
                if *after > position {
                    let name = format!("{}/*_{after}_*", chain.id.hour(hour_of(*after)));
                    let url = self.verifier.store.url(&name);
                    problems.push(BackupError::Missing(format!(
                        "the log from {position} up to the segment {url}"
                    )));
                }
                position = position.max(*through);
            }
        }
        problems.extend(self.lost_end());
        problems
    }

    /// Returns an error if the newest changes cannot be restored for lack of a base.
    pub fn missing_base(&self) -> Option<BackupError> {
        let name = match self.chains.last() {
            Some((chain, _)) if chain.span().is_some() => return None,
            Some((chain, _)) if chain.bases.is_empty() => chain.id.path("bases/*.base"),
            Some((chain, _)) => chain.id.path("log/*/*"),
            None => format!("chains/*_{}", self.name),
        };
        let url = self.verifier.store.url(&name);
        Some(BackupError::Refused(format!(
            "{url} is missing or has not been uploaded yet"
        )))
    }

    /// Reads every object that some restore needs.
    pub async fn verify(&mut self, progress: OnProgress<'_>) -> Result<()> {
        for (chain, segments) in &self.chains {
            let Some(first) = chain.bases.first() else {
                continue;
            };
            let needed = Vec::from_iter(
                segments
                    .keys()
                    .filter(|it| it.through > first.scan.start)
                    .copied(),
            );
            for base in &chain.bases {
                if let Some((_, parts)) = self.verifier.base(&chain.id, base).await? {
                    self.verifier.objects(chain, &parts, progress).await?;
                    forks::check_base(&mut self.verifier, &chain.id, base, &needed);
                }
            }
            self.verifier
                .objects(
                    chain,
                    &Listed::segments(&chain.id, segments, &needed),
                    progress,
                )
                .await?;
            forks::check_log(&mut self.verifier, &chain.id, &needed).await?;
        }
        Ok(())
    }

    /// Returns a verified plan for a time, or for the latest. The error for a time that cannot be
    /// restored names the damaged objects, and the latest earlier time that can.
    pub async fn plan(&mut self, at_ms: Option<u64>, progress: OnProgress<'_>) -> Result<Plan> {
        let at_ms = at_ms.or(self.latest_ms());
        let earlier_ms = match self.latest_plan(at_ms.unwrap_or(0), progress).await? {
            Some(plan) if Some(plan.at_ms) == at_ms => return Ok(plan),
            earlier => earlier.map(|it| it.at_ms),
        };
        let later_ms = self
            .ranges()
            .iter()
            .map(|it| it.0)
            .find(|it| Some(*it) > at_ms);
        let mut problems = self.problems();
        problems.extend(self.missing_base());
        let cause = match (earlier_ms, later_ms) {
            _ if !problems.is_empty() => summarize(&problems),
            (Some(_), Some(_)) => "the backup has a gap there".to_owned(),
            (Some(_), None) => "the backup ends earlier".to_owned(),
            (None, _) => "the backup starts later".to_owned(),
        };
        let phrase = |words: &str, unix_ms: Option<u64>| {
            unix_ms.map_or(String::new(), |it| format!("{words} {}", time::format(it)))
        };
        Err(BackupError::Refused(format!(
            "{} cannot be restored{}: {cause}{}{}",
            self.name,
            phrase(" to", at_ms),
            phrase("; the latest restorable time before it is", earlier_ms),
            phrase("; the next restorable time is", later_ms),
        )))
    }

    /// Returns a verified plan for the latest time up to `limit_ms`.
    pub(crate) async fn latest_plan(
        &mut self,
        limit_ms: u64,
        progress: OnProgress<'_>,
    ) -> Result<Option<Plan>> {
        // Each further round has set aside at least one more object.
        loop {
            let Some((at_ms, index, base, run)) = self.latest_run(limit_ms) else {
                return Ok(None);
            };
            let ((chain, segments), verifier) = (&self.chains[index], &mut self.verifier);
            let known_damage = verifier.damaged.len();
            let Some((manifest, mut objects)) = verifier.base(&chain.id, &base).await? else {
                continue;
            };
            objects.extend(Listed::segments(&chain.id, segments, &run));
            let Some(bytes) = verifier.objects(chain, &objects, progress).await? else {
                continue;
            };
            let start = run.first().map_or(base.scan.start, |it| it.after);
            let end = run.last().map_or(base.end, |it| it.through);
            let mut related = Vec::from_iter(segments.keys().copied());
            related.retain(|it| {
                it.through.offset() >= start.offset() && it.after.offset() < end.offset()
            });
            forks::check_base(verifier, &chain.id, &base, &related);
            forks::check_log(verifier, &chain.id, &related).await?;
            if verifier.damaged.len() == known_damage {
                return Ok(Some(Plan {
                    at_ms,
                    bytes,
                    chain: chain.id.clone(),
                    base,
                    manifest,
                    segment_bytes: run.iter().map(|it| segments[it].bytes).collect(),
                    segments: run,
                    unread_objects: verifier
                        .sample
                        .as_ref()
                        .map_or(0, |it| it.count_unread(&objects)),
                }));
            }
        }
    }

    /// Selects the latest restorable time that is not after `limit_ms`, and the objects for it.
    /// Returns that Unix time, the index of the chain, the base, and the run of consecutive log
    /// segments to replay on the base. `None` if no such time can be restored.
    ///
    /// Objects that are known to be damaged are avoided. This reads nothing, so the caller must
    /// verify the selection, and select again if it finds more damage.
    ///
    /// **Invariant:** the run has no gap from the start of the base's scan, and reaches both the
    /// end of that scan and the returned time. A base is copied while writes continue, so it is
    /// consistent only with the records up to its end, and cannot restore an earlier time.
    fn latest_run(&self, limit_ms: u64) -> Option<(u64, usize, BaseId, Vec<SegmentId>)> {
        let candidates = self.runs().filter_map(|(index, base, run)| {
            let (first_ms, last_ms) = self.range(base, &run)?;
            (first_ms <= limit_ms).then(|| (last_ms.min(limit_ms), index, *base, run))
        });
        // `max_by_key` returns the last maximum, which is the newest base of the newest chain.
        let (at_ms, index, base, mut run) = candidates.max_by_key(|it| it.0)?;
        // Drop the segments that the restore does not need, so that damage there cannot affect it.
        let last = run
            .iter()
            .position(|it| it.unix_ms >= at_ms && it.through >= base.end);
        run.truncate(last.map_or(usize::MAX, |it| it + 1));
        Some((at_ms, index, base, run))
    }

    /// Returns each base with the index of its chain, and the unbroken run of segments after its
    /// start. It avoids known damage.
    fn runs(&self) -> impl Iterator<Item = (usize, &BaseId, Vec<SegmentId>)> {
        let damaged = &self.verifier.damaged;
        let chains = self.chains.iter().enumerate();
        chains.flat_map(move |(index, (Chain { id, bases, .. }, segments))| {
            let bases = bases.iter().filter(move |base| {
                let parts = id.parts(base.scan) + "/";
                let next = damaged.range(parts.clone()..).next();
                !damaged.contains_key(&id.base(base))
                    && next.is_none_or(|it| !it.0.starts_with(&parts))
            });
            bases.map(move |base| {
                let (mut position, mut run) = (base.scan.start, Vec::new());
                for segment in segments.keys() {
                    let continues = segment.after <= position && position < segment.through;
                    if continues
                        && (damaged.is_empty() || !damaged.contains_key(&id.segment(segment)))
                    {
                        position = segment.through;
                        run.push(*segment);
                    }
                }
                (index, base, run)
            })
        })
    }

    fn range(&self, base: &BaseId, run: &[SegmentId]) -> Option<(u64, u64)> {
        let last = run.last().filter(|it| it.through >= base.end)?;
        // A chain that was written under a clock that ran ahead must not stand in for the future.
        let last_ms = last.unix_ms.min(self.latest_ms()?);
        (base.first_ms() <= last_ms).then_some((base.first_ms(), last_ms))
    }
}

/// Returns the number of the current keyspace if a higher one has had its name. That happens when
/// a cluster returns to disks from before the keyspace was replaced.
async fn revived_number(store: &Store, name: &str, chains: &[Chain]) -> Result<Option<u32>> {
    let latest = chains.iter().max_by_key(|it| it.head.map(|it| it.unix_ms));
    let [latest, highest] = [latest, chains.last()].map(|it| it.map(|it| it.id.number));
    if latest == highest {
        return Ok(None);
    }
    // A wrong clock has the same effect, so the catalog must agree.
    match Catalog::at(store, u64::MAX).await {
        Err(error) if error.is_damage() => Ok(None),
        catalog => Ok(catalog?
            .named(name)
            .map(|it| it.number)
            .filter(|it| Some(*it) == latest)),
    }
}
