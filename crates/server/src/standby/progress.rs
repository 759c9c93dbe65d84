//! Compares each mirror with its source. Either site can do so, and gets the same result.

use std::sync::Arc;
use std::time::Instant;

use futures::{StreamExt, stream};
use rkv_changes::mirror::{self, MirrorError};
use rkv_changes::{Error, Position, Reader, Status, Transport, quorum};
use rkv_feed::sites::{Comparison, SiteView};
use rkv_ring::ClusterId;

use super::definitions;
use super::pairing::FORKED;
use super::protocol::{Description, consumer_name};
use super::site::{LocalSite, MAX_CONCURRENT_KEYSPACES, Snapshot};
use super::status::{MERGING, MirrorStatus};

/// The error of a mirror in [`SiteState::lacks_room`](super::phase::SiteState::lacks_room).
pub(super) const NO_ROOM: &str = "the standby needs a new copy, and has no room for it beside the \
    old one, which it keeps. Free space there and repeat `rkv standby follow ADDRESS`, or add \
    --discard-data to delete the old copy first";
const NEEDS_COPY: &str = "needs a new copy";
/// A mirror that has all changes is reported without a lag, unless finding that out takes longer.
const PROMPT_MS: u64 = 1_000;

/// Returns the transport to the keyspace with a name and a number.
pub(super) type Connect<'a> = &'a (dyn Fn(&str, u32) -> Arc<dyn Transport> + Sync);

