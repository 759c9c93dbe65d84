//! Reports and aborts running scripts and functions: BUSY, SCRIPT KILL and FUNCTION KILL.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use rkv_messages::redis::{RedisMessage, join, split};
use rkv_resp::{Reply, integer};
use rkv_scripts::RunningScript;

use crate::cluster::ClusterAccess;
use crate::cluster::peers::Done;

/// In the body of [`RedisMessage::KillScript`], selects a function.
const FUNCTION: Bytes = Bytes::from_static(b"function");
/// In the body of its reply, reports that only the other kind of script is running.
const OTHER_KIND: Bytes = Bytes::from_static(b"other");

/// The scripts and functions that the Raft groups are running.
pub(crate) struct RunningScripts {
    cluster: Arc<ClusterAccess>,
    /// `busy-reply-threshold` in milliseconds, or 0 if the node never replies BUSY.
    busy_threshold_ms: AtomicU64,
}

fn busy(is_function: bool) -> Reply {
    let command = if is_function { "FUNCTION" } else { "SCRIPT" };
    Reply::error(format!(
        "BUSY Redis is busy running a script. You can only call {command} KILL."
    ))
}

impl RunningScripts {
    pub(crate) fn new(cluster: Arc<ClusterAccess>) -> RunningScripts {
        RunningScripts {
            cluster,
            busy_threshold_ms: AtomicU64::new(0),
        }
    }

    pub(crate) fn busy_threshold_ms(&self) -> u64 {
        self.busy_threshold_ms.load(Ordering::Relaxed)
    }

    pub(crate) fn set_busy_threshold_ms(&self, ms: u64) {
        self.busy_threshold_ms.store(ms, Ordering::Relaxed);
    }

    /// Returns the scripts and functions that run on this node's workers, oldest job first.
    fn local(&self) -> Vec<RunningScript> {
        let strong = self.cluster.config.strong.as_ref();
        strong.map_or_else(Vec::new, |strong| strong.running_scripts())
    }

    /// Returns the BUSY error if a script on this node has run for longer than the threshold.
    #[inline]
    pub(crate) fn busy_error(&self) -> Option<Reply> {
        match self.busy_threshold_ms() {
            0 => None,
            ms => self.busy_error_after(ms),
        }
    }

    fn busy_error_after(&self, ms: u64) -> Option<Reply> {
        // A script that reaches the request timeout is being aborted anyway.
        if ms >= self.cluster.node_core.bounds().request_ms {
            return None;
        }
        let mut running = self.local().into_iter();
        let slow = running.find(|it| it.since.elapsed().as_millis() >= u128::from(ms))?;
        Some(busy(slow.function_call.is_some()))
    }

    /// Handles [`RedisMessage::KillScript`] with the body `kind`. Returns the count and the body of
    /// the reply.
    pub(crate) fn kill_local(&self, kind: &[Bytes]) -> (u64, Vec<Bytes>) {
        let strong = self.cluster.config.strong.as_ref();
        match strong.is_some_and(|it| it.kill_running(kind == [FUNCTION])) {
            true => (1, Vec::new()),
            false if self.local().is_empty() => (0, Vec::new()),
            false => (0, vec![OTHER_KIND]),
        }
    }

    /// Aborts the oldest function or script of each node, then calls `then` with the reply.
    pub(crate) fn kill(&self, is_function: bool, then: impl FnOnce(Reply) + Send + 'static) {
        let kind = Vec::from_iter(is_function.then_some(FUNCTION));
        let (here, other_here) = self.kill_local(&kind);
        let done: Done = Box::new(move |there, other_there| {
            then(match here + there {
                1.. => Reply::OK,
                _ if other_here.is_empty() && other_there.is_empty() => {
                    Reply::error("NOTBUSY No scripts in execution right now.")
                }
                _ => busy(!is_function),
            });
        });
        // A released node would abort a script instead.
        if is_function && !self.cluster.supports_functions() {
            return done(0, Vec::new());
        }
        self.cluster
            .query_peers(|number| RedisMessage::KillScript { number }, &kind, done);
    }

    /// Handles [`RedisMessage::RunningFunctions`]. Each text holds the milliseconds for which a
    /// function has run, and its command.
    pub(crate) fn local_functions(&self) -> Vec<Bytes> {
        let encode = |running: RunningScript| {
            let ms = running.since.elapsed().as_millis().to_string();
            Some(join(&[&[ms.into()], &running.function_call?[..]].concat()))
        };
        let running = self.local().into_iter();
        running.filter_map(encode).collect()
    }

    /// Calls `then` with the description of the longest-running function of all nodes, or with
    /// null.
    pub(crate) fn running_function(&self, then: impl FnOnce(Reply) + Send + 'static) {
        let here = self.local_functions();
        let done: Done = Box::new(move |_, there| {
            let decode = |text: Bytes| {
                let parts = split(text)?;
                let (ms, command) = parts.split_first()?;
                Some((
                    integer::parse(ms)?,
                    command.get(1)?.clone(),
                    command.to_vec(),
                ))
            };
            let longest = here.into_iter().chain(there).filter_map(decode).max();
            then(longest.map_or(Reply::Null, |(ms, name, command)| {
                Reply::fields([
                    ("name", Reply::Bulk(name)),
                    ("command", Reply::bulks(command)),
                    ("duration_ms", Reply::Integer(ms)),
                ])
            }));
        });
        if !self.cluster.supports_functions() {
            return done(0, Vec::new());
        }
        self.cluster.query_peers(
            |number| RedisMessage::RunningFunctions { number },
            &[],
            done,
        );
    }
}
