//! Three feeds on real vnodes, with virtual time and an in-memory log. The vnodes exchange no
//! messages, so only the feeds move entries.

use std::task::{Context, Poll, Waker};

use rkv_changes::Endpoint;
use rkv_changes::protocol::{decode, encode};
use rkv_changes::quorum::{Append, Appended, Batch, LogState};
use rkv_kv::test_node::{self, TestNetwork};
use rkv_quorum::clock::{Clock, Timestamp};
use rkv_quorum::object::Object;
use rkv_ring::keyspace::{Keyspace, Rule};
use rkv_ring::quorum_log::Link;
use rkv_ring::{Member, Slot, Status};
use rkv_storage::{Space, StoreKey};

use super::*;

const NAMES: [&str; 3] = ["a", "b", "c"];
const STAGED: u32 = 2;

#[derive(Default)]
struct Shared {
    sleepers: Vec<(u64, oneshot::Sender<()>)>,
    in_transit: Vec<(NodeName, NodeName, Bytes)>,
    state: LogState,
    records: Vec<Batch>,
}

#[derive(Clone)]
struct Env(NodeName, Arc<TestNetwork>, Arc<Mutex<Shared>>);

impl Environment for Env {
    fn send(&self, to: &NodeName, body: Bytes) {
        self.2
            .lock()
            .in_transit
            .push((self.0.clone(), to.clone(), body));
    }

    fn sleep(&self, ms: u64) -> BoxFuture<'static, ()> {
        let (sender, receiver) = oneshot::channel();
        self.2.lock().sleepers.push((self.now_ms() + ms, sender));
        receiver.map(drop).boxed()
    }

    fn transport(&self, _: &str) -> Arc<dyn Transport> {
        Arc::new(self.clone())
    }

    fn leads(&self, _: &str) -> bool {
        self.0 == NodeName::from("a")
    }
}

impl Transport for Env {
    fn call(&self, _: Endpoint, _: u16, body: Bytes) -> Pending<'_, Bytes> {
        let Shared { state, records, .. } = &mut *self.2.lock();
        let append = decode::<Append>(&body[1..])
            .ok()
            .filter(|it| state.accepts(&it.action));
        let is_accepted = append.is_some();
        records.extend(append.and_then(|it| state.apply(it, 1_000_000 + self.now_ms())));
        let reply = encode(&Ok::<_, Error>(Appended {
            is_accepted,
            state: state.clone(),
        }));
        std::future::ready(Ok(reply)).boxed()
    }

    fn sleep(&self, ms: u64) -> BoxFuture<'_, ()> {
        Environment::sleep(self, ms)
    }

    fn now_ms(&self) -> u64 {
        self.1.now_ms()
    }
}

struct Site {
    network: Arc<TestNetwork>,
    shared: Arc<Mutex<Shared>>,
    feeds: [Arc<Feed>; 3],
    tasks: Mutex<Vec<BoxFuture<'static, ()>>>,
}

impl Site {
    fn start(fault: Fault) -> Site {
        let mut ring = test_node::single_node_ring("a", 8);
        for (incarnation, name) in [(2, "b"), (3, "c")] {
            ring.members
                .insert(name.into(), Member::for_test(incarnation, Status::Valid));
        }
        ring.rows.fill(NAMES.map(Into::into).to_vec());
        for (number, name, rule) in [
            (1, "default:log-0-1", Rule::Strong),
            (STAGED, "default:staged-2", Rule::Lww),
        ] {
            ring.keyspaces.0.insert(
                number,
                Keyspace {
                    name: name.to_owned(),
                    rule,
                    ..Keyspace::default()
                },
            );
        }
        ring.keyspaces
            .0
            .get_mut(&0)
            .unwrap()
            .properties
            .change_retention_s = Some(60);
        ring.change_log.quorum.enabled = true;
        let (network, shared) = (
            TestNetwork::with_virtual_time(),
            Arc::<Mutex<Shared>>::default(),
        );
        let feeds = NAMES.map(|name| {
            let (env, clock) = (
                Arc::new(network.attach(name.into())),
                Arc::new(Clock::new(1, 500)),
            );
            let (ring, store) = (Arc::new(ring.clone()), test_node::memory_store());
            let node = test_node::start(
                (name.into(), 1),
                ring,
                store,
                env,
                clock,
                Default::default(),
            );
            for other in NAMES.into_iter().filter(|it| *it != name) {
                node.suspect(&other.into(), true);
            }
            let env = Arc::new(Env(name.into(), network.clone(), shared.clone()));
            Feed::new(node.clone(), crate::local_replicas(node), env, fault)
        });
        let tasks = Mutex::new(feeds.clone().map(Feed::run).into());
        let site = Site {
            network,
            shared,
            feeds,
            tasks,
        };
        site.pass(200);
        site
    }

