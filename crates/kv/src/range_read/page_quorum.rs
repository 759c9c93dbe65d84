//! Decides which replicas to query for one page of a range, and when their replies suffice.
//!
//! The owners are queried first, in the [`OwnerOrder`], and only as many as the quorum needs. Each
//! overdue reply adds another owner. If some are unavailable and the others cannot reach the
//! quorum, a sloppy read also queries one fallback for each, and waits for all replies. Those are
//! the replicas that a put on this node would write to. Unanswered queries are resent. If all
//! owners are up but too many are busy, as they are while they catch up, it becomes a [`FullRead`].
//!
//! **Invariant:** all replies that count are from one replica set. The source and the target of a
//! handoff would otherwise count as two replicas.

use rkv_messages::message::Role;
use rkv_quorum::full_read::{FullRead, OwnerState, Verdict};
use rkv_quorum::policy::{GetPolicy, majority};
use rkv_ring::{NodeName, Preflist};
use smallvec::SmallVec;

use super::{ReplicaPage, ResendTimer};
use crate::coordinate::{OwnerOrder, ReadKind};

/// The state of one query.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Status {
    Pending,
    /// The replica returned a page.
    Listed,
    /// The replica returned a page that counts only in a full read.
    Rebuilding,
    /// The replica is overloaded, catching up or handing off.
    Busy,
    /// The replica routes by another ring, or is a fallback that cannot list its hints.
    Misrouted,
    /// The replica is unreachable or has failed.
    Lost,
    /// The read's deadline has passed.
    TimedOut,
}

/// The coordinator's next action.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Step {
    /// Send this query.
    Query(Query),
    /// Wait for a reply.
    Wait,
    /// Merge the pages. They are partial if they may lack writes that a majority has acknowledged.
    Done { is_partial: bool },
    /// Too few replicas have replied. The next tick queries the others again.
    Retry,
}

/// A request to one replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Query {
    pub(super) node: NodeName,
    /// An owner in the role of a fallback replies even if it is catching up.
    pub(super) role: Role,
    number: u32,
}

/// A query and its result.
#[derive(Debug)]
struct Attempt {
    query: Query,
    /// The number of positions that the reply counts for.
    votes: usize,
    status: Status,
    page: Option<ReplicaPage>,
    due_ms: u64,
    /// Whether a tick has found it pending after `due_ms`.
    was_overdue: bool,
    resend: ResendTimer,
}

/// The queries for one page.
#[derive(Debug)]
pub(super) struct PageQuorum {
    policy: GetPolicy,
    /// See [`OwnerOrder::sort`].
    turn: usize,
    replica_set: SmallVec<[NodeName; 3]>,
    attempts: Vec<Attempt>,
    queries_sent: u32,
    has_hedged: bool,
    full_read: Option<FullRead>,
    /// Whether fallbacks can list the range in their hints.
    reads_hints: bool,
}

impl PageQuorum {
    pub(super) fn new(policy: GetPolicy, turn: usize) -> PageQuorum {
        PageQuorum {
            policy,
            turn,
            replica_set: SmallVec::new(),
            attempts: Vec::new(),
            queries_sent: 0,
            has_hedged: false,
            full_read: None,
            reads_hints: false,
        }
    }

    /// Lets a full read query the fallbacks, instead of waiting until their hints are delivered.
    pub(super) fn allow_hint_reads(&mut self) {
        self.reads_hints = true;
    }

    /// Records the result of a query. One that was resent has several, and keeps its first page.
    pub(super) fn record(&mut self, query: &Query, result: Result<ReplicaPage, Status>) {
        if let Some(attempt) = self.awaiting_page(query) {
            (attempt.status, attempt.page) = match result {
                Ok(page) => (Status::Listed, Some(page)),
                Err(status) => (status, None),
            };
        }
        let is_last_fallback =
            query.role == Role::Fallback && self.votes(Role::Fallback, Status::Pending) == 0;
        if is_last_fallback && let Some(full_read) = &mut self.full_read {
            full_read.record_hints_read(self.queries_sent);
        }
    }

