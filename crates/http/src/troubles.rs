//! Says what is wrong in the cluster, node by node: what members report of themselves, and who does not answer.

use std::fmt;

use rkv_messages::trouble::{Cause, Trouble};
use rkv_ring::{NodeName, Status};
use serde::Serialize;

use super::survey::Survey;

/// One thing that is wrong.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub(crate) struct Told {
    /// With whom.
    pub(crate) node: NodeName,
    /// `unreachable`, or the word of a [`Cause`].
    cause: &'static str,
    what: String,
    remedy: String,
    /// Unix time in milliseconds; null: not known.
    since_ms: Option<u64>,
}

impl Told {
    pub(crate) fn is(&self, cause: Cause) -> bool {
        self.cause == cause.as_str()
    }
}

impl fmt::Display for Told {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.node, self.what)
    }
}

/// All of it: what takes most away first, then what has lasted longest.
pub(crate) fn troubles(survey: &Survey) -> Vec<Told> {
    let members = survey.ring().members.iter();
    let members = members.filter(|(_, member)| member.status != Status::Joining);
    let mut all: Vec<(usize, Told)> = Vec::new();
    for (node, _) in members {
        match survey.reports.contains_key(node) {
            true => {
                let told = survey.troubles_of(node);
                all.extend(
                    told.map(|trouble| (urgency(trouble.cause), reported(survey, node, trouble))),
                );
            }
            false => all.extend(unreachable(survey, node).map(|told| (UNREACHABLE, told))),
        }
    }
    if !all.iter().any(|(_, told)| told.is(Cause::NoLeader)) {
        all.extend(halted_shard(survey).map(|told| (urgency(Cause::NoLeader), told)));
    }
    all.sort_by(|(a, x), (b, y)| {
        let since = |told: &Told| told.since_ms.unwrap_or(u64::MAX);
        (a, since(x), &x.node).cmp(&(b, since(y), &y.node))
    });
    all.into_iter().map(|(_, told)| told).collect()
}

/// The place among all that can be wrong of members that do not answer: behind a keyspace without a leader and a lost majority,
/// which follow from that and say more.
const UNREACHABLE: usize = 3;

fn urgency(cause: Cause) -> usize {
    let place = Cause::ALL.iter().position(|known| *known == cause);
    2 * place.unwrap_or(Cause::ALL.len())
}

fn reported(survey: &Survey, node: &NodeName, trouble: &Trouble) -> Told {
    // By the clocks of most: the node's own may be what is wrong.
    let own_ms = survey.vitals(node).map_or(survey.wall_ms, |it| it.wall_ms);
    let lasts_ms = own_ms.saturating_sub(trouble.since_ms);
    Told {
        node: node.clone(),
        cause: trouble.cause.as_str(),
        what: trouble.what.clone(),
        remedy: trouble.remedy.clone(),
        since_ms: Some(survey.wall_ms.saturating_sub(lasts_ms)),
    }
}

/// Returns the alarm for a shard whose replicas have stopped. They cannot raise it themselves,
/// because a stopped replica does not know whether the others have a leader.
fn halted_shard(survey: &Survey) -> Option<Told> {
    let shard = survey.strong().find(|shard| shard.is_halted())?;
    Some(Told {
        node: (*shard.stopped.first()?).clone(),
        cause: Cause::NoLeader.as_str(),
        what: format!("keyspace {} has no leader", shard.what),
        remedy: "bring back its stopped replicas; their alarms say how".to_owned(),
        since_ms: None,
    })
}

/// That `node` does not answer; `None`: this node says so by itself, of a link that is cut.
fn unreachable(survey: &Survey, node: &NodeName) -> Option<Told> {
    let me = survey.view.me();
    let others = survey.reports.keys().filter(|other| *other != me);
    let hears = |other: &&NodeName| {
        // A version that does not say whom it misses says nothing here.
        survey.vitals(other).is_some() && survey.reaches(other, node)
    };
    let hearers: Vec<&str> = others.filter(hears).map(NodeName::as_str).collect();
    let knows_cut = survey.troubles_of(me).any(|t| t.cause == Cause::CutLinks);
    if knows_cut && !hearers.is_empty() {
        return None;
    }
    let is_marked = survey.ring().members.get(node).map(|member| member.status);
    let (what, remedy) = match hearers.as_slice() {
        [] if is_marked == Some(Status::Down) => (
            "unreachable, and marked as down".to_owned(),
            format!("start it; or let it go: rkv cluster remove {node}"),
        ),
        [] => (
            "unreachable".to_owned(),
            format!("start it, or mend its network; gone for good: rkv cluster remove {node}"),
        ),
        names => (
            format!("does not answer {me}, though {} hears it", names.join(", ")),
            format!("look at the network between {me} and {node}"),
        ),
    };
    Some(Told {
        node: node.clone(),
        cause: "unreachable",
        what,
        remedy,
        since_ms: unreachable_since(survey, node),
    })
}

/// Since when this node does not reach `node`, in Unix time.
pub(crate) fn unreachable_since(survey: &Survey, node: &NodeName) -> Option<u64> {
    let missing = &survey.vitals(survey.view.me())?.missing_ms;
    Some(survey.wall_ms.saturating_sub(*missing.get(node)?))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::survey::fixture::*;
    use super::*;

    /// Lost without it: the cause stands behind what follows from it, or a node that is off shows nothing at all.
    #[test]
    fn what_takes_most_away_comes_first() {
        let survey = reporting(survey(cluster(4), &["node4"]), "node1", |report| {
            let vitals = report.vitals.get_or_insert_default();
            vitals.missing_ms.insert("node4".into(), 20_000);
        });
        let survey = troubled(survey, "node2", Cause::DiskSlow);
        let mut survey = troubled(survey, "node3", Cause::DiskFull);
        survey.wall_ms = 60_000;
        let shown = json(&troubles(&survey));
        assert_eq!(
            shown,
            json!([
                {"node": "node4", "cause": "unreachable", "what": "unreachable", "since_ms": 40_000,
                 "remedy": "start it, or mend its network; gone for good: rkv cluster remove node4"},
                {"node": "node3", "cause": "disk_full", "what": "it has disk_full", "remedy": "mend it", "since_ms": 10_000},
                {"node": "node2", "cause": "disk_slow", "what": "it has disk_slow", "remedy": "mend it", "since_ms": 10_000},
            ])
        );
    }

    /// Lost without it: newcomers that nobody has committed yet count as lost, and who reads that does not believe it when it
    /// is true.
    #[test]
    fn who_only_joins_is_not_missed() {
        let survey = survey(joining(founded(), &[2]), &["node2"]);
        assert_eq!(troubles(&survey), []);
    }

    /// Lost without it: a trouble began an hour from now, since the clock that says so is what is wrong.
    #[test]
    fn times_are_by_the_clocks_of_most() {
        let off = reporting(survey(cluster(3), &[]), "node3", |report| {
            report.vitals.get_or_insert_default().wall_ms = 14_000;
        });
        let mut off = troubled(off, "node3", Cause::ClockOff);
        off.wall_ms = 60_000;
        let told = troubles(&off);
        assert_eq!(told.first().and_then(|told| told.since_ms), Some(56_000));
    }
}
