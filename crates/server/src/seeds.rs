//! Chooses the seed that a node asks to join, and the node that founds.
//!
//! The same list may stand on all machines. A cluster that is there already is joined. Where all are alone, the first of the
//! list founds and the others ask it. A node that is not in the list asks the first that answers. In each case a person
//! commits. Whom somebody has asked already counts as a cluster: who comes late asks it too, be he the first of the list, and one
//! commit joins all.
//!
//! A node without data serves no requests until it is a member or turns out to be the bootstrap node.

use std::sync::Weak;
use std::time::{Duration, Instant};

use rkv_kv::Engine;
use rkv_ring::cluster::AdminRequest;
use tokio::sync::oneshot;

use crate::world::RealWorld;

/// How often a node without a cluster looks at its seeds.
const AGAIN: Duration = Duration::from_secs(1);
/// The same while a seed is up and gossip has not described it yet.
const AGAIN_IF_UNKNOWN: Duration = Duration::from_millis(100);
/// How long the nodes that stand further up in the list may take to start.
const LATE: Duration = Duration::from_secs(10);
/// How often what has not changed is said again.
const SAY_AGAIN: Duration = Duration::from_secs(60);

/// What a node sees at the address of a seed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Seen {
    /// No node accepts connections there.
    Nobody,
    /// A node that gossip has not described yet. It may be a member of a cluster.
    Unknown,
    /// Itself.
    Itself,
    /// A node that is a cluster of its own.
    Alone,
    /// A member of a cluster with others, or one that others have asked to join.
    Member,
}

/// What a node without a cluster does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Choice {
    /// It asks this one of the list.
    Ask(usize),
    /// It is the one that the others ask.
    Found,
    /// It looks again later.
    Wait,
}

/// The rule. `is_late` says that who has not turned up by now is not waited for.
fn choose(seeds: &[Seen], is_late: bool) -> Choice {
    let first = |seen: Seen| seeds.iter().position(|seed| *seed == seen);
    if let Some(member) = first(Seen::Member) {
        return Choice::Ask(member);
    }
    if seeds.contains(&Seen::Unknown) {
        return Choice::Wait;
    }
    let (alone, itself) = (first(Seen::Alone), first(Seen::Itself));
    let ahead = &seeds[..itself.unwrap_or(0).min(alone.unwrap_or(seeds.len()))];
    if ahead.contains(&Seen::Nobody) && !is_late {
        return Choice::Wait;
    }
    match (alone, itself) {
        (Some(alone), Some(itself)) if itself < alone => Choice::Found,
        (Some(alone), _) => Choice::Ask(alone),
        (None, Some(_)) => Choice::Found,
        (None, None) => Choice::Wait,
    }
}

/// Says a thing once, and again after a while.
#[derive(Default)]
struct Said(Option<(String, Instant)>);

impl Said {
    fn is_news(&mut self, text: &str) -> bool {
        let is_known = |(said, at): &(String, Instant)| said == text && at.elapsed() < SAY_AGAIN;
        if self.0.as_ref().is_some_and(is_known) {
            return false;
        }
        self.0 = Some((text.to_owned(), Instant::now()));
        true
    }
}

/// Until this node is in a cluster with others, or has asked to be. A person commits.
/// `has_chosen` is dropped after the first round of probes that gives a definite result.
pub(crate) async fn join_seeds(
    seeds: Vec<String>,
    engine: Weak<Engine>,
    world: Weak<RealWorld>,
    has_chosen: oneshot::Sender<()>,
) {
    let mut has_chosen = Some(has_chosen);
    let (began, mut said) = (Instant::now(), Said::default());
    while !seeds.is_empty() {
        if !engine.upgrade().is_some_and(|engine| is_free(&engine)) {
            return;
        }
        let is_late = began.elapsed() > LATE;
        let mut seen = Vec::new();
        for seed in &seeds {
            seen.push(look(seed, &engine, &world, is_late).await);
        }
        let choice = choose(&seen, is_late);
        if choice != Choice::Wait
            && let Some(engine) = engine.upgrade()
        {
            engine.expect_join(choice != Choice::Found);
        }
        if choice == Choice::Wait && seen.contains(&Seen::Unknown) {
            tokio::time::sleep(AGAIN_IF_UNKNOWN).await;
            continue;
        }
        drop(has_chosen.take());
        match choice {
            Choice::Ask(at) => match ask(&seeds[at], &engine).await {
                Some(Ok(())) => {
                    let seed = &seeds[at];
                    tracing::info!(
                        "has asked {seed} to let it join: commit it there, with `rkv cluster commit`"
                    );
                    return;
                }
                Some(Err(why)) if said.is_news(&why) => {
                    tracing::warn!(seed = seeds[at], "cannot join: {why}");
                }
                Some(Err(_)) => {}
                None => return,
            },
            Choice::Found => {
                let text = "is the first of `cluster.seeds` that is there: the others ask it to let them join";
                if said.is_news(text) {
                    tracing::info!("{text}");
                }
            }
            Choice::Wait => {
                let text = "no node of `cluster.seeds` answers yet";
                if is_late && said.is_news(text) {
                    tracing::warn!("{text}");
                }
            }
        }
        tokio::time::sleep(AGAIN).await;
    }
}