    /// Like [`PageQuorum::record`], for the page of a rebuilding owner.
    pub(super) fn record_rebuilding(&mut self, query: &Query, page: ReplicaPage) {
        if let Some(attempt) = self.awaiting_page(query) {
            (attempt.status, attempt.page) = (Status::Rebuilding, Some(page));
            if let Some(full_read) = &mut self.full_read {
                full_read.record_rebuilding(query.number, self.queries_sent);
            }
        }
    }

    fn awaiting_page(&mut self, query: &Query) -> Option<&mut Attempt> {
        let mut attempts = self.attempts.iter_mut();
        attempts.find(|it| it.query == *query && it.page.is_none())
    }

    /// Returns the fallbacks that a full read has read so far. `None` if this is no full read, so
    /// that its queries must not accept the pages of rebuilding owners.
    pub(super) fn read_fallbacks(&self) -> Option<Vec<NodeName>> {
        self.full_read?;
        let attempts = self.attempts.iter();
        let read = attempts.filter(|it| it.query.role == Role::Fallback && it.page.is_some());
        Some(read.map(|it| it.query.node.clone()).collect())
    }

    /// Returns whether all owners of the ring may still return a page.
    pub(super) fn may_read_in_full(&self, preflist: &Preflist) -> bool {
        let has_failed = |node| matches!(self.owner(node), Some(Status::Lost | Status::TimedOut));
        preflist
            .places
            .iter()
            .all(|it| it.up && !has_failed(&it.node))
    }

    /// Finds the overdue queries. If the read relies on no pending query, it forgets the failures
    /// that may be temporary, so that those replicas are queried again.
    pub(super) fn tick(&mut self, now_ms: u64) {
        let is_pending = |it: &Attempt| it.status == Status::Pending;
        for attempt in &mut self.attempts {
            attempt.was_overdue |= is_pending(attempt) && now_ms >= attempt.due_ms;
        }
        if !self.attempts.iter().any(is_pending) {
            // The pages of rebuilding owners rely on those of the fallbacks.
            let is_full_read = self.full_read.is_some();
            self.attempts
                .retain(|it| (it.query.role == Role::Owner || is_full_read) && it.page.is_some());
        } else if self.overdue().count() == self.attempts.iter().filter(|it| is_pending(it)).count()
        {
            self.attempts
                .retain(|it| !matches!(it.status, Status::Busy | Status::Misrouted));
        }
    }

    /// Returns whether an owner has rejected its query because it uses another ring.
    pub(super) fn is_misrouted(&self) -> bool {
        self.votes(Role::Owner, Status::Misrouted) > 0
    }

    /// Returns the overdue owners that a later query has overtaken. `None` without a hedge.
    pub(super) fn stragglers(&self) -> Option<Vec<NodeName>> {
        let mut attempts = self.attempts.iter();
        let last = attempts
            .rfind(|it| it.status == Status::Listed)?
            .query
            .number;
        let overtaken = self.overdue().filter(|it| it.query.number < last);
        let nodes = overtaken.map(|it| it.query.node.clone());
        self.has_hedged.then(|| nodes.collect())
    }

    /// Returns the nodes of [`PageQuorum::into_pages`].
    pub(super) fn nodes_with_pages(&self) -> Vec<NodeName> {
        let listed = self.attempts.iter().filter(|it| it.page.is_some());
        listed.map(|it| it.query.node.clone()).collect()
    }

    pub(super) fn into_pages(self) -> Vec<ReplicaPage> {
        self.attempts.into_iter().filter_map(|it| it.page).collect()
    }

