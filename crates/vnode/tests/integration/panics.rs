//! Tests that a panic in a vnode marks its host as broken.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use bytes::Bytes;
use rkv_messages::message::{Answer, Command, ServiceId};
use rkv_ring::{Partition, Slot};
use rkv_storage::{Space, StoreKey};
use rkv_vnode::test_ring::{SETTINGS, TestRing};
use rkv_vnode::{Context, Decision, Merged, Service, Vnode};

const FAULTY: ServiceId = ServiceId(9);

/// A service that panics on every write.
struct Faulty;

impl Service for Faulty {
    fn id(&self) -> ServiceId {
        FAULTY
    }

    fn name(&self) -> &'static str {
        "faulty"
    }

    fn vnode(&self, _: Partition) -> Box<dyn Vnode> {
        Box::new(Faulty)
    }
}

impl Vnode for Faulty {
    fn handle_command(&mut self, _: &Context<'_>, command: Command, _: Bytes) -> Decision {
        match command {
            Command::Put { .. } => panic!("deliberate service panic"),
            _ => Decision::Answer(Answer::NotFound, Bytes::new()),
        }
    }

    fn merge(&self, _: Option<&Bytes>, incoming: &Bytes) -> Merged {
        Merged::Changed(incoming.clone())
    }
}

#[test]
fn panic_in_a_step_marks_the_host_as_broken() {
    let services = || -> Vec<Arc<dyn Service>> { vec![Arc::new(Faulty)] };
    let mut trial = TestRing::found("a", 1, SETTINGS, services);
    let place = (FAULTY, Slot(0));
    let key = StoreKey::entry(Space::Data, FAULTY.0, 0, 0, b"k");
    let get = Command::Get { key: key.clone() };
    let (answer, _) = trial.ask("a", place, get, Bytes::new());
    assert_eq!(answer, Answer::NotFound);
    assert!(!trial.host("a").is_broken(), "no panic yet");

    let put = Command::Put {
        key,
        hint_for: Vec::new(),
    };
    let asked = AssertUnwindSafe(|| trial.ask("a", place, put, Bytes::new()));
    assert!(catch_unwind(asked).is_err(), "the panic propagates");
    assert!(trial.host("a").is_broken());
}
