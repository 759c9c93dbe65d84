//! Deprecated names of released items.

use std::sync::LazyLock;

use crate::transfer::permits::{TransferPermit, TransferPermits};

#[doc(hidden)]
pub use crate::BootKind as Beginning;
#[doc(hidden)]
pub use crate::handoff::hint_drain;
#[doc(hidden)]
pub use crate::handoff::source as handoff_out;
#[doc(hidden)]
pub use crate::handoff::target as handoff_in;
#[doc(hidden)]
pub use crate::repair::anti_entropy;
#[doc(hidden)]
pub use crate::repair::catch_up;
#[doc(hidden)]
pub use crate::repair::merkle_diff;
#[doc(hidden)]
pub use crate::repair::range_diff;
#[doc(hidden)]
pub use crate::replica_store::hint;
#[doc(hidden)]
pub use crate::replica_store::mask;
#[doc(hidden)]
pub use crate::service as vnode;
#[doc(hidden)]
pub use crate::service::handler;
#[doc(hidden)]
pub use crate::service::partition_reader;
#[doc(hidden)]
pub use crate::service::ping;
#[doc(hidden)]
pub use crate::transfer::budget;
#[doc(hidden)]
pub use crate::transfer::permits as transfer_limits;
#[doc(hidden)]
pub use crate::transfer::progress;

/// The limiter that the scheduler of background work has replaced.
#[doc(hidden)]
#[allow(deprecated, clippy::unused_self, missing_docs)]
pub mod throttle {
    /// Never defers anything.
    #[deprecated(note = "handoffs run in slices of background work")]
    #[derive(Debug, Default)]
    #[non_exhaustive]
    pub struct Throttle;

    impl Throttle {
        pub fn record_request(&self) {}

        pub fn asked(&self) {}

        pub fn is_asked(&self, _now_ms: u64) -> bool {
            false
        }

        pub fn page_entries(&self, _now_ms: u64, max_entries: usize) -> usize {
            max_entries
        }

        pub fn allows(&self, _now_ms: u64) -> bool {
            true
        }

        pub fn lend(&self, _now_ms: u64) {}

        pub fn spend(&self, _now_ms: u64, _us: u64) {}

        pub fn take_put_off(&self) -> bool {
            false
        }
    }
}

/// Returns the value of `Cx::sweeps`.
pub(crate) fn unused_limits() -> &'static crate::Limits {
    static LIMITS: LazyLock<crate::Limits> = LazyLock::new(|| crate::Limits::new(1));
    &LIMITS
}

rkv_ring::renamed!(type Cut => FlushFilter in crate);

#[doc(hidden)]
pub use crate::ElementAction as Fate;

rkv_ring::renamed!(type Known => WriteMeta in crate);
rkv_ring::renamed!(type Nature => EntryMeta in crate);
rkv_ring::renamed!(type Offered => ServiceNames in crate);

#[doc(hidden)]
pub use crate::HostEvents as Upward;

rkv_ring::renamed!(type Weighed => SizedMeta in crate);
rkv_ring::renamed!(mod compare => anti_entropy in crate::repair);
rkv_ring::renamed!(mod figures => metrics in crate);
rkv_ring::renamed!(mod holding => replica_store in crate);

#[doc(hidden)]
#[deprecated(note = "use `transfer_limits`")]
pub mod places {
    pub use crate::transfer::permits::*;
}

rkv_ring::renamed!(mod stretch => range_diff in crate::repair);
rkv_ring::renamed!(mod survey => merkle_diff in crate::repair);
rkv_ring::renamed!(mod trial => test_ring in crate);

/// Re-exported by `actor`.
pub(crate) mod actor_names {
    rkv_ring::renamed!(type Asked => Request in crate::actor);
    rkv_ring::renamed!(type Lift => ImportOptions in crate::actor);
    rkv_ring::renamed!(type QuietAt => BarrierTime in crate::actor);
}

/// Re-exported by `anti_entropy`.
pub(crate) mod anti_entropy_names {
    #[doc(hidden)]
    pub use crate::repair::anti_entropy::ExchangeMode as Aim;

    rkv_ring::renamed!(type Comparison => Exchange in crate::repair::anti_entropy);
}

/// Re-exported by `hint`.
pub(crate) mod hint_names {
    rkv_ring::renamed!(type Addressed => HintCounts in crate::replica_store::hint);
}

/// Re-exported by `host`.
pub(crate) mod host_names {
    #[doc(hidden)]
    pub use crate::host::BootKind as Beginning;

