//! Reports the state of one replica and its transfers.

use rkv_messages::message::{
    HintReport, RepairReport, ReplicaReport, Report, TransferKind, TransferReport,
};
use rkv_ring::NodeName;
use rkv_ring::handoff::PAUSED;

use super::Actor;
use crate::handoff::source::Stage;
use crate::phase::Phase;
use crate::repair::anti_entropy::Exchange;
use crate::transfer::progress::{Amount, Progress};
use crate::view::View;

/// Builds the part of the report that describes one replica.
pub(crate) struct Reporter<'a> {
    pub(crate) view: &'a View,
    pub(crate) actor: &'a Actor,
    pub(crate) now_ms: u64,
}

impl Reporter<'_> {
    fn is_paused(&self) -> bool {
        self.view.ring().handoff.paused
    }

    /// Adds the replica to `report`. Reads only existing counters, so the actor is locked briefly.
    pub(crate) fn all(&self, has_entries: bool, report: &mut Report) {
        // Includes the highest timestamp that the replica may have lost.
        report.newest = report.newest.max(self.actor.newest());
        self.add_replica(report);
        // A service without entries is never transferred.
        if has_entries {
            let replica = &self.actor.replica;
            let with_data = replica.live() + replica.parts();
            // During the count of a flush, the totals still include the flushed entries.
            if replica.is_counted() {
                report.traces += replica.totals().entries.saturating_sub(with_data);
            }
            self.hints(report);
            report.transfers.extend(self.outgoing_handoff());
            report.transfers.extend(self.draining());
            report.transfers.extend(self.catch_up());
            report.transfers.extend(self.exchange());
            report.transfers.extend(self.backfill());
            report.is_backfilled &= self.actor.backfill.is_complete(self.view);
        }
    }

    fn add_replica(&self, report: &mut Report) {
        if self.actor.phase != Phase::Absent {
            report.copies.push(ReplicaReport {
                copy: self.actor.id,
                state: self.actor.state(),
                totals: self.actor.replica.totals(),
                live: self.actor.replica.live(),
                ending: self.actor.replica.ending(),
                elsewhere: self.actor.replica.elsewhere(),
                removals: self.actor.replica.removal_slots(),
                whole: self.actor.is_whole(),
                counting: !self.actor.replica.are_keys_counted(),
                asked: self.actor.counters.commands_handled,
            });
        }
    }

    /// Returns a report of a transfer to `to` with no progress.
    fn transfer(&self, kind: TransferKind, to: &NodeName) -> TransferReport {
        let totals = self.actor.replica.totals();
        TransferReport {
            kind,
            copy: self.actor.id,
            from: self.view.me().clone(),
            to: to.clone(),
            active: false,
            settled: false,
            keys_done: 0,
            keys_total: totals.entries,
            bytes_done: 0,
            bytes_total: totals.bytes,
            keys_per_s: 0,
            waiting_for: None,
            last_error: None,
        }
    }

    /// Reports the hints, and one transfer per recipient.
    fn hints(&self, report: &mut Report) {
        let replica = &self.actor.replica;
        if replica.hints() == 0 {
            return;
        }
        let owners = self.view.owners_of(self.actor.id);
        let mut targets = replica.hint_counts().targets(self.view.id(), &owners);
        targets.remove(self.view.me());
        for (to, amount) in &targets {
            report.transfers.push(self.hinted(to, *amount));
        }
        report.hints.push(HintReport {
            copy: self.actor.id,
            keys: replica.hints(),
            waiting_for: targets.into_keys().collect(),
        });
    }

    fn hinted(&self, to: &NodeName, left: Amount) -> TransferReport {
        let drain = self.actor.hint_delivery.drain();
        let progress = drain.and_then(|drain| drain.progress(to));
        let done = progress.map(Progress::done).unwrap_or_default();
        let up = self.view.is_up(to);
        TransferReport {
            active: drain.is_some()
                && up
                && !self.is_paused()
                && !self.actor.hint_delivery.waits_for_permit(self.now_ms),
            keys_total: left.entries + done.entries,
            bytes_total: left.bytes + done.bytes,
            waiting_for: match drain {
                _ if !up => Some(format!("{to}, which is not reachable")),
                _ if self.is_paused() => Some(PAUSED.to_owned()),
                _ if self.actor.hint_delivery.waits_for_permit(self.now_ms) => {
                    Some("a transfer slot (transfers.limit)".to_owned())
                }
                None => Some("the next round of hints".to_owned()),
                Some(_) => None,
            },
            last_error: self.actor.hint_delivery.trouble().cloned(),
            ..with_progress(
                self.transfer(TransferKind::Hinted, to),
                done,
                rate(progress, self.now_ms),
            )
        }
    }

    /// Reports the outgoing handoff that the ring lists for this replica.
    fn outgoing_handoff(&self) -> Option<TransferReport> {
        let handoff = self.view.ring().moves.get(&self.actor.id.partition)?;
        if !self.view.hands_off(handoff, self.actor.id.service) {
            return None;
        }
        let (stage, backoff) = (self.actor.source.stage(), self.actor.source.backoff());
        let waiting_for = match (stage, &self.actor.phase) {
            (Some(Stage::Ready), _) => Some("the next epoch".to_owned()),
            _ if self.is_paused() => Some(PAUSED.to_owned()),
            (Some(_), _) => None,
            (None, Phase::CatchingUp { .. }) => Some("the source to catch up".to_owned()),
            (None, _) if !self.view.is_up(&handoff.to) => {
                Some(format!("{}, which is not reachable", handoff.to))
            }
            (None, _) if backoff.full().is_some() => backoff.full().cloned(),
            (None, _) if backoff.is_refused() => Some(format!("{} to be ready", handoff.to)),
            (None, _) => Some("a transfer slot (transfers.limit)".to_owned()),
        };
        let totals = self.actor.replica.totals();
        let (done, per_s) = self.actor.source.progress(totals, self.now_ms);
        Some(TransferReport {
            active: stage.is_some_and(|stage| stage == Stage::Ready || !self.is_paused()),
            waiting_for,
            last_error: backoff.trouble().cloned(),
            ..with_progress(
                self.transfer(TransferKind::Ownership, &handoff.to),
                done,
                per_s,
            )
        })
    }

    /// Reports a replica that this node no longer owns and has not dropped yet.
    fn draining(&self) -> Option<TransferReport> {
        let Phase::Draining { to } = &self.actor.phase else {
            return None;
        };
        let owners = self.view.ring().row(self.actor.id.partition);
        let to = to.as_ref().or(owners.first())?;
        let leaving = &self.actor.leaving;
        let transfer = self.transfer(TransferKind::Ownership, to);
        let (done, per_s, waiting_for) = if leaving.proven || self.actor.is_deleting() {
            let all = Amount {
                entries: transfer.keys_total,
                bytes: transfer.bytes_total,
            };
            match self.actor.is_deleting() {
                true => (all, 0, "the deletion of its entries"),
                false => (all, 0, "the grace period (transfers.grace_s)"),
            }
        } else {
            // The slowest exchange determines the progress.
            let last = leaving.proofs.iter().map(|proof| &proof.progress);
            let last = last.min_by_key(|progress| progress.done().entries);
            let done = last.map(Progress::done).unwrap_or_default();
            let per_s = rate(last, self.now_ms);
            let waiting_for = match self.is_paused() {
                true => PAUSED,
                false if self.view.others_of(self.actor.id).is_empty() => {
                    "an owner that runs this service"
                }
                false => "the new owner to confirm all entries",
            };
            (done, per_s, waiting_for)
        };
        Some(TransferReport {
            active: !leaving.proofs.is_empty() && !self.is_paused(),
            settled: true,
            waiting_for: Some(waiting_for.to_owned()),
            last_error: leaving.proofs.iter().find_map(|d| d.trouble.clone()),
            ..with_progress(transfer, done, per_s)
        })
    }

    /// Reports a replica that is catching up.
    fn catch_up(&self) -> Option<TransferReport> {
        if !self.actor.needs_catch_up(self.view) {
            return None;
        }
        let transfer = self.transfer(TransferKind::Repair, self.view.me());
        let Some(exchange) = self.actor.catching_up_with() else {
            let waiting_for = match self.is_paused() {
                true => format!("hints that its peers may hold ({PAUSED})"),
                false => "its peers to reply".to_owned(),
            };
            return Some(TransferReport {
                waiting_for: Some(waiting_for),
                ..transfer
            });
        };
        Some(TransferReport {
            from: exchange.with.clone(),
            to: transfer.to,
            ..self.running(exchange)
        })
    }

    /// Reports an exchange in progress as a transfer to its peer.
    fn running(&self, exchange: &Exchange) -> TransferReport {
        let transfer = self.transfer(TransferKind::Repair, &exchange.with);
        let per_s = exchange.progress.entries_per_s(self.now_ms);
        TransferReport {
            active: true,
            last_error: exchange.trouble.clone(),
            ..with_progress(transfer, exchange.progress.done(), per_s)
        }
    }

    /// Reports the entries that another owner needs because a keyspace's n is changing.
    fn backfill(&self) -> Option<TransferReport> {
        let backfill = &self.actor.backfill;
        let Some(exchange) = backfill.exchange().filter(|_| !self.is_paused()) else {
            let to = backfill.next_peer()?;
            let waiting_for = match self.view.is_up(to) {
                _ if self.is_paused() => PAUSED.to_owned(),
                true => format!("anti-entropy with {to} to start"),
                false => format!("{to}, which is not reachable"),
            };
            return Some(TransferReport {
                waiting_for: Some(waiting_for),
                ..self.transfer(TransferKind::Repair, to)
            });
        };
        Some(self.running(exchange))
    }

    /// Reports an exchange that an operator requested or that found differences. Routine exchanges
    /// between equal replicas are omitted.
    fn exchange(&self) -> Option<TransferReport> {
        let repair = &self.actor.repair;
        let waits = || {
            repair
                .requested()
                .first()
                .filter(|_| repair.exchange().is_none())
        };
        match repair.exchange().filter(|_| repair.should_report()) {
            Some(exchange) => Some(self.running(exchange)),
            None => waits().map(|to| TransferReport {
                waiting_for: Some(format!("anti-entropy with {to} to start")),
                last_error: repair.last_error(),
                ..self.transfer(TransferKind::Repair, to)
            }),
        }
    }
}

