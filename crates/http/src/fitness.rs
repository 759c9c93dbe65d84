//! Judges whether this node should be sent requests: not while it fails what another node would serve, nor while it serves
//! nothing.
//!
//! When all nodes have the same trouble, each is as good as the others: a load balancer that finds none ready turns everybody away,
//! also those whose reads would be answered.

use std::collections::BTreeSet;
use std::time::Duration;

use rkv_messages::trouble::Cause;
use rkv_quorum::policy::majority;
use rkv_ring::{NodeName, Partition, Status};
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::Http;
use super::survey::Survey;

/// How long members may take to say how they are: load balancers wait a second or two.
const ASK_MS: u64 = 400;
/// For how long a judgement holds for who asks next.
const HOLDS: Duration = Duration::from_millis(500);

/// Why this node should not be sent requests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Unfit {
    /// A word: `no_quorum`, `not_member`, or that of a [`Cause`].
    pub(crate) reason: &'static str,
    /// What is wrong and what to do about it.
    pub(crate) message: String,
}

/// The judgement of a moment ago.
#[derive(Debug, Default)]
pub(crate) struct Judged(Mutex<Option<(Instant, Option<Unfit>)>>);

/// Judges this node; asks others only when something is wrong here.
pub(crate) async fn judge(http: &Http) -> Option<Unfit> {
    if is_well(http) {
        return None;
    }
    let mut judged = http.judged.0.lock().await;
    if let Some((at, unfit)) = &*judged
        && at.elapsed() < HOLDS
    {
        return unfit.clone();
    }
    let survey = Survey::take_within(http, ASK_MS).await.ok()?;
    let unfit = unfit(&survey);
    *judged = Some((Instant::now(), unfit.clone()));
    unfit
}

/// Whether nothing is wrong with this node, and it reaches most owners of each partition: nobody could do better.
fn is_well(http: &Http) -> bool {
    let (view, host) = (http.engine.view(), http.engine.host());
    let missing = host.vitals().unwrap_or_default().missing_ms;
    let enough = usize::from(majority(view.ring().replicas));
    let is_reached = |node: &&NodeName| view.is_up(node) && !missing.contains_key(*node);
    let mut rows = view.ring().rows.iter();
    view.serves()
        && host.troubles().is_empty()
        && rows.all(|row| row.iter().filter(is_reached).count() >= enough)
}

/// Whether a node with this trouble fails some of what is asked through it. One whose own disk takes nothing does not: it has the
/// other owners store what is written through it, as any other node would.
fn spoils(cause: Cause) -> bool {
    matches!(
        cause,
        Cause::ClockOff | Cause::RingNotSaved | Cause::NoLeader
    )
}

/// Why this node should not be asked; `None`: no other would do better.
fn unfit(survey: &Survey) -> Option<Unfit> {
    let (view, me) = (&survey.view, survey.view.me());
    if !view.serves() {
        let message = "this node is no full member of its cluster: ask another";
        return Some(because("not_member", message.to_owned()));
    }
    // Even if every node has this alarm: a rolling upgrade must not continue past it.
    let mut alarms = survey.troubles_of(me);
    if let Some(alarm) = alarms.find(|alarm| alarm.cause == Cause::ReplicaStopped) {
        let message = format!("{}; {}", alarm.what, alarm.remedy);
        return Some(because(alarm.cause.as_str(), message));
    }
    let mine = served_through(survey, me);
    let others: Vec<&NodeName> = survey
        .reports
        .keys()
        .filter(|node| *node != me && stands_in(survey, node))
        .collect();
    let is_sound = |node: &&&NodeName| !survey.troubles_of(node).any(|t| spoils(t.cause));
    let sound: Vec<&NodeName> = others.iter().filter(is_sound).copied().collect();
    let own = Cause::ALL.iter().filter(|cause| spoils(**cause));
    let mut own = own.filter_map(|cause| survey.troubles_of(me).find(|t| t.cause == *cause));
    if let Some(trouble) = own.next().filter(|_| !sound.is_empty()) {
        let message = format!("{}; {}", trouble.what, trouble.remedy);
        return Some(because(trouble.cause.as_str(), message));
    }
    let has_better = || {
        let mut others = sound.iter();
        others.any(|node| served_through(survey, node) > mine)
            || served_among(survey, &silent(survey)) > mine
    };
    (mine == 0 || has_better()).then(|| lacks_quorum(survey, mine))
}

fn because(reason: &'static str, message: String) -> Unfit {
    Unfit { reason, message }
}