/// Returns the progress of each keyspace of the primary, or without one of those last known.
///
/// The descriptions were requested at `described_at` or later. The lags include the time that the
/// requests take, so that a slow link never makes them too low.
pub(super) async fn of_mirrors(
    (standby, to_mirror): (&Description, Connect<'_>),
    (primary, to_source): (Option<&Description>, Connect<'_>),
    described_at: Instant,
) -> Vec<MirrorStatus> {
    let (state, mut tasks) = (&standby.state, Vec::new());
    let mut sources = match primary {
        Some(primary) => primary
            .keyspaces
            .iter()
            .map(|(name, it)| (name.clone(), it.0))
            .collect(),
        None => state.sources.clone(),
    };
    let paired = primary.unwrap_or(standby).paired();
    for (name, (number, _)) in paired.map(|it| it.keyspaces.clone()).unwrap_or_default() {
        sources.insert(name, number);
    }
    for (name, source_number) in sources {
        tasks.push(async move {
            let mut keyspace = MirrorStatus {
                name: name.clone(),
                ..MirrorStatus::default()
            };
            if let Some(local) = standby.paired().filter(|it| it.number(&name).is_some()) {
                let source = primary
                    .and_then(Description::paired)
                    .map(|it| (it, to_source(&name, source_number)));
                let result = keyspace.compare_quorum((local, to_mirror), source).await;
                keyspace.lag_ms = keyspace.lag_ms.map(|ms| ms + elapsed_ms(described_at));
                keyspace.error = result.err().map(|it| it.to_string());
                return keyspace;
            }
            let Some((&(number, _), &copied)) =
                standby.keyspaces.get(&name).zip(state.sources.get(&name))
            else {
                return keyspace;
            };
            let is_outdated = copied != source_number || state.outdated.contains(&number);
            keyspace.activity = is_outdated.then(|| NEEDS_COPY.to_owned());
            let source =
                (primary.is_some() && !is_outdated).then(|| to_source(&name, source_number));
            let result = keyspace
                .compare(source, to_mirror(&name, number), standby.site.cluster)
                .await;
            let no_room = state
                .lacks_room
                .contains(&number)
                .then(|| NO_ROOM.to_owned());
            keyspace.error = result.err().map(|it| it.to_string()).or(no_room);
            keyspace
        });
    }
    stream::iter(tasks)
        .buffered(MAX_CONCURRENT_KEYSPACES)
        .collect()
        .await
}

/// Returns the positions that a standby has acknowledged, for a primary that cannot examine it.
pub(super) async fn acknowledged(
    site: &LocalSite,
    snapshot: &Snapshot,
    standby: ClusterId,
) -> Result<Vec<MirrorStatus>, Error> {
    let progress = |name, local| async move {
        let mut keyspace = MirrorStatus {
            name,
            ..MirrorStatus::default()
        };
        match Reader::new(local).status().await {
            Ok(log) => keyspace.add_lag(&log, standby, None),
            Err(error) => keyspace.error = Some(error.to_string()),
        }
        Ok(Some(keyspace))
    };
    let mut keyspaces = site
        .on_each(definitions::paired(&snapshot.ring), progress)
        .await?;
    // A log does not count the keys of its quorum keyspace.
    keyspaces.values_mut().for_each(|it| it.1.keys = None);
    keyspaces.extend(site.on_keyspaces(&snapshot.ring, progress).await?);
    Ok(keyspaces.into_values().map(|(_, it)| it).collect())
}

fn elapsed_ms(since: Instant) -> u64 {
    since.elapsed().as_millis() as u64
}

/// Returns the most that a lag can be now, which was measured `age_ms` ago.
fn aged(lag_ms: u64, age_ms: u64) -> u64 {
    match (lag_ms, age_ms) {
        (0, ..=PROMPT_MS) => 0,
        _ => lag_ms + age_ms,
    }
}

impl MirrorStatus {
    async fn compare(
        &mut self,
        source: Option<Arc<dyn Transport>>,
        mirror: Arc<dyn Transport>,
        standby: ClusterId,
    ) -> Result<(), MirrorError> {
        // The log is read first, because its floor may soon pass the mirror's present position.
        let requested_at = Instant::now();
        let source = match source.map(Reader::new) {
            Some(mut reader) => Some((reader.status().await, reader)),
            None => None,
        };
        let mirror = mirror::status(&mirror).await?;
        let applied = mirror.position().filter(|_| mirror.has_complete_copy());
        (self.keys, self.applied_ms) = (Some(mirror.keys()), applied.map(|it| it.ms));
        if let Some((log, mut reader)) = source {
            let log = log?;
            if mirror.has_diverged(&mut reader).await? {
                return Err(MirrorError::Diverged);
            } else if applied.is_some() {
                self.add_lag(&log, standby, applied);
                self.lag_ms = self.lag_ms.map(|ms| aged(ms, elapsed_ms(requested_at)));
            }
        }
        Ok(())
    }

    async fn compare_quorum(
        &mut self,
        (standby, to_mirror): (&SiteView, Connect<'_>),
        source: Option<(&SiteView, Arc<dyn Transport>)>,
    ) -> Result<(), Error> {
        let name = &self.name;
        let Some(number) = standby.link(name).and(standby.number(name)) else {
            self.activity = Some("incomplete copy; a promotion keeps the earlier keys".to_owned());
            return Ok(());
        };
        let log = to_mirror(name, number);
        self.applied_ms = Some(quorum::state(&*log).await?.current_ms);
        let Some((primary, source)) = source else {
            return Ok(());
        };
        if standby.link_to(primary, name).is_none() {
            self.activity = Some(NEEDS_COPY.to_owned());
            return Ok(());
        }
        let Some(sites) = Comparison::read(name, (standby, log), (primary, source)).await? else {
            let text = "the primary has not accepted the copy yet; it must reach the standby";
            return Err(Error::Unavailable(text.to_owned()));
        };
        if sites.has_diverged() {
            return Err(Error::Failed(FORKED.to_owned()));
        }
        let mut sides = vec![sites.local];
        sides.extend(primary.property(name, "sites").map(|_| sites.other));
        let current_ms = sides.iter().map(|it| it.state.current_ms).min();
        if sides
            .iter()
            .any(|it| it.is_merge_due() || it.checkpoint.base_start.is_some())
        {
            self.activity = Some(MERGING.to_owned());
        } else {
            self.lag_ms = current_ms
                .filter(|ms| *ms > 0)
                .map(|ms| standby.wall_ms.saturating_sub(ms));
        }
        Ok(())
    }

    /// Adds the lag according to the primary's log. `applied` defaults to the acknowledged position.
    fn add_lag(&mut self, log: &Status, standby: ClusterId, applied: Option<Position>) {
        self.keys = self.keys.or(Some(log.keys));
        let name = consumer_name(standby);
        let consumer = log.consumers.iter().find(|it| it.name == name);
        let acknowledged = consumer.and_then(|it| it.acknowledged);
        let Some(applied) = applied.or(acknowledged) else {
            self.activity = Some("not acknowledged yet".to_owned());
            return;
        };
        self.applied_ms = Some(applied.unix_ms(log.clock_offset_ms));
        if applied.offset() < log.oldest.offset() {
            self.activity = Some(NEEDS_COPY.to_owned());
        } else if applied.offset() >= log.last.offset() {
            self.lag_ms = Some(0);
        } else {
            // A staged copy also acknowledges, but a promotion would not keep it.
            let ahead_ms = acknowledged.map_or(0, |it| it.ms.saturating_sub(applied.ms));
            self.lag_ms = consumer.map(|it| it.lag_ms + ahead_ms);
        }
    }
}