    fn step(&self) {
        self.network.advance(10);
        self.shared
            .lock()
            .sleepers
            .retain(|it| it.0 > self.network.now_ms());
        let messages = std::mem::take(&mut self.shared.lock().in_transit);
        for (from, to, body) in messages {
            let feed = self.feeds.iter().find(|it| *it.node().me() == to);
            feed.unwrap().receive(&from, body);
        }
        for (task, feed) in self.tasks.lock().iter_mut().zip(&self.feeds) {
            if self.network.now_ms().is_multiple_of(100) {
                feed.node().host().tick();
            }
            assert!(task.now_or_never().is_none());
        }
    }

    fn pass(&self, ms: u64) {
        (0..ms / 10).for_each(|_| self.step());
    }

    fn run<T>(&self, mut call: Pending<'_, T>) -> Result<T, Error> {
        for _ in 0..5_000 {
            if let Poll::Ready(result) = call.poll_unpin(&mut Context::from_waker(Waker::noop())) {
                return result;
            }
            self.step();
        }
        panic!("the call does not complete");
    }

    /// Stops the last running node, which the others do not detect.
    fn stop_one(&self) {
        self.tasks.lock().pop();
    }

    fn edit_ring(&self, edit: impl FnOnce(&mut Ring)) {
        let mut ring = Ring::clone(self.feeds[0].node().view().ring());
        edit(&mut ring);
        ring.epoch.0 += 1;
        for feed in &self.feeds {
            feed.node().host().adopt(Arc::new(ring.clone()));
        }
    }

    fn store(&self, nodes: &[usize], entries: &[Entry]) {
        for feed in nodes.iter().map(|it| &self.feeds[*it]) {
            let merge = feed
                .replicas
                .merge(feed.node().view().id(), entries.to_vec(), Vec::new());
            assert_eq!(self.run(merge), Ok(Vec::new()));
        }
    }

    fn stored(&self, node: usize, key: &Bytes) -> Vec<Entry> {
        let feed = &self.feeds[node];
        self.run(
            feed.replicas
                .read(feed.node().view().id(), vec![key.clone()]),
        )
        .unwrap()
        .0
    }

    fn logged(&self) -> Vec<Entry> {
        self.shared
            .lock()
            .records
            .iter()
            .flat_map(|it| it.entries.clone())
            .collect()
    }
}

fn entry(keyspace: u32, name: &str, time: u64) -> Entry {
    let key = StoreKey::entry(
        Space::Data,
        1,
        Slot::of(name.as_bytes()).0,
        keyspace,
        name.as_bytes(),
    );
    let object = Object::value(Timestamp::last_of(time), "v".into());
    (key, object.encode().into())
}

#[test]
fn write_is_logged_once_even_after_a_marker() {
    let (site, entries) = (Site::start(Fault::None), [entry(0, "k", 5)]);
    site.shared.lock().state.generation += 1;
    site.store(&[0, 1, 2], &entries);
    site.run(site.feeds[1].await_exported(0)).unwrap();
    assert_eq!(site.logged(), entries);
    site.pass(2_000);
    assert_eq!(site.logged(), entries);
}