fn rate(progress: Option<&Progress>, now_ms: u64) -> u64 {
    progress.map_or(0, |progress| progress.entries_per_s(now_ms))
}

/// Sets the progress of `transfer`, and raises its totals if the progress exceeds them.
fn with_progress(transfer: TransferReport, done: Amount, keys_per_s: u64) -> TransferReport {
    TransferReport {
        keys_done: done.entries,
        keys_total: transfer.keys_total.max(done.entries),
        bytes_done: done.bytes,
        bytes_total: transfer.bytes_total.max(done.bytes),
        keys_per_s,
        ..transfer
    }
}

/// Returns the state of anti-entropy with the owners `others`.
pub(crate) fn repair_report(actor: &Actor, others: &[NodeName]) -> RepairReport {
    let repair = &actor.repair;
    let exchanged_ms = |node| repair.exchanged_ms(node);
    let all: Option<Vec<u64>> = others.iter().map(exchanged_ms).collect();
    RepairReport {
        copy: actor.id,
        state: actor.state(),
        exchanged_ms: all.and_then(|times| times.into_iter().min()),
        repaired: actor.counters.repairs,
        divergence: repair.divergence(),
        with: repair.exchange().map(|exchange| exchange.with.clone()),
        asked_for: repair.requested().iter().cloned().collect(),
        last_error: repair.last_error(),
    }
}
