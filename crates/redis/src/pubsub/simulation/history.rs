//! The oracle. It sees only the clients' commands, replies and messages, and the injected outage.

use std::collections::BTreeMap;
use std::ops::Range;

/// The longest delay of a working link.
pub(super) const MAX_DELAY_MS: u64 = 60;
/// The documented limit on a reply's wait for other nodes.
const MAX_WAIT_MS: u64 = 500;

/// A point in simulated time. `step` orders the events of one millisecond.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Moment {
    pub(super) ms: u64,
    pub(super) step: u64,
}

impl Moment {
    pub(super) const NEVER: Moment = Moment {
        ms: u64::MAX,
        step: 0,
    };
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    /// The node does nothing, and its messages queue up.
    Stall,
    /// The node runs, and its messages are lost in both directions.
    Partition,
}

#[derive(Debug)]
pub(super) struct Outage {
    pub(super) fault: Fault,
    pub(super) node: usize,
    pub(super) period_ms: Range<u64>,
}

impl Outage {
    /// Returns the time from which all guarantees hold again.
    pub(super) fn recovered_ms(&self) -> u64 {
        match self.fault {
            Fault::Stall => self.period_ms.end + 500,
            // Only the next heartbeat reveals that subscriber counts were lost.
            Fault::Partition => self.period_ms.end + 1_500,
        }
    }
}

/// A client's command.
#[derive(Debug)]
pub(super) struct Call {
    pub(super) node: usize,
    pub(super) started: Moment,
    pub(super) replied: Moment,
}

impl Call {
    fn duration_ms(&self) -> u64 {
        self.replied.ms - self.started.ms
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Source {
    /// A plain PUBLISH.
    Command,
    /// PUBLISH in a script that writes.
    Script,
    KeyspaceEvent,
}

#[derive(Debug)]
pub(super) struct Publication {
    pub(super) call: Call,
    pub(super) source: Source,
    /// The number of receivers in the reply.
    pub(super) count: Option<u64>,
}

/// A subscription and its messages.
pub(super) struct Reception {
    pub(super) call: Call,
    pub(super) ended_at: Moment,
    /// Indexes into [`History::publications`], in order of arrival.
    pub(super) received: Vec<usize>,
}

#[derive(Default)]
pub(super) struct History {
    pub(super) outage: Option<Outage>,
    /// In commit order.
    pub(super) publications: Vec<Publication>,
    pub(super) receptions: Vec<Reception>,
}

impl History {
    /// Fails with a description of the first violation.
    pub(super) fn check(&self) -> Result<(), String> {
        self.check_waits()?;
        for reception in &self.receptions {
            (self
                .check_order(reception)
                .and_then(|()| self.check_losses(reception)))
            .map_err(|it| format!("{it}; SUBSCRIBE: {:?}", reception.call))?;
        }
        self.publications
            .iter()
            .try_for_each(|it| self.check_count(it))
    }

    /// Returns the fault that affects the path from a publisher to a subscriber.
    fn fault_between(&self, publish: &Call, subscribe: &Call) -> Option<Fault> {
        let outage = self.outage.as_ref()?;
        let is_affected = (publish.node == outage.node) != (subscribe.node == outage.node)
            && publish.started.ms + 2 * MAX_DELAY_MS >= outage.period_ms.start
            && publish.started.ms < outage.recovered_ms();
        is_affected.then_some(outage.fault)
    }

    fn check_order(&self, reception: &Reception) -> Result<(), String> {
        let (mut last_of_node, mut latest_start) = (BTreeMap::new(), Moment::default());
        for id in &reception.received {
            let publication = &self.publications[*id];
            let call = &publication.call;
            if last_of_node.insert(call.node, id) >= Some(id) {
                return Err(format!(
                    "received twice or out of commit order: {publication:?}"
                ));
            }
            if self.fault_between(call, &reception.call).is_none() {
                if call.replied < reception.call.started {
                    return Err(format!(
                        "received from before the subscription: {publication:?}"
                    ));
                }
                if call.replied < latest_start {
                    return Err(format!("overtaken after its reply: {publication:?}"));
                }
            }
            latest_start = latest_start.max(call.started);
        }
        Ok(())
    }

    fn check_losses(&self, reception: &Reception) -> Result<(), String> {
        for (id, publication) in self.publications.iter().enumerate() {
            let call = &publication.call;
            if call.started < reception.call.replied {
                continue;
            }
            let is_due = match (self.fault_between(call, &reception.call), &self.outage) {
                (None, _) => call.replied < reception.ended_at,
                // A stall delays messages, but loses none.
                (Some(Fault::Stall), Some(outage)) => {
                    outage.period_ms.end.max(call.started.ms) + 2 * MAX_DELAY_MS
                        < reception.ended_at.ms
                }
                _ => false,
            };
            if is_due && !reception.received.contains(&id) {
                return Err(format!("not received: {publication:?}"));
            }
        }
        Ok(())
    }

    fn check_count(&self, publication: &Publication) -> Result<(), String> {
        let (call, Some(count)) = (&publication.call, publication.count) else {
            return Ok(());
        };
        let (mut min, mut max) = (0, 0);
        for it in &self.receptions {
            let is_reliable = self.fault_between(call, &it.call).is_none();
            let is_throughout = it.call.replied < call.started && call.replied < it.ended_at;
            // A script counts from a table, which learns of a disconnection with a delay.
            let is_gone = match publication.source {
                Source::Script => {
                    is_reliable && it.ended_at.ms < call.started.ms.saturating_sub(MAX_DELAY_MS)
                }
                _ => it.ended_at < call.started,
            };
            min += u64::from(is_reliable && is_throughout);
            max += u64::from(it.call.started < call.replied && !is_gone);
        }
        match (min..=max).contains(&count) {
            true => Ok(()),
            false => Err(format!(
                "expected {min} to {max} receivers: {publication:?}"
            )),
        }
    }

    /// Checks that a reply takes one round trip, except that each node may wait for the failed one
    /// until its first timeout.
    fn check_waits(&self) -> Result<(), String> {
        let publications = self.publications.iter().map(|it| &it.call);
        let calls = publications.chain(self.receptions.iter().map(|it| &it.call));
        let slow = Vec::from_iter(calls.filter(|it| it.duration_ms() > 2 * MAX_DELAY_MS));
        for call in &slow {
            let follows_timeout = slow.iter().any(|it| {
                it.node == call.node && it.duration_ms() >= MAX_WAIT_MS && it.replied < call.started
            });
            let is_allowed = self.outage.as_ref().is_some_and(|outage| {
                let Range { start, end } = outage.period_ms;
                let overlaps = call.started.ms <= end && start <= call.replied.ms;
                let is_bounded = match (outage.fault, outage.node == call.node) {
                    (Fault::Stall, true) => call.replied.ms <= end + 2 * MAX_DELAY_MS,
                    // A node that is cut off times out on each of its peers separately.
                    (Fault::Partition, true) => call.duration_ms() <= MAX_WAIT_MS,
                    (_, false) => call.duration_ms() <= MAX_WAIT_MS && !follows_timeout,
                };
                overlaps && is_bounded
            });
            if !is_allowed {
                return Err(format!("replied too late: {call:?}"));
            }
        }
        Ok(())
    }
}
