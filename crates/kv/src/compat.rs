//! Deprecated names of released items.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use rkv_messages::message::{Command, Envelope, Message, Report, ServiceId};
use rkv_messages::service::CallScope;
use rkv_quorum::object::{Collection, Object};
use rkv_quorum::outcome::{GetOutcome, PutOutcome};
use rkv_quorum::policy::{GetOptions, PutOptions};
use rkv_ring::cluster::GossipState;
use rkv_ring::{Incarnation, NodeName, Partition, Slot};
use rkv_storage::Error;

use crate::cluster::repair::{ByNode, RepairRequest};
use crate::collections::{
    Change, Changed, ElementFold, ElementSelection, Folded, IncrementResult, KeyRead, KeyType,
    Sibling, Siblings,
};
use crate::coordinate::{Coordinator, Now, Reply, VnodeCommand};
use crate::listing::key_count::KeyActivity;
use crate::listing::scan::Page;
use crate::metrics::{Metrics, Op, RequestResult};
use crate::service::coverage::{PageQuery, PageResult};
use crate::{
    Done, EachResult, ExpiryChange, ExpiryOutcome, Keyspace, KeyspaceTable, KvError, Located,
    NodeCore, PendingFlush, ReplicaView, SenderStatus, Write,
};

#[doc(hidden)]
pub use crate::cluster::flush;
#[doc(hidden)]
pub use crate::cluster::repair;
#[doc(hidden)]
pub use crate::listing::key_count;
#[doc(hidden)]
pub use crate::listing::scan;
#[doc(hidden)]
pub use crate::metrics::per_thread;
#[doc(hidden)]
pub use crate::service::coverage;

rkv_ring::renamed!(type Bounds => NodeLimits in crate);
rkv_ring::renamed!(type Ended => ExpiryOutcome in crate);
rkv_ring::renamed!(type Ending => ExpiryChange in crate);
rkv_ring::renamed!(type Engine => NodeCore in crate);

#[doc(hidden)]
pub use crate::SenderStatus as Heard;

#[doc(hidden)]
pub use crate::PendingFlush as Landing;

#[doc(hidden)]
pub use crate::StringMode as Strings;

#[doc(hidden)]
pub use crate::Environment as Surroundings;

#[doc(hidden)]
pub use crate::ExpiryCondition as When;

rkv_ring::renamed!(mod deadline => expire in crate);
rkv_ring::renamed!(mod engine => node_core in crate);
rkv_ring::renamed!(mod figures => metrics in crate);
rkv_ring::renamed!(mod parts => collections in crate);

/// Re-exported by `collections`.
pub(crate) mod collections_names {
    #[doc(hidden)]
    pub use crate::collections::IncrementResult as Added;

    rkv_ring::renamed!(type Held => KeyRead in crate::collections);
    rkv_ring::renamed!(const MOST_SIBLINGS: usize => MAX_SIBLINGS in crate::collections);

    #[doc(hidden)]
    pub use crate::collections::Replaces as Over;

    #[doc(hidden)]
    pub use crate::collections::CausalContext as Seen;

    #[doc(hidden)]
    pub use crate::collections::ElementSelection as Wanted;

    #[doc(hidden)]
    pub use crate::collections::KeyType as What;
}

/// Re-exported by `coordinate`.
pub(crate) mod coordinate_names {
    rkv_ring::renamed!(const MOST_REQUESTS: usize => MAX_REQUESTS in crate::coordinate);
    rkv_ring::renamed!(const MOST_REQUEST_BYTES: usize => MAX_REQUEST_BYTES in crate::coordinate);
    rkv_ring::renamed!(type Place => KeyLocation in crate::coordinate);
    rkv_ring::renamed!(type Question => VnodeCommand in crate::coordinate);
    rkv_ring::renamed!(type Times => RequestTiming in crate::coordinate);
}

/// Re-exported by `expire`.
pub(crate) mod expire_names {
    rkv_ring::renamed!(type Ended => ExpiryOutcome in crate::expire);
    rkv_ring::renamed!(type Ending => ExpiryChange in crate::expire);

    #[doc(hidden)]
    pub use crate::expire::ExpiryCondition as When;
}

