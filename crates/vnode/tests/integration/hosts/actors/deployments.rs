//! Canary deployments, rollbacks, and values that a program cannot decode.

use rkv_messages::message::Command;
use rkv_storage::key_encoding::HEADER_BYTES;
use rkv_vnode::ServiceNames;

use super::*;

impl Cluster {
    /// Starts three nodes without the service.
    pub(super) fn undeployed() -> Cluster {
        IS_DEPLOYED.set(false);
        Cluster::three()
    }

    /// Restarts an owner with or without the service.
    pub(super) fn deploy(&mut self, owner: usize, is_deployed: bool) {
        IS_DEPLOYED.set(is_deployed);
        self.ring.restart(self.owners[owner].as_str());
        for node in &self.owners {
            let view = self.ring.host(node.as_str()).view();
            let services: &ServiceNames = view.offered(node).unwrap();
            for peer in &self.owners {
                self.ring
                    .host(peer.as_str())
                    .heard_services(node, services.clone());
            }
        }
        self.ring.pass(3_000);
    }

    pub(super) fn call_owner(&mut self, owner: usize, ops: &[Op]) -> Result<u64, String> {
        let (command, body) = request(KEY, ops, CallExtras::default()).to_command();
        let destination = (COUNTERS, Slot::of(KEY.as_bytes()));
        decoded(
            self.ring
                .ask(self.owners[owner].as_str(), destination, command, body)
                .0,
        )
    }

    /// Stores a value of another type under a key in the slot of [`KEY`], as a newer program would.
    pub(super) fn store_undecodable(&mut self, key: &str) {
        let slot = Slot::of(key.as_bytes());
        let mut store_key = vec![rkv_storage::Space::Data as u8, COUNTERS.0];
        store_key.extend(slot.0.to_be_bytes());
        store_key.resize(HEADER_BYTES, 0);
        store_key.extend(key.as_bytes());
        let entry = [&[0; 16][..], &[1], &pack(&"text")].concat();
        for owner in self.owners.clone() {
            let command = Command::Repair {
                key: store_key.clone().into(),
            };
            let (reply, _) = self.ring.ask(
                owner.as_str(),
                (COUNTERS, slot),
                command,
                entry.clone().into(),
            );
            assert_eq!(reply, Answer::Stored);
        }
    }
}

#[test]
fn second_canary_waits_for_the_entries_of_the_first() {
    let mut cluster = Cluster::undeployed();
    cluster.deploy(1, true);
    assert_eq!(cluster.call_owner(1, &[Add(100)]), Ok(100));
    cluster.deploy(1, false);
    let cause = format!(
        "{} has entries from an earlier deployment",
        cluster.owners[1]
    );
    for owner in [0, 2] {
        cluster.deploy(owner, true);
        let error = cluster.call_owner(owner, &[Add(1)]).unwrap_err();
        assert!(error.contains(&cause), "{error}");
        let host = cluster.ring.host(cluster.owners[owner].as_str());
        assert!(host.is_caught_up(), "the node must become ready");
    }
    assert!(cluster.alarms()[0].contains(&cause));
    cluster.deploy(1, true);
    cluster.ring.pass(4_000);
    assert_eq!(cluster.call(&[Add(1)]), Ok(101));
    assert_eq!(cluster.alarms(), [""; 0]);
}

#[test]
fn redeployed_owner_waits_for_the_writes_that_it_has_missed() {
    let mut cluster = Cluster::undeployed();
    (0..2).for_each(|owner| cluster.deploy(owner, true));
    cluster.call(&[Add(100)]).unwrap();
    cluster.deploy(0, false);
    assert_eq!(cluster.call_owner(1, &[Add(10)]), Ok(110));
    cluster.deploy(1, false);
    cluster.deploy(0, true);
    assert!(cluster.call(&[Add(1)]).unwrap_err().contains("busy"));
    cluster.deploy(1, true);
    assert_eq!(cluster.call(&[Add(1)]), Ok(111));
}

#[test]
fn service_moves_between_nodes_and_restarts_beside_their_older_entries() {
    let mut cluster = Cluster::undeployed();
    cluster.deploy(0, true);
    for owner in 1..3 {
        cluster.call_owner(owner - 1, &[Add(1)]).unwrap();
        cluster.deploy(owner, true);
        cluster.deploy(owner - 1, false);
    }
    cluster.deploy(2, true);
    assert_eq!(cluster.call_owner(2, &[Add(1)]), Ok(3));
}

#[test]
fn undecodable_value_fails_only_its_key_and_is_named() {
    let mut cluster = Cluster::three();
    cluster.store_undecodable("{k}new");
    assert_eq!(cluster.call(&[Add(1), CachedSum]), Ok(1));
    for (key, op) in [("{k}new", CachedSum), (KEY, Scan)] {
        let error = cluster.call_key(key, &[op]).unwrap_err();
        assert!(error.contains("of the key '{k}new'"), "{error}");
    }
    cluster.ring.pass(1_100);
    assert!(cluster.alarms()[0].contains("of the key '{k}new'"));
}