    /// Returns the next action. A query that it returns counts as pending.
    pub(super) fn next(&mut self, preflist: &Preflist, order: &OwnerOrder, now_ms: u64) -> Step {
        let GetPolicy { n, r, pr, .. } = self.policy;
        let places = || preflist.places.iter().take(usize::from(n));
        if !places().map(|it| &it.node).eq(&self.replica_set) {
            self.replica_set = places().map(|it| it.node.clone()).collect();
            self.attempts.clear();
        }
        let is_minority = |available: usize| available < usize::from(majority(n));
        let needed = usize::from(r.max(pr));
        let owners = self.votes(Role::Owner, Status::Listed);
        if owners >= needed {
            let is_partial = is_minority(places().filter(|position| position.up).count());
            return Step::Done { is_partial };
        }
        if let Some(step) = self.next_of_full_read(preflist, order, now_ms) {
            return step;
        }
        let pending = self.votes(Role::Owner, Status::Pending);
        let overdue: usize = self.overdue().map(|it| it.votes).sum();
        if owners + pending - overdue >= needed {
            return Step::Wait;
        }
        let unused = places().filter(|it| it.up && self.owner(&it.node).is_none());
        let mut unused: SmallVec<[_; 4]> = unused.map(|it| &it.node).collect();
        order.sort(&mut unused, self.turn, now_ms);
        if let Some(&next) = unused.first() {
            self.has_hedged |= overdue > 0;
            return self.query_owner(next, order, now_ms);
        }
        if pending > 0 {
            return self.wait_or_resend(now_ms);
        }
        if self.votes(Role::Owner, Status::Busy) > 0 && self.may_read_in_full(preflist) {
            self.full_read = Some(FullRead::new(preflist.ring, self.queries_sent));
            let step = self.next_of_full_read(preflist, order, now_ms);
            return step.unwrap_or(Step::Retry);
        }

        let is_unavailable = |node| matches!(self.owner(node), None | Some(Status::Lost));
        let unavailable = places().filter(|it| is_unavailable(&it.node)).count();
        let is_cut_off = is_minority(usize::from(n).saturating_sub(unavailable));
        let may_be_sloppy = self.policy.notfound_ok
            && owners >= usize::from(pr)
            && !self.is_misrouted()
            && self.votes(Role::Owner, Status::TimedOut) == 0
            && (is_cut_off || (unavailable > 0 && !preflist.fallbacks.is_empty()));
        if !may_be_sloppy {
            return Step::Retry;
        }
        let busy = places().map(|position| &position.node);
        let busy =
            busy.filter(|node| matches!(self.owner(node), Some(Status::Busy | Status::Rebuilding)));
        let is_usable = |node: &&NodeName| {
            matches!(
                self.fallback(node),
                None | Some(Status::Pending | Status::Listed)
            )
        };
        let fallbacks = preflist.fallbacks.iter().filter(is_usable);
        let mut substitutes = busy.chain(fallbacks.take(unavailable));
        if let Some(next) = substitutes.find(|node| self.fallback(node).is_none()) {
            return self.query(next, Role::Fallback, 1, now_ms, u64::MAX);
        }
        if self.votes(Role::Fallback, Status::Pending) > 0 {
            return self.wait_or_resend(now_ms);
        }
        match owners + self.votes(Role::Fallback, Status::Listed) >= usize::from(r) {
            true => Step::Done { is_partial: true },
            false => Step::Retry,
        }
    }