    #[doc(hidden)]
    pub use crate::host::HostEvents as Upward;
}

/// Re-exported by `merkle_diff`.
pub(crate) mod merkle_diff_names {
    rkv_ring::renamed!(const MOST_SPANS: usize => MAX_SPANS in crate::repair::merkle_diff);
    rkv_ring::renamed!(type Survey => MerkleDiff in crate::repair::merkle_diff);
}

/// Re-exported by `metrics`.
pub(crate) mod metrics_names {
    rkv_ring::renamed!(type Figures => Metrics in crate::metrics);
}

/// Re-exported by `range_diff`.
pub(crate) mod range_diff_names {
    rkv_ring::renamed!(type Found => RangeDiff in crate::repair::range_diff);

    #[doc(hidden)]
    #[deprecated(note = "use `MAX_RANGE_ENTRIES`")]
    pub const STRETCH_ENTRIES: usize = crate::repair::range_diff::MAX_RANGE_ENTRIES;

    rkv_ring::renamed!(type Stretch => RangeRequest in crate::repair::range_diff);
}

/// Re-exported by `replica_store`.
pub(crate) mod replica_store_names {
    rkv_ring::renamed!(type Holding => ReplicaStore in crate::replica_store);
    rkv_ring::renamed!(const MAILBOX: usize => MAX_QUEUED_WRITES in crate::replica_store);
}

/// Re-exported by `test_ring`.
pub(crate) mod test_ring_names {
    rkv_ring::renamed!(type OnItsWay => InFlightMessage in crate::test_ring);
    rkv_ring::renamed!(type Trial => TestRing in crate::test_ring);
}

/// Re-exported by `transfer_limits`.
pub(crate) mod transfer_limits_names {
    rkv_ring::renamed!(type Place => TransferPermit in crate::transfer::permits);
    rkv_ring::renamed!(type Places => TransferPermits in crate::transfer::permits);

    #[doc(hidden)]
    #[deprecated(note = "use `SMALL_HANDOFFS_PER_PERMIT`")]
    pub const SMALL_AT_ONCE: usize = crate::transfer::permits::SMALL_HANDOFFS_PER_PERMIT;

    rkv_ring::renamed!(const SMALL_BYTES: u64 => MAX_SMALL_BYTES in crate::transfer::permits);

    #[doc(hidden)]
    pub use crate::transfer::permits::TransferClass as Turn;
}

/// Re-exported by `view`.
pub(crate) mod view_names {
    rkv_ring::renamed!(type Offered => ServiceNames in crate::view);
}

/// Re-exported by `vnode`.
pub(crate) mod vnode_names {
    rkv_ring::renamed!(type Cut => FlushFilter in crate::service);

    #[doc(hidden)]
    pub use crate::service::ElementAction as Fate;

    #[doc(hidden)]
    #[deprecated(note = "use `EntryLookup`")]
    pub type Held<'a> = crate::service::EntryLookup<'a>;

    rkv_ring::renamed!(type Known => WriteMeta in crate::service);

    #[doc(hidden)]
    #[deprecated(note = "use `BorrowedLookup`")]
    pub type Look<'a> = crate::service::BorrowedLookup<'a>;

    rkv_ring::renamed!(type Nature => EntryMeta in crate::service);
    rkv_ring::renamed!(type Weighed => SizedMeta in crate::service);
}

/// The methods by which a scan of the whole replica rebuilt its time bounds.
mod time_bounds {
    use rkv_storage::Space;

    use crate::replica_store::ReplicaStore;
    use crate::replica_store::due::Due;

    impl ReplicaStore {
        #[doc(hidden)]
        #[deprecated(note = "the replica maintains its time bounds per slot")]
        pub fn forget_ends(&mut self) {
            self.due.clear(Due::Expiry);
        }

        #[doc(hidden)]
        #[deprecated(note = "the replica maintains its time bounds per slot")]
        pub fn note_end(&mut self, at_ms: Option<u64>) {
            self.note_everywhere(Due::Expiry, at_ms);
        }

        #[doc(hidden)]
        #[deprecated(note = "the replica maintains its time bounds per slot")]
        pub fn forget_traces(&mut self) {
            self.due.clear(Due::Tombstone);
        }

        #[doc(hidden)]
        #[deprecated(note = "the replica maintains its time bounds per slot")]
        pub fn note_trace(&mut self, at_ms: Option<u64>) {
            self.note_everywhere(Due::Tombstone, at_ms);
        }