/// Re-exported by `key_count`.
pub(crate) mod key_count_names {
    rkv_ring::renamed!(const MOST_KEYS: u32 => MAX_KEYS in crate::listing::key_count);
}

/// Re-exported by `keyspace`.
pub(crate) mod keyspace_names {
    #[doc(hidden)]
    pub use crate::keyspace::StringMode as Strings;
}

/// Re-exported by `metrics`.
pub(crate) mod metrics_names {
    rkv_ring::renamed!(type Durations => HistogramSnapshot in crate::metrics);

    #[doc(hidden)]
    pub use crate::metrics::RequestResult as End;

    rkv_ring::renamed!(type Figures => Metrics in crate::metrics);
}

/// Re-exported by `node_core`.
pub(crate) mod node_core_names {
    rkv_ring::renamed!(type Bounds => NodeLimits in crate);
    rkv_ring::renamed!(type Engine => NodeCore in crate::node_core);

    #[doc(hidden)]
    pub use crate::SenderStatus as Heard;

    #[doc(hidden)]
    pub use crate::Environment as Surroundings;
}

/// Re-exported by `repair`.
pub(crate) mod repair_names {
    rkv_ring::renamed!(type Ask => RepairRequest in crate::cluster::repair);
    rkv_ring::renamed!(type Told => RepairStatus in crate::cluster::repair);
}

/// Re-exported by `test_node`.
pub(crate) mod test_node_names {
    rkv_ring::renamed!(type NullWorld => TestEnvironment in crate::test_node);
}

type Fallible<T> = Done<Result<T, KvError>>;

/// Defines methods of [`NodeCore`] that call a method of one of its components.
macro_rules! forward {
    ($receiver:ty; $(
        fn $name:ident($($arg:ident: $type:ty),*) $(-> $output:ty)?
            => $($component:ident).+::$method:ident;
    )*) => {
        impl NodeCore {$(
            #[doc(hidden)]
            #[deprecated = concat!(
                "use `", $(stringify!($component), "().",)+ stringify!($method), "`"
            )]
            pub fn $name(self: $receiver, $($arg: $type),*) $(-> $output)? {
                self$(.$component())+.$method($($arg),*)
            }
        )*}
    };
}

forward! {
    &Self;
    fn clock_reading() -> u64 => clock::reading;
    fn drift() -> (i64, bool) => clock::drift;
    fn clock_ahead_ms() -> i64 => clock::ahead_ms;
    fn hears_clock(from: &NodeName, clock: u64) => clock::observe;
    fn hears(from: &NodeName, start: (Incarnation, u64), message: &Message) -> SenderStatus
        => peers::classify;
    fn hears_itself(from: &NodeName, incarnation: Incarnation, message: &Message) -> SenderStatus
        => peers::classify_verified;
    fn is_itself(node: &NodeName, incarnation: Incarnation, number: u64) -> bool
        => peers::verify_identity;
    fn awaited_newcomers() -> Vec<NodeName> => peers::awaited_newcomers;
    fn lost_lately(within_ms: u64) -> Vec<NodeName> => peers::recently_lost;
    fn tell_clock() => peers::probe_all;
    fn default_keyspace() -> &Keyspace => catalog::default_keyspace;
    fn keyspace(name: Option<&str>) -> Result<Arc<Keyspace>, KvError> => catalog::keyspace;
    fn keyspaces() -> Arc<KeyspaceTable> => catalog::table;
    fn has_keyspaces(table: &Arc<KeyspaceTable>) -> bool => catalog::is_current;
    fn in_flight() -> usize => coordinator::in_flight;
    fn in_flight_bytes() -> usize => coordinator::in_flight_bytes;
    fn figures() -> Metrics => coordinator.counters::read;
    fn count_requests(op: Op, result: RequestResult, count: u64, us: Option<u64>)
        => coordinator.counters::record_requests;
    fn reports(timeout_ms: u64, done: Done<BTreeMap<NodeName, Report>>) => queries::reports;
    fn mend(request: &RepairRequest, done: Done<ByNode>) => queries::repair;
    fn awaits_join() -> bool => join_gate::awaits_join;
    fn check_joined() -> Result<(), KvError> => join_gate::check_joined;
    fn asked() -> Option<String> => join_gate::contact;
    fn has_asked(member: Option<String>) => join_gate::set_contact;
    fn resume_join(contact: Option<String>, has_seeds: bool) => join_gate::resume;
    fn expect_join(is_expected: bool) => join_gate::set_expected;
    fn has_namesake(has: bool) => join_gate::set_name_taken;
    fn locate(keyspace: &Keyspace, key: &[u8]) -> Located => records::locate;
    fn landing() -> Option<PendingFlush> => records::pending_flush;
    fn land_at_once(pending: PendingFlush) -> Option<Result<(), Error>> => records::try_persist;
    fn get_at_once(
        keyspace: &Keyspace, key: &[u8], located: Option<Located>
    ) -> Option<Option<Object>> => records::get_inline;
    fn put_at_once(
        keyspace: &Keyspace, key: &[u8], located: Option<Located>, body: &Bytes,
        at_ms: Option<u64>
    ) -> bool => records::put_inline;
    fn replicas(keyspace: &Keyspace, key: &[u8], timeout_ms: u64, done: Fallible<Vec<ReplicaView>>)
        => records::inspect;
    fn get(keyspace: &Keyspace, key: &[u8], options: &GetOptions, done: Fallible<GetOutcome>)
        => keys::get;
    fn strong_mean_ttl_ms(name: &str) -> Option<u64> => key_counter::strong_mean_ttl_ms;
    fn strong_hashes_with_ttls(name: &str) -> Option<u64> => key_counter::strong_hashes_with_ttls;
}

