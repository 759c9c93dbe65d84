//! Keeps a location to one writer, although a clone has the same cluster ID as its original.
//!
//! **Invariant:** a node starts a write or a deletion only within seconds of reading a heartbeat of
//! its own cluster. It replaces another writer's heartbeat only after watching it stay unchanged,
//! and never after seeing it change. No clocks are compared, and no write is conditional. Two
//! writers that claim a location at once can therefore overlap briefly, which `history` detects.
//! A clone also needs an operator's agreement: see [`succession`].

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::lock::Mutex;

use crate::error::{BackupError, Result};
use crate::heartbeat::{self, Heartbeat};
use crate::host::Host;
use crate::{Store, catalog, object, succession};

/// The time for which a reading of the heartbeat is reused.
const VALID_MS: u64 = 3_000;

/// The stored heartbeat, with its nonce.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Sighting {
    #[default]
    Absent,
    Own(u32),
    Foreign(u32),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Held,
    /// The node may write once it has stored a heartbeat.
    Renew,
    /// The other writer has stopped. The node stores a heartbeat, and then looks again.
    TakeOver,
    Wait,
    /// Another writer has been seen alive.
    Rival,
}

/// Decides from successive readings of the heartbeat whether this cluster may write.
#[derive(Debug, Default)]
struct Observer {
    /// The last reading, and the time since which all readings have been the same.
    unchanged: Option<(Sighting, u64)>,
    /// The last nonce of another writer, since this cluster last held the lease.
    foreign: Option<u32>,
    has_rival: bool,
}

/// Returns the time without a heartbeat after which its writer counts as stopped.
fn expiry_ms(interval_ms: u64) -> u64 {
    2 * interval_ms + heartbeat::INTERVAL_MS
}

impl Observer {
    fn step(&mut self, now_ms: u64, sighting: Sighting, interval_ms: u64) -> Verdict {
        self.unchanged.take_if(|it| it.0 != sighting);
        let age_ms = now_ms - self.unchanged.get_or_insert((sighting, now_ms)).1;
        match sighting {
            Sighting::Own(_) => (self.foreign, self.has_rival) = (None, false),
            Sighting::Foreign(nonce) => {
                self.has_rival |= self.foreign.replace(nonce).is_some_and(|it| it != nonce);
            }
            Sighting::Absent => {}
        }
        match self.foreign {
            Some(_) if self.has_rival => Verdict::Rival,
            Some(_) if age_ms < expiry_ms(interval_ms) => Verdict::Wait,
            Some(_) => Verdict::TakeOver,
            // The housekeeping may have no node, or one with an older release.
            None if sighting == Sighting::Absent || age_ms > interval_ms * 4 / 3 => Verdict::Renew,
            None => Verdict::Held,
        }
    }
}

/// One node's view of the lease.
pub(crate) struct Lease {
    host: Arc<dyn Host>,
    store: Store,
    state: Mutex<State>,
    forgets_rival: AtomicBool,
}

#[derive(Default)]
struct State {
    observer: Observer,
    /// The last intact heartbeat.
    heartbeat: Heartbeat,
    /// The last verdict, and the time until which it applies.
    verdict: Option<(Verdict, u64)>,
}

impl Lease {
    pub(crate) fn new(host: Arc<dyn Host>, store: Store) -> Lease {
        Lease {
            host,
            store,
            state: Mutex::default(),
            forgets_rival: AtomicBool::new(false),
        }
    }

    /// Fails unless this cluster may write now.
    pub(crate) async fn confirm(&self) -> Result<()> {
        self.acquire(&mut *self.state.lock().await).await
    }

    /// Stores the next heartbeat, if this cluster may write.
    pub(crate) async fn renew(&self, update: impl FnOnce(&mut Heartbeat)) -> Result<()> {
        let mut state = self.state.lock().await;
        self.acquire(&mut state).await?;
        update(&mut state.heartbeat);
        self.write(&mut state.heartbeat).await
    }

    /// Allows taking over from a writer that was seen alive, once it has stopped.
    pub(crate) fn forget_rival(&self) {
        self.forgets_rival.store(true, Ordering::Relaxed);
    }

    /// Returns whether a heartbeat is from a clone. Fails if it has another cluster ID.
    pub(crate) fn is_foreign(&self, heartbeat: &Heartbeat) -> Result<bool> {
        match heartbeat.cluster == self.host.cluster().to_string() {
            true => Ok(heartbeat.writers.is_disjoint(&self.host.writers())),
            false => Err(catalog::other_cluster(&self.store)),
        }
    }

