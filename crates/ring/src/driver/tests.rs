//! Tests of the driver with a disk that fails to save.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::cluster::{AdminRequest, Config, Identity, Stored};
use crate::{Addresses, ClusterId, HandoffChange, Incarnation, PartitionCount};

use super::*;

/// A mock disk that can be made to fail.
#[derive(Default)]
struct Disk {
    refuses: AtomicBool,
    saved: Mutex<Option<Stored>>,
    tried: Mutex<u32>,
}

impl RingStore for Arc<Disk> {
    fn save(&mut self, stored: &Stored) -> Result<(), String> {
        *self.tried.lock().unwrap() += 1;
        if self.refuses.load(Ordering::Relaxed) {
            return Err("no space left".to_owned());
        }
        *self.saved.lock().unwrap() = Some(stored.clone());
        Ok(())
    }
}

/// Records the driver's output, and checks that a ring is durable before it is adopted.
struct World {
    disk: Arc<Disk>,
    adopted: Mutex<Vec<Arc<Ring>>>,
    answers: Mutex<BTreeMap<u64, Result<AdminReply, AdminError>>>,
    troubled: AtomicBool,
}

impl RingIo for World {
    fn send(&self, _: Target, _: ClusterMessage) {}

    fn adopt(&self, ring: Arc<Ring>) {
        let saved = self.disk.saved.lock().unwrap();
        assert_eq!(saved.as_ref().map(|saved| &saved.ring), Some(&ring));
        self.adopted.lock().unwrap().push(ring);
    }

    fn answer(&self, id: u64, result: Result<AdminReply, AdminError>) {
        let before = self.answers.lock().unwrap().insert(id, result);
        assert_eq!(before, None, "answered twice");
    }

    fn publish(&self, _: GossipState) {}
    fn left(&self) {}
    fn warn(&self, _: String) {}

    fn not_saved(&self, _: &str) {
        self.troubled.store(true, Ordering::Relaxed);
    }

    fn saved_again(&self) {
        self.troubled.store(false, Ordering::Relaxed);
    }
}

fn keeper(disk: &Arc<Disk>) -> RingDriver {
    let me = Identity {
        name: "a".into(),
        incarnation: Incarnation(1),
        boot: 1,
        addresses: Addresses::default(),
        zone: None,
        weight: 1.0,
    };
    let partitions = PartitionCount::new(8).unwrap();
    let stored = Stored::found(&me, ClusterId(7), "test", partitions, 3);
    let machine = Cluster::new(me, stored, Config::default(), 0);
    RingDriver::new(machine, Box::new(disk.clone()))
}

fn pause(id: u64) -> Event {
    let request = AdminRequest::Handoff(HandoffChange::Pause);
    Event::Admin { id, request }
}

#[test]
fn failed_save_is_retried_before_any_later_effect() {
    let disk = Arc::new(Disk::default());
    let world = World {
        disk: disk.clone(),
        adopted: Mutex::default(),
        answers: Mutex::default(),
        troubled: AtomicBool::new(false),
    };
    let mut keeper = keeper(&disk);
    disk.refuses.store(true, Ordering::Relaxed);
    keeper.step(1, pause(1), &world);
    assert!(world.troubled.load(Ordering::Relaxed));
    for now_ms in 2..5_000 {
        keeper.step(now_ms, Event::Tick, &world);
    }
    let tried = *disk.tried.lock().unwrap();
    assert!((5..=11).contains(&tried), "{tried} attempts in 5 s");
    assert!(world.adopted.lock().unwrap().is_empty());
    keeper.step(5_000, pause(2), &world);
    let why = "no space left".to_owned();
    let refused = Some(Err(AdminError::RingNotSaved { why }));
    assert_eq!(world.answers.lock().unwrap().get(&2).cloned(), refused);

    disk.refuses.store(false, Ordering::Relaxed);
    for now_ms in 5_001..7_000 {
        keeper.step(now_ms, Event::Tick, &world);
    }
    assert!(!world.troubled.load(Ordering::Relaxed));
    assert!(world.adopted.lock().unwrap().last().unwrap().handoff.paused);
    assert!(matches!(world.answers.lock().unwrap().get(&1), Some(Ok(_))));
}

#[test]
fn latest_liveness_events_are_buffered_during_a_stall() {
    let mut buffered = Buffered::default();
    let (b, c) = (NodeName::from("b"), NodeName::from("c"));
    for event in [
        Event::Down(b.clone()),
        Event::Tick,
        Event::Up(b.clone()),
        Event::Down(c.clone()),
        Event::Drained,
    ] {
        buffered.record(event);
    }
    let events: Vec<Event> = buffered.into_events().collect();
    assert_eq!(events, [Event::Up(b), Event::Down(c)]);
}