    /// Returns the next action of a full read. `None` if it has not begun, or lacks an owner.
    fn next_of_full_read(
        &mut self,
        preflist: &Preflist,
        order: &OwnerOrder,
        now_ms: u64,
    ) -> Option<Step> {
        let full_read = self.full_read.as_mut()?;
        full_read.follow(preflist.ring, self.queries_sent);
        let full_read = *full_read;
        if !self.may_read_in_full(preflist) {
            return None;
        }
        let verdict = |attempt: &Attempt| {
            let state = match attempt.status {
                _ if attempt.query.role != Role::Owner => return None,
                Status::Listed => OwnerState::Serving,
                Status::Rebuilding => OwnerState::Rebuilding,
                Status::Busy => OwnerState::NotReady,
                _ => return None,
            };
            Some(full_read.judge(attempt.query.number, state))
        };
        self.attempts
            .retain(|it| verdict(it) != Some(Verdict::Repeat));
        let owners = || preflist.places.iter().map(|position| &position.node);
        if let Some(next) = owners().find(|node| self.owner(node).is_none()) {
            return Some(self.query_owner(next, order, now_ms));
        }
        let is_not_ready = |it| verdict(it) == Some(Verdict::RepeatLater);
        let mut fallbacks = preflist.fallbacks.iter().take(preflist.places.len());
        if self.reads_hints
            && self.attempts.iter().any(is_not_ready)
            && let Some(next) = fallbacks.find(|node| self.fallback(node).is_none())
        {
            return Some(self.query(next, Role::Fallback, 1, now_ms, u64::MAX));
        }
        let counts = |node: &NodeName| {
            let mut attempts = self.attempts.iter();
            attempts.any(|it| it.query.node == *node && verdict(it) == Some(Verdict::Counts))
        };
        Some(if owners().all(counts) {
            Step::Done { is_partial: false }
        } else if self.attempts.iter().any(|it| it.status == Status::Pending) {
            self.wait_or_resend(now_ms)
        } else {
            Step::Retry
        })
    }

    fn query_owner(&mut self, node: &NodeName, order: &OwnerOrder, now_ms: u64) -> Step {
        let votes = self.replica_set.iter().filter(|it| *it == node).count();
        let hedge_ms = order.hedge_ms(ReadKind::Range, node, now_ms);
        let due_ms = now_ms + hedge_ms.min(self.policy.timeout_ms / 2);
        self.query(node, Role::Owner, votes, now_ms, due_ms)
    }

    /// Returns the next action of a read that has no further replica to query.
    fn wait_or_resend(&mut self, now_ms: u64) -> Step {
        let is_due = |it: &&mut Attempt| it.status == Status::Pending && it.resend.is_due(now_ms);
        let Some(attempt) = self.attempts.iter_mut().find(is_due) else {
            return Step::Wait;
        };
        attempt.resend.record_send(now_ms);
        Step::Query(attempt.query.clone())
    }

    fn query(
        &mut self,
        node: &NodeName,
        role: Role,
        votes: usize,
        now_ms: u64,
        due_ms: u64,
    ) -> Step {
        let mut resend = ResendTimer::default();
        resend.record_send(now_ms);
        self.queries_sent += 1;
        let (node, number) = (node.clone(), self.queries_sent);
        let query = Query { node, role, number };
        self.attempts.push(Attempt {
            query: query.clone(),
            votes,
            status: Status::Pending,
            page: None,
            due_ms,
            was_overdue: false,
            resend,
        });
        Step::Query(query)
    }

    /// Returns the pending queries that are overdue. Those to fallbacks never are.
    fn overdue(&self) -> impl Iterator<Item = &Attempt> {
        let attempts = self.attempts.iter();
        attempts.filter(|it| it.was_overdue && it.status == Status::Pending)
    }

    fn owner(&self, node: &NodeName) -> Option<Status> {
        self.status(node, Role::Owner)
    }

    fn fallback(&self, node: &NodeName) -> Option<Status> {
        self.status(node, Role::Fallback)
    }

    fn status(&self, node: &NodeName, role: Role) -> Option<Status> {
        let mut attempts = self.attempts.iter();
        let attempt = attempts.find(|it| it.query.node == *node && it.query.role == role);
        attempt.map(|it| it.status)
    }

    fn votes(&self, role: Role, status: Status) -> usize {
        let attempts = self.attempts.iter();
        let attempts = attempts.filter(|it| it.query.role == role && it.status == status);
        attempts.map(|it| it.votes).sum()
    }
}

#[cfg(test)]
mod tests {
    use rkv_ring::{Partition, ReplicaPosition};

