use bytes::Bytes;
use rkv_messages::request::RequestError;
use rkv_ring::{ClusterId, Epoch, RingId};

use super::*;

const TIMEOUT: Duration = Duration::from_secs(5);
const PUT: Discipline = Discipline::Overwrite(WriteQuorum {
    n: None,
    w: None,
    pw: None,
});

struct Script {
    queues: WriteQueues,
    now: Instant,
}

fn response(reply: Reply) -> Response {
    let ring = RingId {
        cluster: ClusterId(1),
        lineage: 0,
        epoch: Epoch(1),
    };
    Response::Reply(ring, Box::new(reply), Bytes::new())
}

fn acknowledged() -> Response {
    response(Reply::Written {
        context: Default::default(),
        replicas: Default::default(),
    })
}

fn failed(remedy: Remedy) -> Response {
    response(Reply::Refused(Box::new(RequestError {
        remedy,
        kind: String::new(),
        reason: String::new(),
        text: String::new(),
        replicas: Default::default(),
    })))
}

impl Script {
    fn new() -> Script {
        Script {
            queues: WriteQueues::default(),
            now: Instant::now(),
        }
    }

    /// Calls a write whose keys are the letters of `keys`.
    fn call(&mut self, keys: &str, discipline: Discipline) -> TicketNumber {
        let keys: Vec<Bytes> = keys.bytes().map(|key| vec![key].into()).collect();
        let keys = WrittenKeys::all(None, &keys);
        self.queues
            .enter(&keys, discipline, false, self.now, self.now + TIMEOUT)
    }

    fn turn(&mut self, number: TicketNumber) -> String {
        match self.queues.turn(number, self.now, |_, _| true) {
            Turn::Free => "free".to_owned(),
            Turn::Follow(node) => format!("follow {node}"),
            Turn::Wait(_) => "wait".to_owned(),
            Turn::Superseded(Some(_)) => "acknowledged".to_owned(),
            Turn::Superseded(None) => "not applied".to_owned(),
        }
    }

    fn send(&mut self, number: TicketNumber, node: &str) {
        assert_ne!(self.turn(number), "wait");
        self.queues.record_attempt(number, &node.into(), self.now);
    }

    fn call_and_send(&mut self, keys: &str, discipline: Discipline) -> TicketNumber {
        let number = self.call(keys, discipline);
        self.send(number, "a");
        number
    }

    fn respond(&mut self, number: TicketNumber, response: &Response) {
        self.queues
            .record_response(number, &"a".into(), response, || self.now);
    }

    fn is_empty(&self) -> bool {
        let queues = &self.queues;
        queues.writes.is_empty()
            && queues.queues.is_empty()
            && queues.releases.is_empty()
            && queues.superseded.is_empty()
    }
}

#[test]
fn cancelled_write_holds_its_key_until_its_reply() {
    for discipline in [PUT, Discipline::Pipelined] {
        for response in [acknowledged(), failed(Remedy::Again), Response::NotSent] {
            let mut script = Script::new();
            let old = script.call_and_send("k", discipline);
            script.queues.leave(old);
            let new = script.call("k", discipline);
            let other = script.call("l", discipline);
            assert_eq!([script.turn(new), script.turn(other)], ["wait", "free"]);
            script.respond(old, &response);
            assert_eq!(script.turn(new), "free");
            script.queues.leave(new);
            script.queues.leave(other);
            assert!(script.is_empty());
        }
    }
}

#[test]
fn lost_write_holds_its_key_until_its_deadline_or_the_exit_of_its_node() {
    for has_exited in [false, true] {
        let mut script = Script::new();
        let old = script.call_and_send("k", PUT);
        script.respond(old, &Response::Lost);
        script.now += TIMEOUT / 2;
        assert!(script.queues.watch_unsettled(old).is_some());
        script.queues.leave(old);
        let new = script.call("k", PUT);
        assert_eq!(script.turn(new), "wait");
        match has_exited {
            true => script.queues.record_exit(&"a".into(), script.now),
            false => script.now += TIMEOUT / 2,
        }
        assert_eq!(script.turn(new), "wait");
        script.now += CLOCK_DRIFT;
        assert_eq!(script.turn(new), "free");
    }
}

#[test]
fn write_that_is_no_longer_polled_releases_its_key_at_its_deadline() {
    let mut script = Script::new();
    script.call("k", Discipline::Pipelined);
    script.now += TIMEOUT / 2;
    let new = script.call("k", Discipline::Pipelined);
    assert_eq!(script.turn(new), "wait");
    script.now += TIMEOUT / 2;
    assert_eq!(script.turn(new), "free");
}

#[test]
fn commands_follow_each_other_to_one_node_and_fail_over_in_order() {
    let mut script = Script::new();
    let [first, second] = [(); 2].map(|()| script.call("k", Discipline::Pipelined));
    assert_eq!(script.turn(second), "wait");
    script.send(first, "a");
    assert_eq!(script.turn(second), "follow a");
    script.send(second, "a");

    script.respond(first, &Response::NotSent);
    script.respond(second, &Response::NotSent);
    assert_eq!(script.turn(second), "wait");
    script.send(first, "b");
    assert_eq!(script.turn(second), "follow b");
}

#[test]
fn only_the_last_of_the_waiting_puts_is_sent() {
    let mut script = Script::new();
    let first = script.call_and_send("k", PUT);
    let [second, third] = [(); 2].map(|()| script.call("k", PUT));
    script.respond(first, &acknowledged());
    assert_eq!(script.turn(second), "wait");
    script.send(third, "a");
    script.respond(third, &acknowledged());
    assert_eq!(script.turn(second), "acknowledged");
    for number in [first, second, third] {
        script.queues.leave(number);
    }
    assert!(script.is_empty());
}

#[test]
fn put_is_not_superseded_by_one_with_another_quorum() {
    let mut script = Script::new();
    let quorum = WriteQuorum {
        w: Some(3),
        ..WriteQuorum::default()
    };
    let first = script.call("k", Discipline::Overwrite(quorum));
    let second = script.call("k", PUT);
    assert_eq!([script.turn(second), script.turn(first)], ["wait", "free"]);
}

#[test]
fn superseded_put_is_sent_only_if_its_successor_was_not_applied() {
    for (remedy, expected) in [(Remedy::Yours, "free"), (Remedy::Unknown, "not applied")] {
        let mut script = Script::new();
        let [first, second] = [(); 2].map(|()| script.call("k", PUT));
        script.send(second, "a");
        script.respond(second, &failed(remedy));
        script.queues.leave(second);
        script.now += CLOCK_DRIFT;
        assert_eq!(script.turn(first), expected);
    }
}

#[test]
fn batch_is_ordered_with_the_writes_to_each_of_its_keys() {
    let mut script = Script::new();
    let before = script.call_and_send("l", PUT);
    let batch = script.call("kl", Discipline::Batch);
    let after = script.call("k", PUT);
    assert_eq!([script.turn(batch), script.turn(after)], ["wait", "wait"]);
    script.respond(before, &acknowledged());
    script.send(batch, "a");
    assert_eq!(script.turn(after), "wait");
    script.respond(batch, &acknowledged());
    assert_eq!(script.turn(after), "free");
}
