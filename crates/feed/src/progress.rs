//! Polls the members to learn up to which time a log is complete, and whether a proof has ended.
//!
//! **Invariant:** a write that w nodes have acknowledged is logged once all but w - 1 members have
//! *passed* a later poll. A member passes if it replied to that poll, no hint or former replica was
//! waiting for it, and it later has no mark from before the poll's end.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use rkv_changes::Error;
use rkv_changes::quorum::Action;
use rkv_ring::{NodeName, RingId};
use rkv_vnode::View;

use crate::Backlog;
use crate::log::Log;
use crate::peers::Peers;
use crate::protocol::{Reply, Request};

const POLL_INTERVAL_MS: u64 = 500;
const POLL_TIMEOUT_MS: u64 = 1_000;
const APPEND_INTERVAL_MS: u64 = 1_000;
/// The pause between the polls for a waiting caller.
const WAIT_INTERVAL_MS: u64 = 250;
/// How long such a caller tolerates a member that is silent or has another ring.
const SILENCE_MS: u64 = 3_000;
const EXPORT_TIMEOUT_MS: u64 = 30_000;
/// Beyond this number of open polls, every second one is forgotten.
const MAX_OPEN_POLLS: usize = 128;

/// The replies to one round of requests. Only `unix_ms` is not on the caller's monotonic clock.
#[derive(Default)]
struct Poll {
    unix_ms: u64,
    start_ms: u64,
    /// The time of the last reply.
    end_ms: u64,
    backlogs: BTreeMap<NodeName, Backlog>,
    /// One for each other member.
    errors: Vec<Error>,
}

/// A poll that enough members can still pass.
struct OpenPoll {
    unix_ms: u64,
    end_ms: u64,
    waits_for: BTreeSet<NodeName>,
    /// How many of those need not pass.
    spare: usize,
}

/// Computes the complete time from successive polls.
#[derive(Default)]
struct Completeness {
    ring: Option<RingId>,
    open: Vec<OpenPoll>,
}

impl Completeness {
    /// Returns the time of the latest poll that all but `spare` members have now passed.
    fn step(&mut self, ring: RingId, poll: &Poll, spare: usize) -> Option<u64> {
        // A handoff gives an entry a younger mark on another member.
        if self.ring.replace(ring) != Some(ring) {
            self.open.clear();
        }
        let mut eligible = BTreeSet::from_iter(poll.backlogs.keys().cloned());
        for node in poll.backlogs.values().flat_map(|it| &it.lacking) {
            eligible.remove(node);
        }
        for node in &eligible {
            let age_ms = poll.backlogs[node].oldest_age_ms;
            let oldest_ms = age_ms.map_or(u64::MAX, |ms| poll.start_ms.saturating_sub(ms));
            for open in self.open.iter_mut().filter(|it| it.end_ms < oldest_ms) {
                open.waits_for.remove(node);
            }
        }
        let passed = self
            .open
            .iter()
            .rposition(|it| it.waits_for.len() <= it.spare);
        let passed = passed.and_then(|at| self.open.drain(..=at).next_back());
        if self.open.len() >= MAX_OPEN_POLLS {
            self.open = self.open.drain(..).step_by(2).collect();
        }
        let excluded = poll.errors.len() + poll.backlogs.len() - eligible.len();
        self.open
            .extend(spare.checked_sub(excluded).map(|spare| OpenPoll {
                unix_ms: poll.unix_ms,
                end_ms: poll.end_ms,
                waits_for: eligible,
                spare,
            }));
        passed.map(|it| it.unix_ms)
    }
}

fn members(view: &View) -> Vec<&NodeName> {
    view.peers().chain([view.me()]).collect()
}

fn failure(reply: Result<Reply, Error>) -> Error {
    reply
        .err()
        .unwrap_or_else(|| Error::Failed("unexpected reply from a member".to_owned()))
}

async fn poll(peers: &Peers, view: &View, keyspace: u32) -> Poll {
    let mut poll = Poll {
        unix_ms: peers.node.host().wall_ms(),
        start_ms: peers.node.now_ms(),
        ..Poll::default()
    };
    let mut calls = Vec::new();
    for member in members(view) {
        let call = peers.call(
            member,
            view.id(),
            Request::Backlog { keyspace },
            POLL_TIMEOUT_MS,
        );
        calls.push(async move { (member, call.await, peers.node.now_ms()) });
    }
    for (member, reply, at_ms) in join_all(calls).await {
        match reply {
            Ok(Reply::Backlog(backlog)) => {
                poll.backlogs.insert(member.clone(), backlog);
                poll.end_ms = poll.end_ms.max(at_ms);
            }
            other => poll.errors.push(failure(other)),
        }
    }
    poll
}