fn lacks_quorum(survey: &Survey, mine: usize) -> Unfit {
    let links = [Cause::NoMajority, Cause::CutLinks];
    let mut own = survey.troubles_of(survey.view.me());
    let own = own.find(|trouble| links.contains(&trouble.cause));
    let all = survey.ring().partitions.get();
    let served = format!("this node reaches a quorum of {mine} of {all} partitions");
    match own {
        Some(trouble) => because(
            trouble.cause.as_str(),
            format!("{served}; {}; {}", trouble.what, trouble.remedy),
        ),
        None => because("no_quorum", served),
    }
}

fn stands_in(survey: &Survey, node: &NodeName) -> bool {
    let member = survey.ring().members.get(node);
    member.is_some_and(|member| member.status.stands_in())
}

/// Partitions of which `asked` reaches a quorum. Who has not reported in time is taken at its best: it may be busy.
fn served_through(survey: &Survey, asked: &NodeName) -> usize {
    let answers = |owner: &NodeName, partition| {
        let is_silent = !survey.reports.contains_key(owner);
        is_silent || survey.serving_totals(owner, partition).is_some()
    };
    count(survey, |owner, partition| {
        survey.reaches(asked, owner) && answers(owner, partition)
    })
}

/// Partitions of which these nodes are a quorum by themselves.
fn served_among(survey: &Survey, nodes: &BTreeSet<&NodeName>) -> usize {
    count(survey, |owner, _| nodes.contains(owner))
}

fn count(survey: &Survey, counts: impl Fn(&NodeName, Partition) -> bool) -> usize {
    let ring = survey.ring();
    let enough = usize::from(majority(ring.replicas));
    let has_quorum = |partition: &Partition| {
        let row = ring.row(*partition).iter();
        row.filter(|owner| counts(owner, *partition)).count() >= enough
    };
    ring.partitions.partitions().filter(has_quorum).count()
}

/// Members of which neither this node nor one that it reaches hears anything: they may serve each other beyond a cut. Not those
/// that an operator has marked as down.
fn silent(survey: &Survey) -> BTreeSet<&NodeName> {
    let members = survey.ring().members.iter();
    let members = members.filter(|(_, m)| m.status.stands_in() && m.status != Status::Down);
    let is_heard = |node: &NodeName| {
        let mut reporters = survey.reports.keys();
        reporters.any(|reporter| survey.reaches(reporter, node))
    };
    members
        .map(|(node, _)| node)
        .filter(|node| !is_heard(node))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::super::survey::fixture::*;
    use super::*;

    fn reason(survey: &Survey) -> Option<&'static str> {
        unfit(survey).map(|unfit| unfit.reason)
    }

    /// Lost without it: a load balancer sends requests to a node whose clock has it refuse them while others would take them; or
    /// finds no node at all when all clocks differ, and nobody can read either.
    #[test]
    fn a_node_is_unfit_while_another_would_do_better() {
        let three = || survey(cluster(3), &[]);
        assert_eq!(reason(&three()), None);
        for cause in Cause::ALL {
            let always = (cause == Cause::ReplicaStopped).then(|| cause.as_str());
            let expected = spoils(cause).then(|| cause.as_str()).or(always);
            assert_eq!(reason(&troubled(three(), "node1", cause)), expected);
            assert_eq!(reason(&troubled(three(), "node2", cause)), None);
            let all = ["node1", "node2", "node3"];
            let all = all.iter().fold(three(), |s, node| troubled(s, node, cause));
            assert_eq!(reason(&all), always, "{cause:?} everywhere");
        }
        assert_eq!(
            reason(&troubled(survey(founded(), &[]), "node1", Cause::ClockOff)),
            None
        );
    }

    #[test]
    fn node_that_reaches_no_leader_is_not_ready() {
        let survey = troubled(survey(cluster(3), &[]), "node1", Cause::NoLeader);
        assert_eq!(reason(&survey), Some("no_leader"));
    }

    /// Lost without it: a node behind a cut gets requests that it cannot serve.
    #[test]
    fn a_node_is_unfit_while_it_reaches_less_than_others() {
        assert_eq!(reason(&survey(cluster(3), &["node2"])), None);
        assert_eq!(
            reason(&survey(cluster(3), &["node2", "node3"])),
            Some("no_quorum")
        );
        // The three that are silent may serve more than the two that are here; of four, two serve as much as two.
        let five = survey(cluster(5), &["node3", "node4", "node5"]);
        assert_eq!(reason(&five), Some("no_quorum"));
        assert_eq!(reason(&survey(cluster(4), &["node3", "node4"])), None);
        // One cut link of three nodes leaves each a majority; two of them leave one node alone, and the others not.
        let one = || cut(survey(cluster(3), &[]), "node1", "node2");
        assert_eq!(reason(&one()), None);
        assert_eq!(reason(&cut(one(), "node1", "node3")), Some("no_quorum"));
        assert_eq!(reason(&cut(one(), "node2", "node3")), None);
    }
}