        fn note_everywhere(&mut self, due: Due, at_ms: Option<u64>) {
            if let Some(at_ms) = at_ms {
                let (from, to) = self.range(Space::Data);
                self.due.note_range(due, (&from, &to), at_ms);
            }
        }
    }
}

impl crate::Host {
    #[doc(hidden)]
    #[deprecated(note = "`tick` runs the background work")]
    pub fn resume_transfers(&self) -> bool {
        self.run_slice() == crate::background::NextSlice::Soon
    }

    #[doc(hidden)]
    #[deprecated(note = "`tick` runs the background work")]
    pub fn go_on(&self) -> bool {
        self.run_slice() == crate::background::NextSlice::Soon
    }
}

impl TransferPermits {
    rkv_ring::renamed!(fn take_in(limit: usize) -> Option<TransferPermit> => take_incoming);
}

/// Re-exported by `handoff::target`.
pub(crate) mod handoff_target_names {
    rkv_ring::renamed!(type Mark => HandoffBarrier in crate::handoff::target);
}

impl crate::handoff::source::HandoffOut {
    #[doc(hidden)]
    #[deprecated(note = "use `barrier_checked`")]
    pub fn marked(&mut self, now_ms: u64, forwards: u64, equal: bool) -> Result<bool, String> {
        self.barrier_checked(now_ms, forwards, equal)
    }
}

impl crate::handoff::target::HandoffIn {
    rkv_ring::renamed!(fn took() -> (u64, u64) => stored_counts);

    #[doc(hidden)]
    #[deprecated(note = "use `buffer_message`")]
    pub fn came(&mut self, stream: crate::handoff::target::Stream, seq: u64, body: bytes::Bytes) {
        self.buffer_message(stream, seq, body);
    }

    #[doc(hidden)]
    #[deprecated(note = "use `release_permit`")]
    pub fn give_place_back(&mut self) {
        self.release_permit();
    }

    #[doc(hidden)]
    #[deprecated(note = "use `set_barrier`")]
    pub fn marked(&mut self, barrier: crate::handoff::target::HandoffBarrier) {
        self.set_barrier(barrier);
    }

    #[doc(hidden)]
    #[deprecated(note = "use `at_barrier`")]
    pub fn at_mark(&mut self, totals: rkv_messages::message::Totals) -> Option<(u64, bool)> {
        self.at_barrier(totals)
    }
}

/// The methods by which the host kept the node's alarms and health data.
mod host_status {
    use std::collections::BTreeMap;

    use rkv_messages::alarm::{Alarm, AlarmKind};
    use rkv_messages::message::{NodeHealth, StoreReport};
    use rkv_messages::redis::RedisReport;

    use crate::Host;
    use crate::status::{DiskSource, GroupsSource, HotKeysSource};

    macro_rules! moved {
        ($(fn $old:ident($($arg:ident: $type:ty),*) $(-> $output:ty)? => $part:ident::$new:ident;)+) => {
            impl Host {$(
                #[doc(hidden)]
                #[deprecated = concat!("use `", stringify!($part), "().", stringify!($new), "`")]
                pub fn $old(&self, $($arg: $type),*) $(-> $output)? {
                    self.$part().$new($($arg),*)
                }
            )+}
        };
    }

    moved! {
        fn troubled(cause: AlarmKind, description: String, remedy: &str) -> bool => alarms::raise;
        fn recovered(cause: AlarmKind) -> bool => alarms::clear;
        fn troubles() -> Vec<Alarm> => alarms::active;
        fn finds_itself(health: NodeHealth) => status::set_health;
        fn vitals() -> Option<NodeHealth> => status::health;
        fn knows_disk(source: DiskSource) => status::set_disk_source;
        fn knows_groups(source: GroupsSource) => status::set_groups_source;
        fn set_hot_keys_source(source: HotKeysSource) => status::set_hot_keys_source;
        fn set_certificate_expiry(unix_s: Option<u64>) => status::set_certificate_expiry;
        fn store_report() -> Option<StoreReport> => status::store_report;
        fn set_commit(commit: &'static str) => status::set_commit;
        fn commit() -> Option<&'static str> => status::commit;
        fn set_settings_report(settings: BTreeMap<String, String>) => status::set_settings_report;
        fn settings_report() -> BTreeMap<String, String> => status::settings_report;
        fn set_redis_report(report: RedisReport) => status::set_redis_report;
        fn add_warning(text: String) => status::add_warning;
        fn note(text: String) => status::add_warning;
    }

    impl Host {
        #[doc(hidden)]
        #[deprecated(note = "use `status().update_store_report`")]
        pub fn update_store_report<T>(&self, update: impl FnOnce(&mut StoreReport) -> T) -> T {
            self.status().update_store_report(update)
        }
    }
}

impl crate::Host {
    rkv_ring::renamed!(fn has_lost() => record_inline_failure);
    rkv_ring::renamed!(fn suspect(node: &rkv_ring::NodeName, up: bool) => set_liveness);
    rkv_ring::renamed!(fn clock_fits(fits: bool) => set_clock_agreement);
    rkv_ring::renamed!(fn is_drained() -> bool => is_empty);
}

impl crate::repair::catch_up::CatchUp {
    rkv_ring::renamed!(fn has_settled(now_ms: u64, view: &crate::View) -> bool => has_waited_for_peers);
}

impl crate::actor::Actor {
    rkv_ring::renamed!(fn is_restless() -> bool => has_background_work);
}

impl crate::replica_store::ReplicaStore {
    rkv_ring::renamed!(fn expect(key: &[u8]) => prefetch);
    rkv_ring::renamed!(fn is_place_of(key: &[u8]) -> bool => owns_key);
    rkv_ring::renamed!(fn is_leaving(key: &[u8]) -> bool => has_write_in_flight);
    rkv_ring::renamed!(fn addressed() -> &crate::replica_store::hint::HintCounts => hint_counts);