forward! {
    &Arc<Self>;
    fn flush(keyspace: &Keyspace, done: Fallible<u64>) => flusher::flush;
    fn flush_all(done: Fallible<()>) => flusher::flush_all;
    fn land(pending: PendingFlush, done: impl FnOnce(Result<(), Error>) + Send + 'static)
        => records::persist;
    fn put(
        keyspace: &Keyspace, key: &[u8], write: Write, options: &PutOptions,
        done: Fallible<PutOutcome>
    ) => keys::put;
    fn end(
        keyspace: &Keyspace, key: &[u8], ending: ExpiryChange, options: &PutOptions,
        done: Fallible<ExpiryOutcome>
    ) => expiry::change;
    fn end_string(
        keyspace: &Keyspace, key: &[u8], ending: ExpiryChange, options: &PutOptions,
        done: Fallible<ExpiryOutcome>
    ) => expiry::change_string;
    fn parts(keyspace: &Keyspace, key: &[u8], selection: ElementSelection, done: Fallible<KeyRead>)
        => collection_reader::read;
    fn parts_named(
        keyspace: &Keyspace, key: &[u8], names: (Collection, Vec<Bytes>),
        done: Fallible<KeyRead>
    ) => collection_reader::read_named;
    fn what(keyspace: &Keyspace, key: &[u8], object: Option<&Object>, done: Fallible<KeyType>)
        => collection_reader::key_type;
    fn change_parts(
        keyspace: &Keyspace, key: &[u8], change: (Change, KeyRead), options: &PutOptions,
        done: Fallible<Changed>
    ) => collection_writer::apply;
    fn add(keyspace: &Keyspace, key: &[u8], by: i64, done: Fallible<IncrementResult>)
        => counters::add;
    fn get_siblings(keyspace: &Keyspace, key: &[u8], options: &GetOptions, done: Fallible<Siblings>)
        => siblings::get;
    fn put_sibling(
        keyspace: &Keyspace, key: &[u8], sibling: Sibling, options: &PutOptions,
        done: Fallible<PutOutcome>
    ) => siblings::put;
    fn size_known(keyspace: &Keyspace) -> (u64, u64) => key_counter::cached_count;
    fn strong_size_known(name: &str) -> (u64, u64) => key_counter::cached_strong_count;
    fn activity_of_peers() -> KeyActivity => key_counter::activity_of_peers;
    fn scan(keyspace: &Keyspace, position: u64, limit: u32, done: Fallible<Page>) => scanner::scan;
    fn random_key(keyspace: &Keyspace, done: Fallible<Option<Bytes>>) => scanner::random_key;
    fn keys_in_slot(keyspace: &Keyspace, slot: Slot, limit: u32, done: Fallible<(u64, Vec<Bytes>)>)
        => scanner::keys_in_slot;
    fn ask_scoped(
        service: (ServiceId, Option<String>), key: &[u8], command: (Bytes, CallScope),
        timeout_ms: u64, done: Done<Option<(Partition, Reply)>>
    ) => services::call;
    fn ask_each(
        service: (ServiceId, String), command: (Bytes, Bytes), quorum: (Option<u8>, Option<u8>),
        timeout_ms: u64, done: Done<(Partition, EachResult)>
    ) => services::call_each;
    fn cover(query: PageQuery, timeout_ms: u64, done: Done<PageResult>) => services::cover;
    fn call_vnode(
        node: &NodeName, vnode: (ServiceId, Slot), command: (Command, Bytes),
        done: Done<Option<Reply>>
    ) => services::call_vnode;
}

#[doc(hidden)]
impl NodeCore {
    #[deprecated(note = "use `records().prefetch`")]
    pub fn expect<'a>(&self, located: impl Iterator<Item = &'a Located>) {
        self.records().prefetch(located);
    }

    #[deprecated(note = "use `records().prefetch_keys`")]
    pub fn expect_keys<'a>(&self, keys: impl Iterator<Item = &'a Bytes>) {
        self.records().prefetch_keys(keys);
    }

    #[deprecated(note = "use `collection_reader().fold`")]
    pub fn fold_parts<F: ElementFold>(
        self: &Arc<Self>,
        keyspace: &Keyspace,
        key: &[u8],
        fold: (Collection, F),
        done: Fallible<Folded<F>>,
    ) {
        self.collection_reader().fold(keyspace, key, fold, done);
    }

    #[deprecated(note = "use `key_counter().count`")]
    pub fn size(self: &Arc<Self>, keyspace: &Keyspace, done: Done<u64>) {
        let (counter, id) = (self.key_counter(), keyspace.id);
        counter.finished_counts(
            keyspace.defaults.n,
            Box::new(move |counts| done(counts.total(id).0)),
        );
    }

    #[deprecated(note = "use `services().call`")]
    pub fn ask(
        self: &Arc<Self>,
        service: ServiceId,
        key: &[u8],
        command: Bytes,
        timeout_ms: u64,
        done: Done<Option<(Partition, Reply)>>,
    ) {
        let command = (command, CallScope::default());
        self.services()
            .call((service, None), key, command, timeout_ms, done);
    }

    #[deprecated(note = "use `services().call`")]
    pub fn ask_named(
        self: &Arc<Self>,
        service: (ServiceId, Option<String>),
        key: &[u8],
        command: Bytes,
        timeout_ms: u64,
        done: Done<Option<(Partition, Reply)>>,
    ) {
        let command = (command, CallScope::default());
        self.services()
            .call(service, key, command, timeout_ms, done);
    }
}

