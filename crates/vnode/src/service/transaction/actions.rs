//! Buffers the timers, messages and futures of one command.

use bytes::Bytes;
use rkv_messages::handler::{Action, BoxFuture, HandlerError, RawEntries};
use rkv_messages::machine::check_size;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{Buffer, MAX_KEY_BYTES, ScheduleCounts, Transaction};
use crate::service::scheduled::{ScheduledCommand, message_key, timer_key};

impl Transaction<'_> {
    pub(super) fn buffer_action(
        &mut self,
        call_key: &[u8],
        action: Action<'_>,
    ) -> Result<(), HandlerError> {
        match action {
            Action::Schedule {
                name,
                delay,
                command,
            } => {
                let store_key = self.timer_key(call_key, name)?;
                if self.invocation.is_clock_disputed {
                    let reason = "cannot set a timer: the node's clock differs from its peers'";
                    return Err(HandlerError::Busy(reason.to_owned()));
                }
                if self.value(&store_key)?.is_none() {
                    let capacity = self.schedule_capacity()?;
                    reserve(&mut self.buffer.scheduled.timers, capacity.timers)?;
                }
                let timer = ScheduledCommand {
                    service: String::new(),
                    key: Bytes::copy_from_slice(call_key),
                    command,
                };
                // The clock is rounded down, and a timer must not run early.
                let delay_ms = u64::try_from(delay.as_millis() + 1).unwrap_or(u64::MAX);
                let due_ms = self.unix_ms().saturating_add(delay_ms);
                self.buffer.write(store_key, Some(timer.to_value(due_ms)))?;
            }
            Action::Cancel { name } => {
                let store_key = self.timer_key(call_key, name)?;
                if self.value(&store_key)?.is_some() {
                    self.buffer.write(store_key, None)?;
                }
            }
            Action::Send {
                service,
                key,
                command,
            } => {
                let message = ScheduledCommand {
                    service: service.to_owned(),
                    key: Bytes::copy_from_slice(key),
                    command,
                };
                self.send(call_key, &message)?;
            }
            Action::Spawn(future) => {
                let future = self.with_permit(future)?;
                self.buffer.futures.push(future);
            }
            Action::Defer(future) => self.buffer.deferred = Some(self.with_permit(future)?),
            Action::Discard => self.buffer = Buffer::default(),
        }
        Ok(())
    }

    fn timer_key(&self, call_key: &[u8], name: &[u8]) -> Result<Bytes, HandlerError> {
        self.schedule_capacity()?;
        check_size("the key", call_key.len(), MAX_KEY_BYTES)
            .and_then(|()| check_size("the timer's name", name.len(), MAX_KEY_BYTES))
            .map_err(HandlerError::TooLarge)?;
        Ok(timer_key(self.invocation.vnode_id.service, call_key, name))
    }

    fn send(&mut self, call_key: &[u8], message: &ScheduledCommand) -> Result<(), HandlerError> {
        let capacity = self.schedule_capacity()?;
        reserve(&mut self.buffer.scheduled.messages, capacity.messages)?;
        check_size("the message's key", message.key.len(), MAX_KEY_BYTES)
            .map_err(HandlerError::TooLarge)?;
        if message.key.is_empty() {
            return Err("a message needs a key".into());
        }
        self.source
            .check_message(&message.service, &message.command)?;
        let value = message.to_value(0);
        let ScheduleCounts { timers, messages } = self.buffer.scheduled;
        let id = match self.invocation.message_ids {
            Some(ids) => ids.nth(messages as u64).to_vec(),
            None => {
                // A second execution of the call may send other messages, which must not be
                // ignored.
                let content = xxh3_64_with_seed(&value, (timers + messages) as u64);
                [&self.origin.to_be_bytes()[..], &content.to_be_bytes()].concat()
            }
        };
        let store_key = message_key(self.invocation.vnode_id.service, call_key, &id);
        self.buffer.write(store_key, Some(value))
    }

    fn schedule_capacity(&self) -> Result<ScheduleCounts, HandlerError> {
        self.invocation.schedule_capacity.map_err(|reason| {
            HandlerError::Unsupported(format!("cannot use timers or messages: {reason}"))
        })
    }

    fn with_permit<T: 'static>(&self, future: BoxFuture<T>) -> Result<BoxFuture<T>, HandlerError> {
        let limits = self.invocation.futures.as_ref().map_err(|reason| {
            HandlerError::Unsupported(format!("cannot start a future: {reason}"))
        })?;
        let reason = "the partition has too many unfinished futures";
        let permit = limits
            .take()
            .ok_or_else(|| HandlerError::Busy(reason.to_owned()))?;
        Ok(Box::pin(async move {
            let _permit = permit;
            future.await
        }))
    }
}

/// Counts one more timer or message, unless `count` has reached `capacity`.
fn reserve(count: &mut usize, capacity: usize) -> Result<(), HandlerError> {
    if *count >= capacity {
        let reason =
            "the partition has too many timers and messages, or the node has no memory for more";
        return Err(HandlerError::Busy(reason.to_owned()));
    }
    *count += 1;
    Ok(())
}
