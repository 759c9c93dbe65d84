//! Gathers what several members answer to one question.
//!
//! Each question ends once: when all have answered whom nobody suspects meanwhile, or when its time is up.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;
use rkv_messages::message::RequestId;
use rkv_ring::NodeName;

use crate::engine::Done;

/// Questions of one kind that are under way.
pub(crate) struct Gatherer<T>(Mutex<BTreeMap<RequestId, Question<T>>>);

struct Question<T> {
    waiting_for: BTreeSet<NodeName>,
    until_ms: u64,
    answers: BTreeMap<NodeName, T>,
    done: Done<BTreeMap<NodeName, T>>,
}

impl<T> Default for Gatherer<T> {
    fn default() -> Gatherer<T> {
        Gatherer(Mutex::default())
    }
}

impl<T> Gatherer<T> {
    /// Waits for what these members answer to the question `id`, beside the `answers` that are there.
    pub(crate) fn wait(
        &self,
        id: RequestId,
        waiting_for: BTreeSet<NodeName>,
        until_ms: u64,
        answers: BTreeMap<NodeName, T>,
        done: Done<BTreeMap<NodeName, T>>,
    ) {
        if waiting_for.is_empty() {
            return done(answers);
        }
        let question = Question {
            waiting_for,
            until_ms,
            answers,
            done,
        };
        self.0.lock().insert(id, question);
    }

    /// A member answered.
    pub(crate) fn came(&self, from: &NodeName, id: RequestId, answer: T) {
        if let Some(question) = self.0.lock().get_mut(&id) {
            question.waiting_for.remove(from);
            question.answers.insert(from.clone(), answer);
        }
        self.end(|question| question.waiting_for.is_empty());
    }

    /// A member is suspected: nobody waits for it.
    pub(crate) fn suspect(&self, node: &NodeName) {
        for question in self.0.lock().values_mut() {
            question.waiting_for.remove(node);
        }
        self.end(|question| question.waiting_for.is_empty());
    }

    /// Whoever has not answered by now is not waited for.
    pub(crate) fn due(&self, now_ms: u64) {
        self.end(|question| question.until_ms <= now_ms);
    }

    /// Ends the questions of which `is_over` holds.
    fn end(&self, is_over: impl Fn(&Question<T>) -> bool) {
        let ended: Vec<Question<T>> = {
            let mut all = self.0.lock();
            let over = all.iter().filter(|(_, question)| is_over(question));
            let over: Vec<RequestId> = over.map(|(id, _)| *id).collect();
            over.iter().filter_map(|id| all.remove(id)).collect()
        };
        for question in ended {
            (question.done)(question.answers);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    /// Lost without it: `rkv status` waits for a node that is down, or answers without one that is up.
    #[test]
    fn a_question_ends_once_with_all_that_came() {
        let gatherer = Gatherer::default();
        let ended: Arc<Mutex<Vec<Vec<u32>>>> = Arc::default();
        let ask = |id, until_ms| {
            let ended = ended.clone();
            let members = ["b", "c"].map(NodeName::from).into();
            let own = BTreeMap::from([("a".into(), 1)]);
            let done = Box::new(move |answers: BTreeMap<_, u32>| {
                ended.lock().push(answers.into_values().collect());
            });
            gatherer.wait(RequestId(id), members, until_ms, own, done);
        };
        ask(1, 100);
        gatherer.came(&"c".into(), RequestId(1), 3);
        gatherer.due(99);
        assert!(ended.lock().is_empty());
        gatherer.came(&"b".into(), RequestId(1), 2);
        ask(2, 100);
        gatherer.suspect(&"b".into());
        gatherer.due(100);
        gatherer.came(&"b".into(), RequestId(2), 2);
        assert_eq!(*ended.lock(), [vec![1, 2, 3], vec![1]]);
    }
}
