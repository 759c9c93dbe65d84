//! The statistics that only the replica which evaluates a command can collect, for INFO.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Mutex, MutexGuard, PoisonError};

use rkv_resp::{Name, Reply};
use rkv_types::Counts;

/// Maximum number of error codes that are counted. Commands have far fewer.
const MAX_ERROR_CODES: usize = 64;

/// The totals of a node's replicas since it started. A request is counted before its reply is sent.
#[derive(Debug, Default)]
pub struct LeaderStats {
    hits: AtomicU64,
    misses: AtomicU64,
    expired_fields: AtomicU64,
    changes: AtomicU64,
    script_calls: Mutex<ScriptCalls>,
}

impl LeaderStats {
    /// Returns the totals.
    pub fn counts(&self) -> Counts {
        Counts {
            hits: self.hits.load(Relaxed),
            misses: self.misses.load(Relaxed),
            expired_fields: self.expired_fields.load(Relaxed),
            changes: self.changes.load(Relaxed),
        }
    }

    /// Takes the commands that scripts have called since the last call.
    pub fn take_script_calls(&self) -> ScriptCalls {
        std::mem::take(&mut self.script_calls())
    }

    #[inline]
    pub(crate) fn add(&self, counts: Counts, calls: &ScriptCalls) {
        for (total, more) in [
            (&self.hits, counts.hits),
            (&self.misses, counts.misses),
            (&self.expired_fields, counts.expired_fields),
            (&self.changes, counts.changes),
        ] {
            if more > 0 {
                total.fetch_add(more, Relaxed);
            }
        }
        if !calls.commands.is_empty() || !calls.errors.is_empty() {
            self.script_calls().add(calls);
        }
    }

    fn script_calls(&self) -> MutexGuard<'_, ScriptCalls> {
        let calls = self.script_calls.lock();
        calls.unwrap_or_else(PoisonError::into_inner)
    }
}

/// The commands that scripts have called, and their errors.
#[derive(Debug, Default)]
pub struct ScriptCalls {
    /// One element per command.
    pub commands: Vec<CommandCalls>,
    /// Each error code with its count, except for errors that a script passed on to its client.
    pub errors: Vec<(String, u64)>,
}

/// The calls of one command.
#[derive(Debug, Clone, Copy)]
pub struct CommandCalls {
    /// The command.
    pub name: Name,
    /// The calls that were executed.
    pub executed: u64,
    /// Those of them that replied with an error.
    pub failed: u64,
    /// The calls that were rejected before execution.
    pub rejected: u64,
}

fn code_of(reply: &Reply) -> Option<&str> {
    match reply {
        Reply::Error(text) => text.split(' ').next(),
        _ => None,
    }
}

impl ScriptCalls {
    /// Counts a call. `name` is `None` for an unknown command.
    pub(crate) fn record(&mut self, name: Option<Name>, reply: &Reply, is_rejected: bool) {
        let code = code_of(reply);
        if let Some(code) = code {
            self.add_errors(code, 1);
        }
        if let Some(name) = name {
            self.add_calls(CommandCalls {
                name,
                executed: u64::from(!is_rejected),
                failed: u64::from(!is_rejected && code.is_some()),
                rejected: u64::from(is_rejected),
            });
        }
    }

    /// Discounts the error with which the script replies, because the client's node counts it.
    pub(crate) fn pass_on(&mut self, reply: &Reply) {
        let code = code_of(reply);
        self.errors.retain_mut(|(counted, count)| {
            *count -= u64::from(Some(counted.as_str()) == code);
            *count > 0
        });
    }

    pub(crate) fn add(&mut self, more: &ScriptCalls) {
        more.commands.iter().for_each(|it| self.add_calls(*it));
        for (code, count) in &more.errors {
            self.add_errors(code, *count);
        }
    }

    fn add_calls(&mut self, more: CommandCalls) {
        let Some(calls) = self.commands.iter_mut().find(|it| it.name == more.name) else {
            return self.commands.push(more);
        };
        calls.executed += more.executed;
        calls.failed += more.failed;
        calls.rejected += more.rejected;
    }

    fn add_errors(&mut self, code: &str, count: u64) {
        match self.errors.iter().position(|(counted, _)| counted == code) {
            Some(at) => self.errors[at].1 += count,
            None if self.errors.len() < MAX_ERROR_CODES => self.errors.push((code.into(), count)),
            None => {}
        }
    }
}
