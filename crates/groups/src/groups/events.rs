//! Routes events and messages to the replicas and to the node-wide components.

use std::sync::Arc;

use bytes::Bytes;
use rkv_messages::clock::ClockReading;
use rkv_messages::groups::{GroupMessage, GroupReply, LARGE_BODY_BYTES, RaftEnvelope};
use rkv_messages::service::shard::ShardServices;
use rkv_raft::{Delivery, Event as RaftEvent, GroupId, Message, ReplicaId, ReplicaTombstone};
use rkv_ring::NodeName;

use super::Groups;
use crate::coordinator::request_batch::PendingRequest;
use crate::event::{Effect, Event, Writer};
use crate::replica::Replica;
use crate::replica::mail::Mail;
use crate::replica::pending::Arrival;

impl Groups {
    /// Processes an event and appends the resulting effects.
    pub fn step(&mut self, now: u64, event: Event, effects: &mut Vec<Effect>) {
        self.take(now, event);
        self.settle(now, effects);
    }

    /// Processes an event. [`Groups::settle`] produces the resulting effects.
    pub fn take(&mut self, now: u64, event: Event) {
        if !matches!(event, Event::Clock(_) | Event::ClockReading(_)) {
            self.schedule.record_activity(now);
        }
        if !matches!(
            event,
            Event::Ask { .. }
                | Event::Heard { .. }
                | Event::Written { .. }
                | Event::LocalReads { .. }
        ) {
            self.deliver_mail(now);
        }
        match event {
            Event::Heard {
                from,
                message,
                body,
            } => self.receive(now, from, message, body),
            Event::Written {
                by: Writer::Plots,
                result,
            } => self.storage.lock().prefixes.batch_written(now, &result),
            Event::Written {
                by: by @ Writer::Replica(group_id, _),
                result,
            } => {
                self.queue_mail(group_id, Mail::Written(by, result));
            }
            Event::Opened { by, to, entries } => self.with_writer(now, by, |replica, env| {
                replica.scan_opened(&to, entries, env)
            }),
            Event::View(view) => {
                self.set_view(now, view);
                self.settings_changed();
            }
            Event::SilentPeers(nodes) => self.suspect_groups_on(now, &nodes),
            Event::Clock(unix_ms) => {
                self.set_clock(now, unix_ms.map(|ms| ClockReading::agreed(now, ms)));
            }
            Event::ClockReading(reading) => self.set_clock(now, Some(reading)),
            Event::CorrectTime { to, group } => {
                let message = GroupMessage::CorrectTime { group };
                self.out.send(to, message, Bytes::new());
            }
            Event::Ask {
                ask,
                keyspace,
                request,
                until_ms,
            } => self.coordinator.submit(PendingRequest {
                request_id: ask,
                keyspace,
                request,
                until_ms,
            }),
            Event::NotifyOf(classes) => {
                self.settings.classes = classes;
                self.settings_changed();
            }
            Event::LocalReads { round: None } => {}
            Event::LocalReads { round: Some(group) } => {
                self.queue_mail(group, Mail::ReadRound);
            }
            Event::Subscribers(subscribers) => self.settings.subscribers = Some(subscribers),
            Event::Delivered(replies) => {
                for (to, message, body) in replies {
                    self.out.send(to, message, body);
                }
            }
            Event::WakeService { keyspace, slot } => self.wake_service(now, &keyspace, slot),
            Event::TrimBatch(entries) => self.settings.limits.trim_batch = entries,
            Event::ChangeLogSpace { max_bytes, is_low } => {
                (self.change_space.max_bytes, self.change_space.is_low) = (max_bytes, is_low);
                self.review_change_space();
            }
            Event::Forget(request_id) => self.coordinator.forget(now, request_id, &mut self.out),
            Event::Unblock(request_id) => self.coordinator.unblock(now, request_id),
            Event::Worked { by, worked } => {
                self.with_writer(now, by, |replica, env| replica.job_done(*worked, env))
            }
            Event::TaskDone(result) if result.by == Writer::Plots => {
                self.storage.lock().prefixes.page_read(now, result)
            }
            Event::TaskDone(result) => self.with_writer(now, result.by, |replica, env| {
                replica.task_done(result, env)
            }),
            Event::Leave => {
                self.shutdown.leaves = true;
                self.remove_empty_replicas(now);
                self.send_hellos(true);
                self.update_targets(now);
            }
            Event::Resign => self.resign(now),
            Event::Shutdown => self.with_each(now, Replica::report_shutdown),
            Event::AcceptLoss(groups) => {
                self.recovery.accepted.extend(groups);
                self.send_hellos(true);
                self.schedule.maintenance_at = now;
            }
            Event::Elect {
                to,
                group,
                candidate,
                term,
            } => {
                let message = GroupMessage::Elect {
                    group,
                    candidate,
                    term,
                };
                self.out.send(to, message, Bytes::new());
            }
            Event::AwaitsRebuild(awaits_rebuild) => {
                self.loss_watch.awaits_rebuild = awaits_rebuild;
                self.send_hellos(true);
            }
            Event::HoldWrites(hold) => self.coordinator.hold_writes(hold),
            Event::MeasureShards(is_on) => self.set_measures_shards(is_on),
            Event::CompareStates(request) => {
                self.with_each(now, |replica, env| replica.compare_states(request, env))
            }
            Event::Scrub(request) => self.scrub(now, request),
            Event::CannotBegin { keyspace, text } => {
                self.coordinator.cannot_begin(&keyspace, &text);
            }
        }
    }