/// A base that began after the deletion would otherwise depend on a repair of that replica.
#[test]
fn old_value_that_a_majority_has_deleted_is_not_logged() {
    let (site, value) = (Site::start(Fault::None), entry(0, "k", 5));
    let tombstone = Object::tombstone(Timestamp::last_of(9)).encode();
    let deletion = (value.0.clone(), Bytes::from(tombstone));
    let settings = site.feeds[0].node().host().vnode_settings();
    site.network.advance(settings.delete_grace_ms);
    site.store(&[1, 2], std::slice::from_ref(&deletion));
    site.run(site.feeds[0].await_exported(0)).unwrap();
    site.store(&[0], &[value]);
    site.run(site.feeds[0].await_exported(0)).unwrap();
    assert_eq!(site.logged().last(), Some(&deletion));
    assert!(site.logged().iter().all(|it| *it == deletion));
}

#[test]
fn owner_that_gets_a_write_after_its_append_logs_it_again() {
    for (fault, count) in [(Fault::None, 2), (Fault::MarksNotedLate, 1)] {
        let (site, entries) = (Site::start(fault), [entry(0, "k", 5)]);
        site.store(&[0], &entries);
        site.pass(400);
        site.store(&[1], &entries);
        site.run(site.feeds[0].await_exported(0)).unwrap();
        assert!(site.logged().len() == count || fault.active() != fault);
    }
}

#[test]
fn survivors_of_a_flush_are_logged_again() {
    for (fault, count) in [(Fault::None, 3), (Fault::SurvivorsNotLogged, 2)] {
        let site = Site::start(fault);
        site.store(&[0, 1, 2], &[entry(0, "old", 5), entry(0, "new", 9)]);
        site.pass(400);
        site.edit_ring(|it| it.keyspaces.0.get_mut(&0).unwrap().floor = 7);
        site.pass(3_000);
        assert_eq!(site.shared.lock().state.floor, 7);
        assert!(site.logged().len() == count || fault.active() != fault);
    }
}

#[test]
fn survivors_of_a_flush_are_logged_again_for_a_writable_site() {
    let site = Site::start(Fault::None);
    site.store(&[0, 1, 2], &[entry(0, "new", 9)]);
    site.pass(400);
    site.edit_ring(|it| {
        let link = rkv_ring::quorum_log::Link {
            number: 0,
            copied_at: None,
        };
        it.change_log
            .quorum
            .pairing
            .get_or_insert_default()
            .links
            .insert(0, link);
        let keyspace = it.keyspaces.0.get_mut(&0).unwrap();
        keyspace.properties.change_retention_s = None;
        (keyspace.properties.both_sites, keyspace.floor) = (true, 7);
    });
    site.pass(3_000);
    assert_eq!(site.logged().len(), 2);
}

#[test]
fn complete_time_tolerates_one_silent_member_but_waits_and_proofs_name_it() {
    let site = Site::start(Fault::None);
    let lag_ms = || site.feeds[0].node().wall_ms() - site.shared.lock().state.complete_ms;
    site.stop_one();
    let silent = Err(Error::Unavailable("c does not reply".to_owned()));
    assert_eq!(site.run(site.feeds[0].await_exported(0)), silent);
    assert_eq!(site.run(site.feeds[0].prove()), silent);
    assert!(lag_ms() < 3_500, "{}", lag_ms());
    site.stop_one();
    site.pass(5_000);
    assert!(lag_ms() > 5_000);
}

#[test]
fn read_writes_back_a_version_of_a_minority_and_fails_without_a_majority() {
    let (site, newer) = (Site::start(Fault::None), [entry(0, "k", 9)]);
    site.store(&[0], &[entry(0, "k", 5)]);
    site.store(&[1], &newer);
    site.stop_one();
    let read = || site.run(site.feeds[0].read(0, vec![newer[0].0.clone()]));
    assert_eq!(read().unwrap(), newer);
    assert_eq!(site.stored(0, &newer[0].0), newer);
    site.stop_one();
    assert!(matches!(read(), Err(Error::Unavailable(_))));
}