    #[doc(hidden)]
    #[deprecated(note = "use `record_inline_failure`")]
    pub fn has_lost(&mut self) {
        self.record_inline_failure();
    }

    rkv_ring::renamed!(
        fn leaving(space: rkv_storage::Space) -> Vec<(bytes::Bytes, bytes::Bytes)> => in_flight_puts
    );

    #[doc(hidden)]
    #[deprecated(note = "the actor counts its replica in slices")]
    pub fn doubt(&mut self, store: &dyn rkv_storage::Store, vnode: &dyn crate::Vnode) {
        #[allow(deprecated)]
        self.invalidate_totals(store, vnode);
    }
}

/// The methods that read or deleted a whole replica in one step.
mod whole_replica {
    use bytes::Bytes;
    use rkv_ring::FlushWatermarks;
    use rkv_storage::{Error, Space, Store};

    use crate::Vnode;
    use crate::effect::Effect;
    use crate::replica_store::{ReplicaStore, Write};

    impl ReplicaStore {
        fn finish_count(&mut self, store: &dyn Store, vnode: &dyn Vnode) {
            while !self.is_counted() && self.count_step(store, vnode).is_ok() {}
        }

        #[doc(hidden)]
        #[deprecated(note = "the actor counts its replica in slices")]
        pub fn invalidate_totals(&mut self, store: &dyn Store, vnode: &dyn Vnode) {
            self.request_recount();
            self.finish_count(store, vnode);
        }

        #[doc(hidden)]
        #[deprecated(note = "the actor counts its replica in slices")]
        pub fn keep_to(&mut self, floors: &FlushWatermarks, store: &dyn Store, vnode: &dyn Vnode) {
            self.apply_flush_watermarks(floors);
            self.finish_count(store, vnode);
        }

        #[doc(hidden)]
        #[deprecated(note = "the actor counts its replica in slices")]
        pub fn landed(
            &mut self,
            store: &dyn Store,
            vnode: &dyn Vnode,
            token: u64,
            result: &Result<(), Error>,
        ) {
            self.write_completed(token, result);
            self.finish_count(store, vnode);
        }

        #[doc(hidden)]
        #[deprecated(note = "the actor sweeps its replica in slices")]
        pub fn dead(
            &self,
            store: &dyn Store,
            space: Space,
            from: &Bytes,
            entries: usize,
            bytes: usize,
        ) -> Result<(Vec<Write>, Option<Bytes>), Error> {
            let page = self.stored(store, from, &self.range(space).1, entries, bytes)?;
            let mut writes = Vec::new();
            for (key, stored) in page.entries {
                writes.extend(self.sweep_entry(store, key, &stored)?);
            }
            Ok((writes, page.next))
        }

        #[doc(hidden)]
        #[deprecated(note = "the actor deletes its replica in slices")]
        pub fn drop_all(&mut self, space: Space, effects: &mut Vec<Effect>) -> u64 {
            let (token, (start, end)) = (self.begin_commit(), self.range(space));
            match space {
                Space::Data => self.entries_deleted(),
                _ => self.record_inline_failure(),
            }
            #[allow(deprecated)]
            effects.push(Effect::Drop { token, start, end });
            token
        }
    }
}