    /// Lets the leaders on this node run Raft services. Call it before the first view.
    #[doc(hidden)]
    pub fn serve_services(&mut self, services: Arc<dyn ShardServices>) {
        self.settings.services = Some(services);
    }

    fn wake_service(&mut self, now: u64, keyspace: &str, slot: u16) {
        let mut groups = self.view.iter().flat_map(|view| &view.groups);
        let listed = groups.find(|it| it.slots.0 == slot && it.keyspace == keyspace);
        let replica = listed.and_then(|listed| self.replicas.get(&listed.group));
        if let Some(writer) = replica.map(|replica| replica.writer) {
            self.with_writer(now, writer, |replica, env| {
                replica.with_leader(env, |leader, _| leader.service.wake())
            });
        }
    }

    pub(super) fn receive(&mut self, now: u64, from: NodeName, message: GroupMessage, body: Bytes) {
        self.receive_via(now, (from, None), message, body);
    }

    /// Handles a message of node `from` that arrived directly or through the relay `via`.
    pub(super) fn receive_via(
        &mut self,
        now: u64,
        (from, via): (NodeName, Option<NodeName>),
        message: GroupMessage,
        mut body: Bytes,
    ) {
        if self.removed_nodes.speaks(now, &from) {
            self.deliver_mail(now);
            self.set_liveness(now, &from, true);
        }
        if !matches!(
            message,
            GroupMessage::Letters(_) | GroupMessage::Ask { .. } | GroupMessage::Answer { .. }
        ) {
            self.deliver_mail(now);
        }
        match message {
            GroupMessage::Letters(letters) => {
                for letter in letters {
                    if !self.read(now, letter, &mut body) {
                        return;
                    }
                }
            }
            GroupMessage::Hello(hello) => self.handle_hello(now, from, hello),
            GroupMessage::Ask {
                group,
                id,
                attempt,
                part,
                client_writes,
                within_ms: _,
            } => {
                self.relays.request_came(&from, via);
                let to = from.clone();
                let request = (id.boot, id.number);
                let arrival = Arrival {
                    from,
                    id,
                    attempt,
                    part,
                    body,
                    client_writes,
                };
                if !self.queue_mail(group, Mail::Request(arrival)) {
                    let reply = match self.shards.heir(group) {
                        Some(heir) => GroupReply::WrongShard {
                            slots: (0, 0),
                            others: vec![heir.clone()],
                        },
                        None => GroupReply::NotLeader { leader: None },
                    };
                    self.out.reply(to, request, attempt, reply, Bytes::new());
                }
            }
            GroupMessage::Wake { group, id, token } => {
                let reply = self.coordinator.answer_wake(now, group, id, token);
                self.out.send(from, reply, Bytes::new());
            }
            GroupMessage::LossProbe { group, id, attempt } => {
                self.answer_loss_probe(from, group, (id, attempt));
            }
            GroupMessage::Answer {
                asked: request,
                attempt,
                answer: reply,
            } => {
                let id = (request, attempt);
                if body.len() > LARGE_BODY_BYTES && reply == GroupReply::Done {
                    self.coordinator.release_reply(id, &mut self.out);
                }
                self.coordinator.answered(now, &from, id, reply, body);
            }
            GroupMessage::Relayed { from: origin, to } => {
                self.receive_relayed(now, from, (origin, to), body);
            }
            GroupMessage::Shard(message) => self.receive_shard_message(now, from, message, body),
            GroupMessage::Page { .. } if !self.loss_watch.accepts_snapshots() => {}
            GroupMessage::Page { group, ref to, .. }
            | GroupMessage::Paged { group, ref to, .. } => {
                if self.is_here(now, group, Some(to)) {
                    self.with(now, group, |it, env| it.receive(from, message, body, env));
                }
            }
            GroupMessage::Forget { group, .. }
            | GroupMessage::Claim { group, .. }
            | GroupMessage::Elect { group, .. }
            | GroupMessage::CorrectTime { group }
            | GroupMessage::Digest { group, .. } => {
                self.with(now, group, |it, env| it.receive(from, message, body, env));
            }
        }
    }