    /// Returns whether a heartbeat is too recent for a takeover, if the clocks are right.
    pub(crate) fn is_recent(&self, heartbeat: &Heartbeat) -> bool {
        self.host.wall_ms().abs_diff(heartbeat.unix_ms)
            < expiry_ms(heartbeat::max_interval_ms(&self.store))
    }

    /// Returns the error for a location whose heartbeat is foreign.
    pub(crate) fn conflict(&self) -> BackupError {
        BackupError::Refused(format!(
            "{} has another writer with this cluster's ID, such as a clone or the original of its \
             data directories, so this cluster uploads nothing. If this cluster is to replace \
             it, stop the other and run `rkv backup --continuous start` a minute later; otherwise \
             set another backup.url",
            self.store.location()
        ))
    }

    async fn acquire(&self, state: &mut State) -> Result<()> {
        let now_ms = self.host.now_ms();
        // A write below an unmounted directory would succeed, on the local disk.
        state
            .verdict
            .take_if(|it| it.1 <= now_ms || it.0 == Verdict::Held && self.store.is_directory());
        if state.verdict.is_none() {
            let verdict = self.observe(state).await;
            // An outage of the store also silences a live writer.
            let verdict = verdict.inspect_err(|_| state.observer.unchanged = None)?;
            state.verdict = Some((verdict, now_ms + VALID_MS));
        }
        match state.verdict {
            Some((Verdict::Held, _)) => Ok(()),
            _ => Err(self.conflict()),
        }
    }

    async fn observe(&self, state: &mut State) -> Result<Verdict> {
        if self.forgets_rival.swap(false, Ordering::Relaxed) {
            state.observer.has_rival = false;
        }
        let started_ms = self.host.now_ms();
        let stored = Heartbeat::read(&self.store).await?;
        let sighting = match &stored {
            Some(it) if self.is_foreign(it)? => Sighting::Foreign(it.nonce),
            Some(it) => Sighting::Own(it.nonce),
            None => {
                catalog::check_owner(&self.store, self.host.cluster()).await?;
                Sighting::Absent
            }
        };
        if let Some(stored) = stored {
            state.heartbeat = stored;
        }
        let verdict = state.observer.step(
            started_ms,
            sighting,
            heartbeat::max_interval_ms(&self.store),
        );
        if verdict == Verdict::TakeOver {
            if !succession::may_take_over(&*self.host, &state.heartbeat).await {
                return Ok(Verdict::Wait);
            }
            // That check can take long enough for the other writer to return.
            let latest = Heartbeat::read(&self.store).await?;
            if latest.is_some_and(|latest| latest.nonce != state.heartbeat.nonce) {
                return Ok(Verdict::Wait);
            }
        }
        if matches!(verdict, Verdict::Renew | Verdict::TakeOver) {
            self.write(&mut state.heartbeat).await?;
        }
        Ok(if verdict == Verdict::Renew {
            Verdict::Held
        } else {
            verdict
        })
    }

    async fn write(&self, heartbeat: &mut Heartbeat) -> Result<()> {
        let host = &self.host;
        (heartbeat.cluster, heartbeat.writers) = (host.cluster().to_string(), host.writers());
        heartbeat.directories = host.directories();
        (heartbeat.nonce, heartbeat.unix_ms) = (host.random(), host.wall_ms());
        object::write(&self.store, heartbeat::NAME, object::encode_json(heartbeat)).await
    }
}

#[cfg(test)]
mod tests {
    use super::Sighting::{Absent, Foreign, Own};
    use super::Verdict::{Held, Renew, Rival, TakeOver, Wait};
    use super::*;

    #[test]
    fn only_a_writer_that_was_never_seen_alive_is_replaced() {
        let mut observer = Observer::default();
        for (now_s, sighting, verdict) in [
            (0, Absent, Renew),
            (1, Own(1), Held),
            (40, Own(1), Renew),
            (50, Foreign(2), Wait),
            (104, Foreign(2), Wait),
            (105, Foreign(2), TakeOver),
            (110, Own(3), Held),
            (120, Foreign(4), Wait),
            (125, Absent, Wait),
            (130, Foreign(5), Rival),
            (900, Foreign(5), Rival),
            (910, Absent, Rival),
        ] {
            assert_eq!(
                observer.step(now_s * 1_000, sighting, 25_000),
                verdict,
                "{now_s}"
            );
        }
    }
}