    use super::Status::{Busy, Lost, Misrouted, TimedOut};
    use super::*;
    use crate::coordinate::SharedOrder;

    /// The nodes are one letter each, in upper case if down.
    fn preflist(owners: &str, fallbacks: &str) -> Preflist {
        let name = |letter: char| NodeName::from(letter.to_ascii_lowercase().to_string());
        let position = |(replica, letter): (u8, char)| ReplicaPosition {
            replica,
            node: name(letter),
            up: letter.is_lowercase(),
        };
        Preflist {
            partition: Partition(0),
            ring: crate::test_node::ring().id(),
            places: (0..).zip(owners.chars()).map(position).collect(),
            fallbacks: fallbacks.chars().map(name).collect(),
        }
    }

    fn quorum(pr: u8) -> PageQuorum {
        let policy = GetPolicy {
            n: 3,
            r: 2,
            pr,
            notfound_ok: true,
            timeout_ms: 1_000,
        };
        PageQuorum::new(policy, 0)
    }

    /// Returns the queries that are due at a tick.
    fn due<const N: usize>(quorum: &mut PageQuorum, owners: &str, now_ms: u64) -> [Query; N] {
        let (order, mut queries) = (SharedOrder::new("a".into()).load(), Vec::new());
        quorum.tick(now_ms);
        while let Step::Query(query) = quorum.next(&preflist(owners, "x"), &order, now_ms) {
            queries.push(query);
        }
        queries.try_into().unwrap()
    }

    /// Runs a read with n = 3 and r = 2. Replicas return a page unless `replies` has another result
    /// for their first query. Returns the queried nodes, with `'` for the role of a fallback, and
    /// the last step.
    fn run(owners: &str, fallbacks: &str, pr: u8, replies: &[(&str, Status)]) -> (String, Step) {
        let (mut quorum, order) = (quorum(pr), SharedOrder::new("a".into()).load());
        let (mut queried, mut pending) = (String::new(), Vec::new());
        loop {
            match quorum.next(&preflist(owners, fallbacks), &order, 0) {
                Step::Query(query) => {
                    let node = query.node.as_str();
                    let reply = replies.iter().find(|(of, _)| *of == node);
                    let reply = reply.filter(|_| !queried.contains(node));
                    queried += node;
                    queried += if query.role == Role::Fallback {
                        "'"
                    } else {
                        ""
                    };
                    pending.push((query, reply.map(|(_, status)| *status)));
                }
                Step::Wait => {
                    let (query, failure) = pending.remove(0);
                    quorum.record(&query, failure.map_or(Ok(ReplicaPage::default()), Err));
                }
                last => return (queried, last),
            }
        }
    }

    fn done(queried: &str, is_partial: bool) -> (String, Step) {
        (queried.to_owned(), Step::Done { is_partial })
    }

    #[test]
    fn fallbacks_are_not_queried_while_the_owners_suffice() {
        assert_eq!(run("abc", "de", 0, &[]), done("ab", false));
        assert_eq!(run("Abc", "de", 0, &[]), done("bc", false));
        assert_eq!(run("abc", "de", 0, &[("a", Lost)]), done("abc", false));
        assert_eq!(run("aab", "de", 0, &[]), done("a", false));
    }

    #[test]
    fn overdue_owner_is_replaced_by_an_owner_but_not_by_a_fallback() {
        let mut quorum = quorum(0);
        let [a, b] = due(&mut quorum, "bca", 0);
        assert_eq!(a.node.as_str(), "a");
        quorum.record(&a, Ok(ReplicaPage::default()));
        let [] = due(&mut quorum, "bca", 24);
        let [c] = due(&mut quorum, "bca", 25);
        quorum.record(&c, Err(Busy));
        let [c] = due(&mut quorum, "bca", 50);
        let [] = due(&mut quorum, "bca", 900);
        quorum.record(&c, Ok(ReplicaPage::default()));
        assert_eq!(quorum.stragglers(), Some(vec![b.node]));
    }