/// Logs the complete time and flushes while this node leads the log. Returns the pause until the
/// next call.
pub(crate) async fn lead(peers: &Peers, log: &Log) -> Result<u64, Error> {
    let (node, mut completeness) = (&*peers.node, Completeness::default());
    let (mut complete_ms, mut floor, mut due_ms) = (None, 0, 0);
    while peers.env.leads(&log.name) {
        let layout = log.layout(node)?;
        let poll = poll(peers, &layout.view, log.keyspace).await;
        let passed = completeness.step(layout.view.id(), &poll, layout.min_copies() - 1);
        complete_ms = passed.or(complete_ms);
        if poll.start_ms >= due_ms || layout.floor > floor {
            let action = Action::Progress {
                complete_ms: complete_ms.take(),
            };
            floor = log.append(node, action).await?.state.floor;
            due_ms = poll.start_ms + APPEND_INTERVAL_MS;
        }
        while node.now_ms() < poll.start_ms + POLL_INTERVAL_MS && log.layout(node)?.floor <= floor {
            peers.env.sleep(POLL_INTERVAL_MS / 4).await;
        }
    }
    Ok(WAIT_INTERVAL_MS)
}

/// See [`Cluster::await_exported`](crate::Cluster::await_exported).
pub(crate) async fn await_exported(peers: &Peers, log: &Log) -> Result<(), Error> {
    let (started_ms, mut completeness) = (peers.node.now_ms(), Completeness::default());
    let mut all_replied_ms = None;
    loop {
        let view = log.layout(&peers.node)?.view;
        let mut poll = poll(peers, &view, log.keyspace).await;
        if let Some(error) = poll.errors.pop() {
            if poll.start_ms > all_replied_ms.unwrap_or(started_ms) + SILENCE_MS {
                return Err(error);
            }
        // The first full poll shows only that all members have the ring.
        } else if all_replied_ms.replace(poll.end_ms).is_some()
            && completeness.step(view.id(), &poll, 0).is_some()
        {
            return Ok(());
        } else if poll.start_ms > started_ms + EXPORT_TIMEOUT_MS {
            let lacking = poll.backlogs.values().find_map(|it| it.lacking.first());
            let oldest = poll.backlogs.iter().max_by_key(|it| it.1.oldest_age_ms);
            let member = lacking.or(oldest.map(|it| it.0)).unwrap_or(view.me());
            return Err(Error::Unavailable(format!(
                "{member} has not exported all its writes yet"
            )));
        }
        peers.env.sleep(WAIT_INTERVAL_MS).await;
    }
}

/// See [`Cluster::prove`](crate::Cluster::prove).
pub(crate) async fn prove(peers: &Peers) -> Result<(), Error> {
    let (view, started_ms) = (peers.node.view(), peers.node.now_ms());
    let (ring, mut proofs) = (view.id(), Vec::new());
    for member in members(&view) {
        proofs.push(async move {
            let (mut since, mut replied_ms) = (None, started_ms);
            while peers.node.view().id() == ring {
                match peers
                    .call(member, ring, Request::Prove { since }, POLL_TIMEOUT_MS)
                    .await
                {
                    Ok(Reply::Proof {
                        is_complete: true, ..
                    }) => return Ok(()),
                    Ok(Reply::Proof { since: start, .. }) => {
                        (since, replied_ms) = (Some(start), peers.node.now_ms())
                    }
                    other if peers.node.now_ms() > replied_ms + SILENCE_MS => {
                        return Err(failure(other));
                    }
                    _ => {}
                }
                peers.env.sleep(WAIT_INTERVAL_MS).await;
            }
            Err(Error::Unavailable("the ring has changed".to_owned()))
        });
    }
    futures::future::try_join_all(proofs).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Polls three members once a second, and returns the complete time in seconds after each poll.
    /// A member is silent (`-`), has no mark (`.`), has a hint for member 0 (`h`), or has a mark of
    /// the given age in seconds. A fourth character stands for another ring.
    fn complete<const N: usize>(spare: usize, polls: [&str; N]) -> [u64; N] {
        let mut ring = rkv_kv::test_node::single_node_ring("0", 8).id();
        let (mut completeness, mut poll) = (Completeness::default(), Poll::default());
        polls.map(|replies| {
            let ms = poll.start_ms + 1_000;
            poll = Poll {
                unix_ms: ms,
                start_ms: ms,
                end_ms: ms + 10,
                ..Poll::default()
            };
            ring.epoch.0 = replies.len() as u64;
            for (node, reply) in ["0", "1", "2"].into_iter().zip(replies.chars()) {
                let backlog = Backlog {
                    oldest_age_ms: reply.to_digit(10).map(|it| 1_000 * u64::from(it)),
                    lacking: (reply == 'h').then(|| "0".into()).into_iter().collect(),
                };
                match reply {
                    '-' => poll.errors.push(Error::Disabled),
                    _ => drop(poll.backlogs.insert(node.into(), backlog)),
                }
            }
            completeness.step(ring, &poll, spare).unwrap_or(0) / 1_000
        })
    }

    #[test]
    fn all_but_the_spare_members_must_have_exported_their_earlier_marks() {
        assert_eq!(
            complete(1, ["00-", "00-", "01-", "01-", "..-"]),
            [0, 1, 0, 2, 4]
        );
        assert_eq!(complete(0, ["..-", "..9", "..9", "..."]), [0, 0, 0, 3]);
    }

    #[test]
    fn hints_silence_and_ring_changes_void_a_poll() {
        assert_eq!(complete(1, [".h-", "...", "..."]), [0, 0, 2]);
        assert_eq!(complete(1, [".--", "...", "..."]), [0, 0, 2]);
        assert_eq!(complete(1, ["...", "...r", "...r"]), [0, 0, 2]);
    }
}