    pub(super) fn deliver(&mut self, now: u64, letter: RaftEnvelope) {
        let RaftEnvelope {
            group,
            from,
            to,
            message,
        } = letter;
        let is_over = |it: &ReplicaTombstone| it.is_over;
        // An addressed inquiry goes to a removed node, which also ends groups that continue.
        if message == Message::Inquire
            && to.is_none()
            && self
                .storage
                .lock()
                .tombstones
                .get(&group)
                .is_some_and(is_over)
        {
            let nobody = ReplicaId {
                site: self.me.clone(),
                number: 0,
            };
            self.out.letter(group, &nobody, from, Message::Dismissed);
        } else if message == Message::Dismissed && !self.replicas.contains_key(&group) {
            // There is no replica to remove.
        } else if message == Message::Dismissed
            && (self.may_need_export(group) || from.number == 0 && self.defer_dismissal(now, group))
        {
            // The replica is obsolete, and is removed after its export.
        } else if self.is_here(now, group, to.as_ref()) {
            self.with(now, group, |replica, env| {
                // A stopped replica takes no events, but must still learn of its removal.
                let has_stopped = replica.raft.has_ended() && !replica.raft.has_left();
                match message {
                    Message::Dismissed if has_stopped => replica.leave(env),
                    message => replica.take(now, RaftEvent::Heard { from, message }),
                }
            });
        }
    }

    /// Delivers a Raft message to its replica. Returns `false` if `body` lacks its entries, and
    /// therefore those of all later messages.
    fn read(&mut self, now: u64, mut letter: RaftEnvelope, body: &mut Bytes) -> bool {
        if !letter.message.put_bodies(body) {
            return false;
        }
        if self.shards.is_founded(letter.group) {
            self.shards.keep(letter);
        } else if !matches!(
            letter.message,
            Message::Append(_) | Message::Appended { .. }
        ) {
            self.deliver_mail(now);
            self.deliver(now, letter);
        } else if self.is_here(now, letter.group, letter.to.as_ref()) {
            self.queue_mail(letter.group, Mail::Replication(letter.from, letter.message));
        } else {
            self.inquire_of_removed_leader(letter);
        }
        true
    }

    /// Returns whether the addressed replica exists, creating an empty one if it never has. A `to`
    /// of `None` matches any local replica of the group.
    fn is_here(&mut self, now: u64, group_id: GroupId, to: Option<&ReplicaId>) -> bool {
        let view = self.view.as_ref();
        if view.is_none_or(|view| view.cluster != group_id.cluster)
            || self.shards.is_founded(group_id)
        {
            return false;
        }
        let here = self
            .replicas
            .get(&group_id)
            .map(|replica| replica.raft.id());
        let Some(to) = to else {
            return here.is_some();
        };
        if to.site != self.me {
            // A wiped store has a new identity and knows nothing of its predecessor's votes.
            return false;
        }
        let storage = self.storage.lock();
        let delivery =
            ReplicaTombstone::receive(storage.tombstones.get(&group_id), here, to.number);
        drop(storage);
        match delivery {
            Delivery::Deliver => true,
            Delivery::Drop => false,
            // This node would exit before the group could remove the new replica again.
            Delivery::Create if view.is_some_and(|view| view.lets_go) || self.shutdown.leaves => {
                false
            }
            Delivery::Create => {
                self.deliver_mail(now);
                let is_made = self.create(group_id, to.number, now);
                // It may become leader before the next view arrives.
                self.update_targets(now);
                is_made
            }
        }
    }

    fn set_clock(&mut self, now: u64, reading: Option<ClockReading>) {
        self.clock = reading;
        for (group_id, replica) in self.replicas.iter_mut() {
            if replica.set_clock(now, reading) {
                self.schedule.touched.insert(*group_id);
            }
        }
    }
}