/// Whether it is alone, and has not asked anybody yet.
fn is_free(engine: &Engine) -> bool {
    engine.view().ring().members.len() == 1 && engine.asked().is_none()
}

async fn look(seed: &str, engine: &Weak<Engine>, world: &Weak<RealWorld>, is_late: bool) -> Seen {
    let Some(transport) = world.upgrade().map(|world| world.transport()) else {
        return Seen::Nobody;
    };
    let Ok(peer) = transport.connect(seed).await else {
        return Seen::Nobody;
    };
    let (Some(engine), Some(world)) = (engine.upgrade(), world.upgrade()) else {
        return Seen::Nobody;
    };
    let view = engine.view();
    let me = view.ring().members.get(view.me());
    if me.is_some_and(|me| me.incarnation == peer.incarnation) {
        return Seen::Itself;
    }
    match world.has_company(&peer.name) {
        Some(true) => Seen::Member,
        Some(false) => Seen::Alone,
        // Gossip needs a moment, and may never get there.
        None if is_late => Seen::Alone,
        None => Seen::Unknown,
    }
}

/// None: this node ends.
async fn ask(seed: &str, engine: &Weak<Engine>) -> Option<Result<(), String>> {
    let (tell, told) = tokio::sync::oneshot::channel();
    let request = AdminRequest::Join {
        peer: seed.to_owned(),
    };
    engine.upgrade()?.admin(
        request,
        Box::new(move |result| {
            let _ = tell.send(result);
        }),
    );
    let result = told.await.ok()?;
    Some(result.map(drop).map_err(|refusal| refusal.message()))
}

#[cfg(test)]
mod tests {
    use super::Seen::*;
    use super::*;

    /// Lost without it: of machines with the same list each asks another, or none does, and no cluster comes about.
    #[test]
    fn the_first_of_the_list_founds_and_the_others_ask_it() {
        for (seeds, is_late, choice) in [
            (&[Itself, Alone, Alone][..], false, Choice::Found),
            (&[Alone, Itself, Alone], false, Choice::Ask(0)),
            (&[Alone, Alone, Itself], false, Choice::Ask(0)),
            // Others start later.
            (&[Itself, Nobody, Nobody], false, Choice::Found),
            (&[Nobody, Itself, Alone], false, Choice::Wait),
            (&[Nobody, Alone, Itself], false, Choice::Wait),
            (&[Nobody, Itself, Alone], true, Choice::Found),
            (&[Nobody, Alone, Itself], true, Choice::Ask(1)),
            // A cluster that is there is joined, by whoever comes to it.
            (&[Itself, Alone, Member], false, Choice::Ask(2)),
            (&[Nobody, Member, Itself], false, Choice::Ask(1)),
            // A seed that is up may be a member of the cluster that this node belonged to.
            (&[Itself, Unknown, Nobody], false, Choice::Wait),
            (&[Alone, Itself, Unknown], false, Choice::Wait),
            (&[Itself, Unknown, Member], false, Choice::Ask(2)),
            // Not in the list: whoever answers.
            (&[Nobody, Alone], false, Choice::Ask(1)),
            (&[Nobody, Nobody], true, Choice::Wait),
            (&[Itself], false, Choice::Found),
        ] {
            assert_eq!(choose(seeds, is_late), choice, "{seeds:?} {is_late}");
        }
    }
}
