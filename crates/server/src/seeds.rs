//! Chooses the seed that a node joins, and the node that bootstraps a new cluster.
//!
//! All hosts may use the same seed list. The rules are:
//!
//! - If a seed belongs to an existing cluster, join it.
//! - If all seeds are standalone, the first in the list bootstraps and the others join it.
//! - A node that is not in the list joins the first seed that replies.
//! - A seed with a pending join counts as a cluster. A late node joins it too, even if the late
//!   node is first in the list, so one commit admits all nodes.
//!
//! An operator always has to commit the join. A node without data serves no requests until it is a
//! member or turns out to be the bootstrap node.

use std::sync::Weak;
use std::time::{Duration, Instant};

use rkv_kv::NodeCore;
use rkv_ring::cluster::AdminRequest;
use tokio::sync::oneshot;

use crate::world::RealWorld;

/// Interval at which a standalone node probes its seeds.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// The probe interval while a seed is up but gossip has not described it yet.
const UNKNOWN_PROBE_INTERVAL: Duration = Duration::from_millis(100);
/// How long to wait for seeds earlier in the list to start.
const SEED_START_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval at which an unchanged log line is repeated.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// The result of probing a seed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Seen {
    /// No node accepts connections there.
    Unreachable,
    /// A node that gossip has not described yet. It may be a member of a cluster.
    Unknown,
    /// This node itself.
    Itself,
    /// A standalone node: a cluster of one.
    Standalone,
    /// A member of a larger cluster, or a node with pending joins.
    Member,
}

/// The next action of a standalone node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Choice {
    /// Ask the seed at this index to join.
    Ask(usize),
    /// Bootstrap the cluster, and let the others join.
    Bootstrap,
    /// Probe again later.
    Wait,
}

/// Applies the rules above. If `is_late` is set, seeds that are still unreachable are no longer
/// waited for.
fn choose(seeds: &[Seen], is_late: bool) -> Choice {
    let first = |seen: Seen| seeds.iter().position(|seed| *seed == seen);
    if let Some(member) = first(Seen::Member) {
        return Choice::Ask(member);
    }
    if seeds.contains(&Seen::Unknown) {
        return Choice::Wait;
    }
    let (alone, itself) = (first(Seen::Standalone), first(Seen::Itself));
    let ahead = &seeds[..itself.unwrap_or(0).min(alone.unwrap_or(seeds.len()))];
    if ahead.contains(&Seen::Unreachable) && !is_late {
        return Choice::Wait;
    }
    match (alone, itself) {
        (Some(alone), Some(itself)) if itself < alone => Choice::Bootstrap,
        (Some(alone), _) => Choice::Ask(alone),
        (None, Some(_)) => Choice::Bootstrap,
        (None, None) => Choice::Wait,
    }
}

/// Rate-limits repeated log lines.
#[derive(Default)]
struct LogLimiter(Option<(String, Instant)>);

impl LogLimiter {
    fn should_log(&mut self, text: &str) -> bool {
        let is_known =
            |(logged, at): &(String, Instant)| logged == text && at.elapsed() < LOG_INTERVAL;
        if self.0.as_ref().is_some_and(is_known) {
            return false;
        }
        self.0 = Some((text.to_owned(), Instant::now()));
        true
    }
}

/// Probes the seeds until this node has joined a cluster or staged a join for an operator to
/// commit. `has_chosen` is dropped after the first round of probes that gives a definite result.
pub(crate) async fn join_seeds(
    seeds: Vec<String>,
    engine: Weak<NodeCore>,
    world: Weak<RealWorld>,
    has_chosen: oneshot::Sender<()>,
) {
    let mut has_chosen = Some(has_chosen);
    let (began, mut logged) = (Instant::now(), LogLimiter::default());
    while !seeds.is_empty() {
        if !engine
            .upgrade()
            .is_some_and(|engine| is_standalone(&engine))
        {
            return;
        }
        let is_late = began.elapsed() > SEED_START_TIMEOUT;
        let mut seen = Vec::new();
        for seed in &seeds {
            seen.push(probe(seed, &engine, &world, is_late).await);
        }
        let choice = choose(&seen, is_late);
        if choice != Choice::Wait
            && let Some(engine) = engine.upgrade()
        {
            engine.expect_join(choice != Choice::Bootstrap);
        }
        if choice == Choice::Wait && seen.contains(&Seen::Unknown) {
            tokio::time::sleep(UNKNOWN_PROBE_INTERVAL).await;
            continue;
        }
        drop(has_chosen.take());
        match choice {
            Choice::Ask(at) => match ask(&seeds[at], &engine).await {
                Some(Ok(())) => {
                    let seed = &seeds[at];
                    tracing::info!(
                        "staged a join through {seed}; run `rkv cluster commit` there to complete \
                         it"
                    );
                    return;
                }
                Some(Err(why)) if logged.should_log(&why) => {
                    tracing::warn!(seed = seeds[at], "failed to join: {why}");
                }
                Some(Err(_)) => {}
                None => return,
            },
            Choice::Bootstrap => {
                let text = "this node is the first reachable entry of `cluster.seeds`; waiting for the others to join it";
                if logged.should_log(text) {
                    tracing::info!("{text}");
                }
            }
            Choice::Wait => {
                let text = "no node in `cluster.seeds` is reachable yet";
                if is_late && logged.should_log(text) {
                    tracing::warn!("{text}");
                }
            }
        }
        tokio::time::sleep(PROBE_INTERVAL).await;
    }
}