    #[test]
    fn unanswered_query_is_resent_and_keeps_its_first_page() {
        let mut quorum = quorum(0);
        let [a, b] = due(&mut quorum, "abC", 0);
        quorum.record(&a, Ok(ReplicaPage::default()));
        for at_ms in [1_000, 3_000] {
            let [] = due(&mut quorum, "abC", at_ms - 1);
            let [again] = due(&mut quorum, "abC", at_ms);
            assert_eq!(again, b);
        }
        quorum.record(&b, Ok(ReplicaPage::default()));
        quorum.record(&b, Err(Lost));
        assert_eq!(quorum.into_pages().len(), 2);
    }

    #[test]
    fn unanswered_query_to_a_fallback_is_resent() {
        let mut quorum = quorum(0);
        let [fallback] = due(&mut quorum, "ABC", 0);
        assert_eq!(due(&mut quorum, "ABC", 1_000), [fallback]);
    }

    #[test]
    fn replies_of_an_earlier_replica_set_do_not_count() {
        let mut quorum = quorum(0);
        let [a, b] = due(&mut quorum, "abc", 0);
        quorum.record(&a, Ok(ReplicaPage::default()));
        let [_, _] = due(&mut quorum, "dbc", 1);
        quorum.record(&b, Ok(ReplicaPage::default()));
        assert!(quorum.into_pages().is_empty());
    }

    #[test]
    fn each_unavailable_owner_gets_a_fallback() {
        assert_eq!(run("ABc", "def", 0, &[]), done("cd'e'", true));
        assert_eq!(run("ABC", "defg", 0, &[]), done("d'e'f'", true));
        assert_eq!(run("Abc", "de", 0, &[("b", Lost)]), done("bcd'e'", true));
        assert_eq!(run("ABc", "def", 0, &[("d", Lost)]), done("cd'e'f'", true));
        assert_eq!(run("ABc", "d", 0, &[("c", Busy)]), done("cc'd'", true));
    }

    #[test]
    fn full_read_waits_for_owners_that_are_not_ready_and_rereads_a_serving_one() {
        let (mut quorum, page) = (quorum(0), ReplicaPage::default);
        let order = SharedOrder::new("a".into()).load();
        let next = |quorum: &mut PageQuorum| quorum.next(&preflist("abc", "x"), &order, 0);
        let [a, b] = due(&mut quorum, "abc", 0);
        quorum.record(&a, Ok(page()));
        quorum.record(&b, Err(Busy));
        // Neither the third owner nor the first queries of the full read return a page.
        for _ in 0..3 {
            let Step::Query(query) = next(&mut quorum) else {
                panic!("an owner was not queried");
            };
            quorum.record(&query, Err(Busy));
        }
        assert_eq!(next(&mut quorum), Step::Retry);
        assert!(quorum.may_read_in_full(&preflist("abc", "x")));

        let [b, c] = due(&mut quorum, "abc", 1);
        quorum.record_rebuilding(&b, page());
        quorum.record_rebuilding(&c, page());
        let [again] = due(&mut quorum, "abc", 2);
        assert_eq!(again.node, a.node);
        quorum.record(&again, Ok(page()));
        assert_eq!(next(&mut quorum), Step::Done { is_partial: false });
        assert_eq!(quorum.into_pages().len(), 3);
    }

    #[test]
    fn read_is_retried_without_a_quorum() {
        let cases = [
            run("ABc", "", 0, &[]),
            run("ABC", "d", 0, &[]),
            run("ABc", "de", 2, &[]),
            run("ABc", "d", 0, &[("d", Misrouted)]),
            run("Abc", "de", 0, &[("b", Misrouted)]),
            run("Abc", "de", 0, &[("b", TimedOut)]),
            run("Abc", "", 0, &[("b", Busy)]),
        ];
        for (queried, last) in cases {
            assert_eq!(last, Step::Retry, "{queried}");
        }
    }
}
