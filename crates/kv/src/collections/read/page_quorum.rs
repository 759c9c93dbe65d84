//! Decides which replicas to query for one page of a collection, and when their replies suffice.
//!
//! The owners are queried first, and only as many as the quorum needs. If some are unavailable and
//! the others cannot reach it, a sloppy read also queries one fallback for each, and waits for all
//! replies. Those are the replicas that a put on this node would write to.

use rkv_messages::message::Role;
use rkv_quorum::policy::{GetPolicy, majority};
use rkv_ring::{NodeName, Preflist};

/// The state of one query.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Status {
    Pending,
    /// The replica returned a page.
    Listed,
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
    /// Query this node. An owner in the role of a fallback replies even if it is catching up.
    Query(NodeName, Role),
    /// Wait for a reply.
    Wait,
    /// Merge the pages. They are partial if they may lack writes that a majority has acknowledged.
    Done { is_partial: bool },
    /// Too few replicas have replied. Start again later.
    Retry,
}

#[derive(Debug)]
struct Query {
    node: NodeName,
    role: Role,
    /// The number of positions that the reply counts for.
    votes: usize,
    status: Status,
}

/// The queries for one page.
#[derive(Debug)]
pub(super) struct PageQuorum {
    policy: GetPolicy,
    queries: Vec<Query>,
}

impl PageQuorum {
    pub(super) fn new(policy: GetPolicy) -> PageQuorum {
        let queries = Vec::new();
        PageQuorum { policy, queries }
    }

    /// Records the result of a query.
    pub(super) fn record(&mut self, node: &NodeName, role: Role, status: Status) {
        let is_it = |query: &&mut Query| query.node == *node && query.role == role;
        if let Some(query) = self.queries.iter_mut().find(is_it) {
            query.status = status;
        }
    }

    /// Returns the next action. A query that it returns counts as pending.
    pub(super) fn next(&mut self, preflist: &Preflist) -> Step {
        let GetPolicy { n, r, pr, .. } = self.policy;
        let places = || preflist.places.iter().take(usize::from(n));
        let is_minority = |available: usize| available < usize::from(majority(n));
        let needed = usize::from(r.max(pr));
        let owners = self.votes(Role::Owner, Status::Listed);
        if owners >= needed {
            let is_partial = is_minority(places().filter(|position| position.up).count());
            return Step::Done { is_partial };
        }
        let pending = self.votes(Role::Owner, Status::Pending);
        if owners + pending >= needed {
            return Step::Wait;
        }
        if let Some(next) = places().find(|it| it.up && self.owner(&it.node).is_none()) {
            let votes = places()
                .filter(|position| position.node == next.node)
                .count();
            return self.query(&next.node, Role::Owner, votes);
        }
        if pending > 0 {
            return Step::Wait;
        }

        let is_unavailable = |node| matches!(self.owner(node), None | Some(Status::Lost));
        let unavailable = places().filter(|it| is_unavailable(&it.node)).count();
        let is_cut_off = is_minority(usize::from(n).saturating_sub(unavailable));
        let may_be_sloppy = self.policy.notfound_ok
            && owners >= usize::from(pr)
            && self.votes(Role::Owner, Status::Misrouted) == 0
            && self.votes(Role::Owner, Status::TimedOut) == 0
            && (is_cut_off || (unavailable > 0 && !preflist.fallbacks.is_empty()));
        if !may_be_sloppy {
            return Step::Retry;
        }
        let busy = places().map(|position| &position.node);
        let busy = busy.filter(|node| self.owner(node) == Some(Status::Busy));
        let is_usable = |node: &&NodeName| {
            matches!(
                self.fallback(node),
                None | Some(Status::Pending | Status::Listed)
            )
        };
        let fallbacks = preflist.fallbacks.iter().filter(is_usable);
        let mut substitutes = busy.chain(fallbacks.take(unavailable));
        if let Some(next) = substitutes.find(|node| self.fallback(node).is_none()) {
            return self.query(next, Role::Fallback, 1);
        }
        if self.votes(Role::Fallback, Status::Pending) > 0 {
            return Step::Wait;
        }
        match owners + self.votes(Role::Fallback, Status::Listed) >= usize::from(r) {
            true => Step::Done { is_partial: true },
            false => Step::Retry,
        }
    }