#[test]
fn scan_merges_pages_of_different_lengths() {
    let site = Site::start(Fault::None);
    let mut entries = Vec::from_iter((0..8).map(|it| entry(STAGED, &format!("{{k}}{it}"), 5)));
    entries.sort();
    let large = Object::value(Timestamp::last_of(9), vec![0; 400_000].into());
    site.store(&[0], &entries);
    entries[1..]
        .iter_mut()
        .for_each(|it| it.1 = large.encode().into());
    site.store(&[1], &entries[1..]);
    site.stop_one();
    let (mut scanned, mut next) = (Vec::new(), Some(Bytes::new()));
    while let Some(from) = next {
        let page = site.run(site.feeds[0].scan(STAGED, from)).unwrap();
        scanned.extend(page.entries);
        next = page.next;
    }
    assert!(scanned == entries);
}

#[test]
fn merge_needs_valid_entries_and_a_staged_keyspace_or_a_recent_checkpoint() {
    let (site, valid) = (Site::start(Fault::None), entry(77, "k", 5));
    let merge = |keyspace, entry: &Entry, revision| {
        site.run(site.feeds[1].merge(keyspace, vec![entry.clone()], revision))
    };
    for malformed in [
        (valid.0.slice(..14), valid.1.clone()),
        (valid.0.clone(), Bytes::new()),
    ] {
        assert!(matches!(
            merge(STAGED, &malformed, None),
            Err(Error::Failed(_))
        ));
    }
    site.shared.lock().state.horizon_revision = 4;
    assert!(merge(0, &valid, None).is_err() && merge(0, &valid, Some(4)).is_err());
    site.edit_ring(|it| {
        let link = Link {
            number: 77,
            copied_at: None,
        };
        it.change_log
            .quorum
            .pairing
            .get_or_insert_default()
            .links
            .insert(0, link);
    });
    assert!(merge(0, &valid, Some(3)).is_err());
    for (keyspace, revision) in [(STAGED, None), (0, Some(4))] {
        let moved = entry(keyspace, "k", 5);
        assert_eq!(site.stored(2, &moved.0), []);
        merge(keyspace, &valid, revision).unwrap();
        assert_eq!(site.stored(2, &moved.0), [moved]);
    }
}

#[test]
fn mutated_messages_and_records_round_trip_or_are_rejected() {
    let (key, value) = entry(0, "k", 5);
    let entries = vec![(StoreKey::part(&key, 1, b"f"), value.clone()), (key, value)];
    let batch = Batch {
        entries: entries.clone(),
        ..Batch::default()
    };
    let writes = batch.into_items().map(|it| (it.0, Some(it.1))).collect();
    let record = rkv_changes::RecordContents {
        writes,
        ..Default::default()
    };
    let action = rkv_changes::quorum::Action::Entries {
        generation: 1,
        entries: entries.clone(),
    };
    let frame = crate::protocol::Frame {
        ring: test_node::single_node_ring("a", 8).id(),
        id: (1, 2),
        body: Body::Request(Request::Merge {
            keyspace: 0,
            origin: Origin::Staging,
            entries,
            missing: vec!["b".into()],
        }),
    };
    let mut rng = rkv_testkit::Rng(1);
    for input in [
        record.encode(),
        encode(&Append { floor: 3, action }),
        encode(&frame),
    ] {
        for _ in 0..1_000 {
            let mut data = input.to_vec();
            for _ in 0..rng.below(4) {
                data[rng.below(input.len() as u64) as usize] = rng.below(256) as u8;
            }
            data.truncate(rng.below(8 * input.len() as u64) as usize);
            crate::fuzz(&data);
        }
    }
}
