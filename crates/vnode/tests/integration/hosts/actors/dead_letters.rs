//! Timers and messages that keep failing, or that abort the process.

use std::cell::RefCell;
use std::collections::BTreeMap;

use rkv_messages::service::admin::{AdminOp, CommandAction, Selection, StoredCommand};
use rkv_vnode::MemoryAbortFile;

use super::*;

const HOUR_MS: u64 = 3_600_000;
/// The two ways to run a command later.
const LATER: [fn(Vec<Op>) -> Op; 2] = [|ops| Schedule(200, ops), |ops| Send(KEY.into(), ops)];

thread_local! {
    static FILES: RefCell<BTreeMap<NodeName, MemoryAbortFile>> = RefCell::default();
    /// The nodes that have aborted, each with its journal at that moment.
    static ABORTED: RefCell<BTreeMap<NodeName, Vec<u8>>> = RefCell::default();
}

impl Cluster {
    fn apply_to_page(&mut self, action: CommandAction, is_dead_only: bool) -> Vec<StoredCommand> {
        let selection = Selection::Page {
            from: Default::default(),
            is_dead_only,
        };
        self.administer(AdminOp::Commands { action, selection })
            .commands
    }

    fn dead_letters(&mut self) -> Vec<StoredCommand> {
        self.apply_to_page(CommandAction::List, true)
    }

    fn open_journal(&self, node: &NodeName, content: &[u8]) {
        let (file, host) = (MemoryAbortFile::default(), self.ring.host(node.as_str()));
        FILES.with_borrow_mut(|files| files.insert(node.clone(), file.clone()));
        let journal = &host.service_resources().aborts;
        journal
            .open(Box::new(file), content, host.wall_ms())
            .unwrap();
    }

    fn supervised(fault: Fault) -> Cluster {
        let cluster = Cluster::with_fault(&["a", "b", "c"], fault);
        cluster
            .owners
            .iter()
            .for_each(|node| cluster.open_journal(node, &[]));
        ON_ABORT.set(|node| {
            let content = FILES.with_borrow(|files| files[node].content());
            ABORTED.with_borrow_mut(|aborted| _ = aborted.entry(node.clone()).or_insert(content));
        });
        cluster
    }

    /// Advances time, and restarts the nodes that abort. Returns the number of aborts.
    fn supervise(&mut self, ms: u64) -> usize {
        let mut aborts = 0;
        for _ in 0..ms / 50 {
            self.ring.pass(50);
            for (node, content) in ABORTED.take() {
                aborts += 1;
                self.ring.restart(node.as_str());
                self.open_journal(&node, &content);
            }
        }
        aborts
    }
}

#[test]
fn command_that_aborts_its_node_is_parked_until_it_is_retried_or_dropped() {
    for later in LATER {
        let mut cluster = Cluster::supervised(Fault::None);
        cluster.call(&[later(vec![Abort])]).unwrap();
        assert!((2..=6).contains(&cluster.supervise(20_000)));
        cluster.ring.set_clocks(2 * HOUR_MS);
        assert_eq!(cluster.supervise(3_000), 0);
        assert_eq!(cluster.call(&[Add(1)]), Ok(1));
        assert!(cluster.alarms()[0].contains("rkv service list counters --dead"));
        let [dead] = &cluster.dead_letters()[..] else {
            panic!("expected one dead letter");
        };
        assert_eq!((&dead.key[..], dead.due_ms), (KEY.as_bytes(), None));
        assert!(dead.error.as_ref().unwrap().contains("aborted the process"));

        assert_eq!(cluster.apply_to_page(CommandAction::Retry, true).len(), 1);
        assert!((2..=6).contains(&cluster.supervise(20_000)));
        let (action, selection) = (CommandAction::Drop, Selection::One(dead.id.clone()));
        assert_eq!(
            cluster
                .administer(AdminOp::Commands { action, selection })
                .commands
                .len(),
            1
        );
        assert_eq!(cluster.apply_to_page(CommandAction::List, false), []);
    }
}

#[test]
#[cfg_attr(not(debug_assertions), ignore = "injects a bug")]
fn timer_keeps_aborting_nodes_that_do_not_record_it() {
    let mut cluster = Cluster::supervised(Fault::AbortsNotRecorded);
    cluster.call(&[Schedule(200, vec![Abort])]).unwrap();
    assert!(cluster.supervise(20_000) > 6);
}

#[test]
fn node_suspends_the_timers_of_a_service_if_all_of_them_abort() {
    let mut cluster = Cluster::supervised(Fault::None);
    for number in 0..30 {
        cluster
            .call_key(&format!("{{k}}{number}"), &[Schedule(3_000, vec![Abort])])
            .unwrap();
    }
    assert!(cluster.supervise(30_000) <= 18);
    assert_eq!(cluster.supervise(5_000), 0);
    assert_eq!(cluster.call(&[Add(1)]), Ok(1));
    assert!(cluster.alarms()[0].contains("runs none of its timers"));
    cluster.administer(AdminOp::ForgetAborts);
    assert!(cluster.supervise(2_000) > 0);
}

#[test]
fn command_that_keeps_panicking_is_parked_for_an_hour() {
    for later in LATER {
        let mut cluster = Cluster::three();
        IS_BROKEN.set(true);
        cluster.call(&[later(vec![Add(1), PanicIfBroken])]).unwrap();
        cluster.ring.pass(30_000);
        IS_BROKEN.set(false);
        assert_eq!(cluster.dead_letters()[0].attempts, 10);
        let metrics = &cluster
            .ring
            .host(cluster.owners[0].as_str())
            .service_metrics()[0];
        assert_eq!((metrics.scheduled, metrics.dead_letters), (0, 1));
        cluster.ring.pass(7_000);
        assert_eq!(cluster.call(&[]), Ok(0));
        cluster.ring.set_clocks(HOUR_MS);
        cluster.ring.pass(2_000);
        assert_eq!(cluster.call(&[]), Ok(1));
        assert_eq!(cluster.dead_letters(), []);
    }
}

#[test]
fn message_to_a_blocked_handler_is_never_parked_and_can_be_dropped() {
    let mut cluster = Cluster::three();
    cluster
        .call(&[Schedule(100, vec![Add(1)]), Send(KEY.into(), vec![])])
        .unwrap();
    cluster
        .call(&vec![Send(KEY.into(), vec![Abort]); 70])
        .unwrap();
    cluster
        .ring
        .slow_down_handlers(cluster.partition_of(KEY), u64::MAX);
    cluster.ring.pass(120_000);
    assert_eq!(cluster.dead_letters(), []);
    cluster.set_paused(true);
    let pages = [(); 3].map(|()| cluster.apply_to_page(CommandAction::Drop, false).len());
    assert!(
        pages[0] == 64 && pages[1] >= 6 && pages[2] == 0,
        "{pages:?}"
    );
}
