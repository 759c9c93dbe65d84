//! Notices what is wrong between this node and the others: a clock that is off, links that are cut, no majority.
//!
//! Gossip hears a node by way of others too, so a member may be up for this node that gets no connection to it. Such a link counts
//! as cut when connections have failed for a while and none has worked.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use rkv_messages::message::{Message, RequestId, Vitals};
use rkv_messages::trouble::{Cause, apart};
use rkv_ring::{NodeName, Status};
use rkv_vnode::View;

use crate::engine::Engine;

/// How often a node looks at itself.
const LOOK_EVERY_MS: u64 = 250;
/// How long a trouble must last until people are told: the start of a node and a short pause are none.
const LASTS_MS: u64 = 2_000;
/// A connection is tried again within this time while its node is missed; longer after the last failure it is not known to be cut.
const TRIED_WITHIN_MS: u64 = 8_000;
/// How often a line about one cause is logged at most, also where it comes and goes.
const LOG_EVERY_MS: u64 = 60_000;

/// What a node has noticed of the others, and what the log said of it.
#[derive(Debug, Default)]
pub(crate) struct Watch {
    began_ms: Option<u64>,
    looked_ms: u64,
    /// Members that seem to be gone, and since when.
    gone: BTreeMap<NodeName, u64>,
    /// Nodes to which connections fail.
    failing: BTreeMap<NodeName, Failing>,
    /// Since when there is no majority.
    alone_since_ms: Option<u64>,
    logged: BTreeMap<Cause, Logged>,
}

/// First and last failure in a row.
#[derive(Debug, Clone, Copy)]
struct Failing {
    first_ms: u64,
    last_ms: u64,
}

#[derive(Debug, Clone, Copy)]
struct Logged {
    is_there: bool,
    at_ms: u64,
}

/// What the clocks say.
#[derive(Debug, Clone, Copy)]
struct Clocks {
    ahead_ms: i64,
    fits: bool,
}