/// Returns whether this node is standalone and has no staged join.
fn is_standalone(engine: &NodeCore) -> bool {
    engine.view().ring().members.len() == 1 && engine.asked().is_none()
}

async fn probe(
    seed: &str,
    engine: &Weak<NodeCore>,
    world: &Weak<RealWorld>,
    is_late: bool,
) -> Seen {
    let Some(transport) = world.upgrade().map(|world| world.transport()) else {
        return Seen::Unreachable;
    };
    let Ok(peer) = transport.connect(seed).await else {
        return Seen::Unreachable;
    };
    let (Some(engine), Some(world)) = (engine.upgrade(), world.upgrade()) else {
        return Seen::Unreachable;
    };
    let view = engine.view();
    let me = view.ring().members.get(view.me());
    if me.is_some_and(|me| me.incarnation == peer.incarnation) {
        return Seen::Itself;
    }
    match world.has_cluster_peers(&peer.name) {
        Some(true) => Seen::Member,
        Some(false) => Seen::Standalone,
        // Gossip needs a moment, and may never reach this seed.
        None if is_late => Seen::Standalone,
        None => Seen::Unknown,
    }
}

/// Asks `seed` to stage this node's join. `None` if the node is shutting down.
async fn ask(seed: &str, engine: &Weak<NodeCore>) -> Option<Result<(), String>> {
    let (tx, rx) = tokio::sync::oneshot::channel();
    let request = AdminRequest::Join {
        peer: seed.to_owned(),
    };
    engine.upgrade()?.admin(
        request,
        Box::new(move |result| {
            let _ = tx.send(result);
        }),
    );
    let result = rx.await.ok()?;
    Some(result.map(drop).map_err(|refusal| refusal.message()))
}

#[cfg(test)]
mod tests {
    use super::Seen::*;
    use super::*;

    #[test]
    fn first_seed_bootstraps_and_the_others_join_it() {
        for (seeds, is_late, choice) in [
            (
                &[Itself, Standalone, Standalone][..],
                false,
                Choice::Bootstrap,
            ),
            (&[Standalone, Itself, Standalone], false, Choice::Ask(0)),
            (&[Standalone, Standalone, Itself], false, Choice::Ask(0)),
            // Some seeds have not started yet.
            (
                &[Itself, Unreachable, Unreachable],
                false,
                Choice::Bootstrap,
            ),
            (&[Unreachable, Itself, Standalone], false, Choice::Wait),
            (&[Unreachable, Standalone, Itself], false, Choice::Wait),
            (&[Unreachable, Itself, Standalone], true, Choice::Bootstrap),
            (&[Unreachable, Standalone, Itself], true, Choice::Ask(1)),
            // Every node joins an existing cluster.
            (&[Itself, Standalone, Member], false, Choice::Ask(2)),
            (&[Unreachable, Member, Itself], false, Choice::Ask(1)),
            // A seed that is up may be a member of the cluster that this node belonged to.
            (&[Itself, Unknown, Unreachable], false, Choice::Wait),
            (&[Standalone, Itself, Unknown], false, Choice::Wait),
            (&[Itself, Unknown, Member], false, Choice::Ask(2)),
            // A node that is not in the list joins the first seed that replies.
            (&[Unreachable, Standalone], false, Choice::Ask(1)),
            (&[Unreachable, Unreachable], true, Choice::Wait),
            (&[Itself], false, Choice::Bootstrap),
        ] {
            assert_eq!(choose(seeds, is_late), choice, "{seeds:?} {is_late}");
        }
    }
}
