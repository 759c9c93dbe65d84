//! Finds and verifies the objects that restore a keyspace to a time.
//!
//! The state at a time has the records that were logged before that millisecond. A damaged object
//! is set aside, so an overlapping segment or an older base can take its place.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;

use crate::catalog::Definition;
use crate::chain::{self, BaseManifest, CONCURRENT_READS, Chain};
use crate::error::{BackupError, Result};
use crate::names::{BaseId, ChainId, SegmentId};
use crate::{Store, object, time};

/// Maximum number of damaged objects that one message names.
const MAX_NAMED_PROBLEMS: usize = 10;
/// How far a backup's times may be ahead of a clock before one of them counts as wrong.
pub const MAX_AHEAD_MS: u64 = 60_000;

/// Receives the size of each object that has been processed.
pub type OnProgress<'a> = &'a mut dyn FnMut(u64);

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
    chains: Vec<(Chain, Vec<SegmentId>)>,
    verifier: Verifier<'a>,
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
        let mut ids = chain::list_ids(store).await?;
        ids.retain(|it| it.keyspace == name);
        let mut chains = Vec::new();
        for chain in Chain::read_all(store, ids).await? {
            let segments = chain.segments(store).await?;
            chains.push((chain, segments));
        }
        let verifier = Verifier {
            store,
            intact: BTreeMap::new(),
            damaged: BTreeMap::new(),
        };
        Ok(History {
            name: name.to_owned(),
            chains,
            verifier,
        })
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

    /// Returns the damaged objects found so far, and the segments that are missing within a chain.
    pub fn problems(&self) -> Vec<BackupError> {
        let mut problems = Vec::from_iter(self.verifier.damaged.values().cloned());
        for (chain, segments) in &self.chains {
            let Some(mut position) = chain.bases.first().map(|it| it.scan.start) else {
                continue;
            };
            for SegmentId { after, through, .. } in segments {
                if *after > position {
                    let name = format!("{}/*_{after}_*", chain.id.hour(*after));
                    let url = self.verifier.store.url(&name);
                    problems.push(BackupError::Missing(format!(
                        "the log from {position} up to the segment {url}"
                    )));
                }
                position = position.max(*through);
            }
        }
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
            for base in &chain.bases {
                self.verifier.base(&chain.id, base, progress).await?;
            }
            if let Some(first) = chain.bases.first() {
                let needed = segments.iter().filter(|it| it.through > first.scan.start);
                self.verifier
                    .segments(&chain.id, &Vec::from_iter(needed.copied()), progress)
                    .await?;
            }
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
    async fn latest_plan(
        &mut self,
        limit_ms: u64,
        progress: OnProgress<'_>,
    ) -> Result<Option<Plan>> {
        // Each further round has set aside at least one more object.
        loop {
            let candidates = self.runs().filter_map(|(chain, base, run)| {
                let (first_ms, last_ms) = self.range(base, &run)?;
                (first_ms <= limit_ms).then(|| (last_ms.min(limit_ms), chain.clone(), *base, run))
            });
            // Among equals, this is the newest base of the newest chain.
            let Some((at_ms, chain, base, mut segments)) = candidates.max_by_key(|it| it.0) else {
                return Ok(None);
            };
            let last = segments
                .iter()
                .position(|it| it.unix_ms >= at_ms && it.through >= base.end);
            segments.truncate(last.map_or(usize::MAX, |it| it + 1));
            if let Some((manifest, base_bytes)) =
                self.verifier.base(&chain, &base, progress).await?
                && let Some(log_bytes) = self.verifier.segments(&chain, &segments, progress).await?
            {
                let bytes = base_bytes + log_bytes;
                return Ok(Some(Plan {
                    at_ms,
                    bytes,
                    chain,
                    base,
                    manifest,
                    segments,
                }));
            }
        }
    }

    /// Returns each base with the unbroken run of segments after its start, avoiding known damage.
    fn runs(&self) -> impl Iterator<Item = (&ChainId, &BaseId, Vec<SegmentId>)> {
        let damaged = &self.verifier.damaged;
        self.chains
            .iter()
            .flat_map(move |(Chain { id, bases, .. }, segments)| {
                let bases = bases.iter().filter(move |base| {
                    // The names of the manifest and of the parts all start with this.
                    let prefix = id.parts(base.scan);
                    !damaged.keys().any(|name| name.starts_with(&prefix))
                });
                bases.map(move |base| {
                    let (mut position, mut run) = (base.scan.start, Vec::new());
                    for segment in segments {
                        let continues = segment.after <= position && position < segment.through;
                        if continues
                            && (damaged.is_empty() || !damaged.contains_key(&id.segment(segment)))
                        {
                            position = segment.through;
                            run.push(*segment);
                        }
                    }
                    (id, base, run)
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

/// Reads objects and remembers the results. Its methods return the total size, or `None` if an
/// object is damaged. They fail if the store does.
struct Verifier<'a> {
    store: &'a Store,
    intact: BTreeMap<String, u64>,
    damaged: BTreeMap<String, BackupError>,
}

impl Verifier<'_> {
    async fn base(
        &mut self,
        chain: &ChainId,
        base: &BaseId,
        progress: OnProgress<'_>,
    ) -> Result<Option<(BaseManifest, u64)>> {
        let name = chain.base(base);
        let result = object::read(self.store, &name, object::decode_json::<BaseManifest>).await;
        let Some((manifest, _)) = self.record(&name, result)? else {
            return Ok(None);
        };
        let parts = (0..manifest.parts).map(|index| chain.part(base.scan, index));
        let bytes = self
            .objects(parts.collect(), object::decode_entries, progress)
            .await?;
        Ok(bytes.map(|bytes| (manifest, bytes)))
    }

    async fn segments(
        &mut self,
        chain: &ChainId,
        segments: &[SegmentId],
        progress: OnProgress<'_>,
    ) -> Result<Option<u64>> {
        // The name of an idle segment says everything, and the uploader may have replaced it.
        let names = segments
            .iter()
            .filter(|it| !it.is_idle)
            .map(|it| chain.segment(it));
        self.objects(names.collect(), object::decode_records, progress)
            .await
    }

    async fn objects<T>(
        &mut self,
        names: Vec<String>,
        decode: fn(bytes::Bytes) -> Option<T>,
        progress: OnProgress<'_>,
    ) -> Result<Option<u64>> {
        let unread = Vec::from_iter(names.iter().filter(|it| !self.intact.contains_key(*it)));
        for batch in unread.chunks(CONCURRENT_READS) {
            let results =
                join_all(batch.iter().map(|it| object::read(self.store, it, decode))).await;
            for (name, result) in batch.iter().zip(results) {
                progress(self.record(name, result)?.map_or(0, |(_, bytes)| bytes));
            }
        }
        Ok(names.iter().map(|it| self.intact.get(it)).sum())
    }

    fn record<T>(&mut self, name: &str, result: Result<(T, u64)>) -> Result<Option<(T, u64)>> {
        match result {
            Ok((value, bytes)) => {
                self.intact.insert(name.to_owned(), bytes);
                Ok(Some((value, bytes)))
            }
            Err(error) if error.is_damage() => {
                self.damaged.insert(name.to_owned(), error);
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }
}