/// One cause as it is now: what is wrong and what to do, or nothing.
type Finding = (Cause, Option<(String, &'static str)>);

impl Watch {
    /// A connection to `node` was lost or refused, or could not be made.
    fn failed(&mut self, node: &NodeName, now_ms: u64) {
        let new = Failing {
            first_ms: now_ms,
            last_ms: now_ms,
        };
        let failing = self.failing.entry(node.clone()).or_insert(new);
        match now_ms.saturating_sub(failing.last_ms) > TRIED_WITHIN_MS {
            true => *failing = new,
            false => failing.last_ms = now_ms,
        }
    }

    fn connected(&mut self, node: &NodeName) {
        self.failing.remove(node);
    }

    fn is_due(&mut self, now_ms: u64) -> bool {
        let is_due =
            self.began_ms.is_none() || now_ms.saturating_sub(self.looked_ms) >= LOOK_EVERY_MS;
        if is_due {
            self.began_ms.get_or_insert(now_ms);
            self.looked_ms = now_ms;
        }
        is_due
    }

    /// Since when links to members that others hear are cut.
    fn cut(&self, now_ms: u64) -> BTreeMap<NodeName, u64> {
        let is_cut = |failing: &Failing| {
            now_ms.saturating_sub(failing.last_ms) <= TRIED_WITHIN_MS
                && failing.last_ms.saturating_sub(failing.first_ms) >= LASTS_MS
        };
        let cut = self.failing.iter().filter(|(_, failing)| is_cut(failing));
        cut.map(|(node, failing)| (node.clone(), failing.first_ms))
            .collect()
    }

    /// Looks at the others as `view` has them now.
    fn look(&mut self, view: &View, clocks: Clocks, now_ms: u64) -> (Vitals, Vec<Finding>) {
        self.gone
            .retain(|node, _| !view.is_up(node) && view.ring().members.contains_key(node));
        for node in view.peers().filter(|node| !view.is_up(node)) {
            self.gone.entry(node.clone()).or_insert(now_ms);
        }
        // Who is gone has no link; when it is back it is tried anew.
        self.failing.retain(|node, _| view.is_up(node));
        let cut = self.cut(now_ms);
        let findings = vec![
            (Cause::NoMajority, self.no_majority(view, &cut, now_ms)),
            (Cause::CutLinks, cut_links(&cut)),
            (Cause::ClockOff, clock_off(clocks)),
        ];
        let missing = self.gone.iter().chain(&cut);
        let vitals = Vitals {
            wall_ms: 0,
            up_ms: now_ms.saturating_sub(self.began_ms.unwrap_or(now_ms)),
            disk: None,
            clock_ahead_ms: clocks.ahead_ms,
            missing_ms: missing
                .map(|(node, since_ms)| (node.clone(), now_ms.saturating_sub(*since_ms)))
                .collect(),
        };
        (vitals, findings)
    }

    fn no_majority(
        &mut self,
        view: &View,
        cut: &BTreeMap<NodeName, u64>,
        now_ms: u64,
    ) -> Option<(String, &'static str)> {
        let ring = view.ring();
        let status = ring.members.get(view.me()).map(|member| member.status);
        let voters: Vec<&NodeName> = ring.electorate().collect();
        let heard = voters.iter().copied();
        let heard = heard.filter(|node| view.is_up(node) && !cut.contains_key(*node));
        let heard = heard.count();
        if 2 * heard > voters.len() || !status.is_some_and(Status::votes) {
            self.alone_since_ms = None;
            return None;
        }
        let since_ms = *self.alone_since_ms.get_or_insert(now_ms);
        (now_ms.saturating_sub(since_ms) >= LASTS_MS).then(|| {
            let what = format!(
                "no majority: {heard} of {} members reached, itself included",
                voters.len()
            );
            (what, "start the others, or mend the network to them")
        })
    }

    /// Whether the log is to say that a trouble is there, or is over.
    fn is_news(&mut self, cause: Cause, is_there: bool, now_ms: u64) -> bool {
        let is_news = match self.logged.get(&cause) {
            None => is_there,
            Some(last) => {
                last.is_there != is_there && now_ms.saturating_sub(last.at_ms) >= LOG_EVERY_MS
            }
        };
        if is_news {
            let at_ms = now_ms;
            self.logged.insert(cause, Logged { is_there, at_ms });
        }
        is_news
    }
}

fn cut_links(cut: &BTreeMap<NodeName, u64>) -> Option<(String, &'static str)> {
    let nodes: Vec<&str> = cut.keys().map(NodeName::as_str).collect();
    (!nodes.is_empty()).then(|| {
        let what = format!("no connection to {}, which others hear", nodes.join(", "));
        (
            what,
            "mend the network between them: a route, a firewall (TCP, listen.peer)",
        )
    })
}

fn clock_off(clocks: Clocks) -> Option<(String, &'static str)> {
    (!clocks.fits).then(|| {
        let what = format!("its clock is {} its peers'", apart(clocks.ahead_ms));
        (what, "set its clock and keep it right (NTP)")
    })
}

/// What is over, in words.
fn over(cause: Cause) -> &'static str {
    match cause {
        Cause::NoMajority => "a majority of the members is reached again",
        Cause::CutLinks => "all members that are up are connected again",
        _ => "this node's clock agrees with its peers' again",
    }
}

impl Engine {
    /// Looks for what is wrong between this node and the others, and tells people of it.
    pub(crate) fn watch_itself(&self, now_ms: u64) {
        let mut watch = self.watch().lock();
        if !watch.is_due(now_ms) {
            return;
        }
        let clocks = Clocks {
            ahead_ms: self.clock_ahead_ms(),
            fits: self.drift().1,
        };
        let (vitals, findings) = watch.look(&self.view(), clocks, now_ms);
        self.host().finds_itself(vitals);
        let mut lines = Vec::new();
        for (cause, found) in findings {
            let is_news = watch.is_news(cause, found.is_some(), now_ms);
            match found {
                Some((what, remedy)) => {
                    if is_news {
                        lines.push(format!("{what}; {remedy}"));
                    }
                    self.host().troubled(cause, what, remedy);
                }
                None => {
                    self.host().recovered(cause);
                    if is_news {
                        lines.push(over(cause).to_owned());
                    }
                }
            }
        }
        drop(watch);
        lines.into_iter().for_each(|line| self.tell_people(line));
    }

    /// How far this node's wall clock is ahead of its peers' clocks; below 0: behind.
    pub(crate) fn clock_ahead_ms(&self) -> i64 {
        -self.clock_behind_ms()
    }

    /// Lets the other members hear this node's clock though there is nothing to say: theirs are judged by it. To be called every
    /// few seconds. It also keeps connections open, so that a cut link is noticed before a request needs it.
    pub fn tell_clock(&self) {
        for node in self.view().peers_up() {
            // Answers a question that nobody has asked, which every version ignores.
            let message = Message::HintsAre {
                id: RequestId(0),
                numbered: 0,
                counted: Vec::new(),
            };
            self.send(node, message);
        }
    }

    /// A connection to `node`, or from it, has just been made.
    pub fn connected(&self, node: &NodeName) {
        self.watch().lock().connected(node);
    }

    /// The connection to `node` was lost, or could not be made.
    pub(crate) fn connection_failed(&self, node: &NodeName, now_ms: u64) {
        self.watch().lock().failed(node, now_ms);
    }
}

/// What an engine keeps for it.
pub(crate) type Watching = Mutex<Watch>;

#[cfg(test)]
#[path = "vitals_tests.rs"]
mod tests;
