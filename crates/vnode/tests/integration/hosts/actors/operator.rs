//! Pausing, relayed calls, and an operator's remedies for deployments.

use rkv_messages::service::admin::{AdminOp, AdminPage};

use super::*;

impl Cluster {
    /// Sends an operator's request to the first owner of [`KEY`].
    pub(super) fn administer(&mut self, op: AdminOp) -> AdminPage {
        let (command, body) = VnodeRequest::Admin(op).to_command();
        let destination = (COUNTERS, Slot::of(KEY.as_bytes()));
        match self
            .ring
            .ask(self.owners[0].as_str(), destination, command, body)
            .0
        {
            Answer::Custom(page) => unpack(&page).unwrap(),
            other => panic!("{other:?}"),
        }
    }

    pub(super) fn set_paused(&mut self, is_paused: bool) {
        let mut ring = Ring::clone(&self.ring.ring);
        ring.epoch.0 += 1;
        ring.paused_services = is_paused
            .then(|| "counters".to_owned())
            .into_iter()
            .collect();
        self.ring.adopt(ring);
    }
}

#[test]
fn paused_service_rejects_calls_and_holds_its_timers() {
    let mut cluster = Cluster::three();
    cluster.call(&[Schedule(500, vec![Spawn, Add(1)])]).unwrap();
    cluster.set_paused(true);
    cluster.ring.pass(2_000);
    let error = cluster.call(&[]).unwrap_err();
    assert!(error.contains("busy: the service is paused"), "{error}");
    assert_eq!(FUTURES_RUN.get(), 0);
    assert!(cluster.alarms()[0].contains("rkv service resume counters"));
    cluster.set_paused(false);
    cluster.ring.pass(200);
    assert_eq!(cluster.call(&[]), Ok(1));
}

#[test]
fn dropped_entry_frees_its_key() {
    let mut cluster = Cluster::three();
    cluster.store_undecodable(KEY);
    cluster.call(&[]).unwrap_err();
    let has_changed = [(); 2].map(|()| {
        cluster
            .administer(AdminOp::DropEntry(KEY.into()))
            .has_changed
    });
    assert_eq!(has_changed, [true, false]);
    assert_eq!(cluster.call(&[Add(1)]), Ok(1));
    cluster.ring.pass(4_000);
    assert_eq!(cluster.alarms(), [""; 0]);
}

#[test]
fn operator_can_accept_the_loss_of_an_earlier_deployment() {
    let mut cluster = Cluster::undeployed();
    cluster.deploy(1, true);
    cluster.call_owner(1, &[Add(100)]).unwrap();
    cluster.deploy(1, false);
    cluster.deploy(0, true);
    cluster.deploy(2, true);
    assert!(cluster.administer(AdminOp::AcceptLoss).has_changed);
    cluster.ring.pass(2_000);
    assert_eq!(cluster.call(&[Add(1)]), Ok(1));
}

#[test]
fn owner_relays_a_call_only_to_one_that_has_just_replied_to_its_claim() {
    let cluster = Cluster::three();
    let relayed = VnodeRequest::Relay {
        to: cluster.owners[0].clone(),
        request: Box::new(request(KEY, &[Add(1)], CallExtras::default())),
    };
    assert_eq!(cluster.send(2, &relayed), Err(Answer::Busy));
    let direct = cluster.begin(2, &[Add(1)]).unwrap();
    cluster.ring.pass(50);
    assert_eq!(cluster.reply(direct), Some(Err("Busy".to_owned())));
    let call = cluster.send(2, &relayed).unwrap();
    cluster.ring.pass(50);
    assert_eq!(cluster.reply(call), Some(Ok(1)));
}