impl NodeCore {
    rkv_ring::renamed!(fn take_in(from: &NodeName, envelope: Envelope) => dispatch);
    rkv_ring::renamed!(fn facts(node: &NodeName, state: GossipState) => observe_gossip);
    #[doc(hidden)]
    #[deprecated(note = "`tick` runs the background work")]
    #[allow(deprecated)]
    pub fn resume_transfers(&self) -> bool {
        self.host().resume_transfers()
    }

    #[doc(hidden)]
    #[deprecated(note = "`tick` runs the background work")]
    #[allow(deprecated)]
    pub fn go_on(&self) -> bool {
        self.resume_transfers()
    }
}

impl Coordinator {
    rkv_ring::renamed!(
        fn ask(to: &NodeName, call: VnodeCommand, now: Now, done: Done<Option<Reply>>) => call_owner
    );
}

impl crate::service::ServiceRouter {
    #[doc(hidden)]
    #[deprecated(note = "use `route`")]
    pub fn call_with(
        self: &Arc<Self>,
        (service, name): (ServiceId, Option<String>),
        key: &[u8],
        (command, scope): (Bytes, CallScope),
        extras: rkv_messages::service::CallExtras,
        timeout_ms: u64,
        done: Done<Option<(Partition, Reply)>>,
    ) {
        let key = Bytes::copy_from_slice(key);
        let request = crate::service::RoutedCall {
            service,
            name,
            key,
            command,
            scope,
            extras,
            timeout_ms,
        };
        self.route(request, done);
    }
}