    fn query(&mut self, node: &NodeName, role: Role, votes: usize) -> Step {
        self.queries.push(Query {
            node: node.clone(),
            role,
            votes,
            status: Status::Pending,
        });
        Step::Query(node.clone(), role)
    }

    fn owner(&self, node: &NodeName) -> Option<Status> {
        self.status(node, Role::Owner)
    }

    fn fallback(&self, node: &NodeName) -> Option<Status> {
        self.status(node, Role::Fallback)
    }

    fn status(&self, node: &NodeName, role: Role) -> Option<Status> {
        let mut queries = self.queries.iter();
        let query = queries.find(|query| query.node == *node && query.role == role);
        query.map(|query| query.status)
    }

    fn votes(&self, role: Role, status: Status) -> usize {
        let queries = self.queries.iter();
        let queries = queries.filter(|query| query.role == role && query.status == status);
        queries.map(|query| query.votes).sum()
    }
}

#[cfg(test)]
mod tests {
    use rkv_ring::{Partition, ReplicaPosition};

    use super::Status::{Busy, Listed, Lost, Misrouted, TimedOut};
    use super::*;

    /// Runs a read with n = 3 and r = 2. The owners are one letter each, in upper case if down.
    /// Replicas return a page unless `replies` has another result for their first query. Returns
    /// the queried nodes, with `'` for the role of a fallback, and the last step.
    fn run(owners: &str, fallbacks: &str, pr: u8, replies: &[(&str, Status)]) -> (String, Step) {
        let name = |letter: char| NodeName::from(letter.to_ascii_lowercase().to_string());
        let position = |(replica, letter): (u8, char)| ReplicaPosition {
            replica,
            node: name(letter),
            up: letter.is_lowercase(),
        };
        let preflist = Preflist {
            partition: Partition(0),
            ring: crate::test_node::ring().id(),
            places: (0..).zip(owners.chars()).map(position).collect(),
            fallbacks: fallbacks.chars().map(name).collect(),
        };
        let mut quorum = PageQuorum::new(GetPolicy {
            n: 3,
            r: 2,
            pr,
            notfound_ok: true,
            timeout_ms: 1_000,
        });
        let (mut queried, mut pending) = (String::new(), Vec::new());
        loop {
            match quorum.next(&preflist) {
                Step::Query(node, role) => {
                    let reply = replies.iter().find(|(of, _)| *of == node.as_str());
                    let reply = reply.filter(|_| !queried.contains(node.as_str()));
                    queried += node.as_str();
                    queried += if role == Role::Fallback { "'" } else { "" };
                    pending.push((node, role, reply.map_or(Listed, |(_, status)| *status)));
                }
                Step::Wait => {
                    let (node, role, status) = pending.remove(0);
                    quorum.record(&node, role, status);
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
    fn each_unavailable_owner_gets_a_fallback() {
        assert_eq!(run("ABc", "def", 0, &[]), done("cd'e'", true));
        assert_eq!(run("ABC", "defg", 0, &[]), done("d'e'f'", true));
        assert_eq!(run("Abc", "de", 0, &[("b", Lost)]), done("bcd'e'", true));
        assert_eq!(run("ABc", "def", 0, &[("d", Lost)]), done("cd'e'f'", true));
        assert_eq!(run("ABc", "d", 0, &[("c", Busy)]), done("cc'd'", true));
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
            run("abc", "de", 0, &[("a", Busy), ("b", Busy)]),
        ];
        for (queried, last) in cases {
            assert_eq!(last, Step::Retry, "{queried}");
        }
    }
}
