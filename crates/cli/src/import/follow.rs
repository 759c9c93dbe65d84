//! The commands `rkv import --redis URL --follow`, `--cut-over` and `--abandon`.
//!
//! ```text
//!  source --PSYNC--> link --> spool --> stream --> translate --> batcher --> target
//! ```
//!
//! The importer keeps no state of its own. Each database of the target stores its position together
//! with the commands, so any process can take the import over at any moment.
//!
//! Decisions, without I/O:
//!
//! - [`stream`]: parses the snapshot's framing and the commands
//! - [`translate`]: the meaning of each command
//! - [`batcher`]: groups commands into steps, and skips those that a database has
//! - [`position`], [`info`]: where to resume
//! - [`cut_over`], [`sample`]: the order of the cut-over, and its comparison of keys
//!
//! Drivers:
//!
//! - [`source`], [`link`], [`spool`]: the connections to the source, and the received bytes
//! - [`target`]: the steps on the target
//! - [`session`]: loads the snapshot and applies the stream; [`progress`] reports on both
//! - [`switch`]: performs the cut-over, during which [`signals`] are deferred

mod batcher;
mod cut_over;
mod info;
mod link;
mod position;
mod progress;
mod sample;
mod session;
mod signals;
mod source;
mod spool;
mod stream;
mod switch;
mod target;
mod translate;

use std::time::{Duration, Instant};

use clap::{ArgGroup, Args};
use serde_json::json;

use super::redis::{DISCONNECTED, Endpoint, Redis, words};
use crate::failure::{Failure, Kind};
use crate::{Global, Outcome};
use position::{COORDINATOR, Position};
use session::RESYNC;
use signals::Signals;
use switch::Summary;
use target::{CONFLICT, Target};
use translate::FunctionChange;

/// How long the importer keeps trying to replicate again after it has lost the source.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(600);
const RECONNECT_DELAY: Duration = Duration::from_secs(1);
/// Maximum number of times that one run starts over for another reason than a lost connection.
const MAX_RESTARTS: usize = 10;
/// The backlog below which a busy source may not bridge a restart of the importer.
const ADVISED_BACKLOG_BYTES: u64 = 64 << 20;

/// The options of a live migration.
#[derive(Debug, Args)]
#[command(group = ArgGroup::new("live")
    .requires("redis").conflicts_with_all(["file", "rdb", "skip_unsupported"]).multiple(true))]
pub(crate) struct FollowArgs {
    /// Replicate all databases of the Redis server until interrupted; resumes an earlier run
    #[arg(long, group = "live")]
    follow: bool,
    /// Follow until the lag is small, then stop the server's writes and let rkv accept writes
    #[arg(long, group = "live")]
    cut_over: bool,
    /// End an unfinished --follow, and delete what it has imported
    #[arg(long, group = "live", conflicts_with_all = ["follow", "cut_over"])]
    abandon: bool,
    /// Lag below which the cut-over begins
    #[arg(long, value_name = "MS", default_value_t = 500, requires = "cut_over",
        value_parser = clap::value_parser!(u64).range(1..=3_600_000))]
    max_lag_ms: u64,
    /// Time after which an unfinished cut-over is undone
    #[arg(long, value_name = "MS", default_value_t = 10_000, requires = "cut_over",
        value_parser = clap::value_parser!(u64).range(1..=3_600_000))]
    cut_over_timeout_ms: u64,
}

impl FollowArgs {
    /// Returns whether the command is one of a live migration.
    pub(super) fn is_live(&self) -> bool {
        self.follow || self.cut_over || self.abandon
    }
}

/// One run of the command.
struct Follower<'a> {
    global: &'a Global,
    args: &'a FollowArgs,
    /// `--keyspace`
    keyspace: Option<String>,
    endpoint: Endpoint,
    target: Target,
    signals: Signals,
    /// Whether this run or an earlier one may have written keys or libraries.
    has_written: bool,
    /// Whether the stream cannot be continued from the stored positions.
    needs_snapshot: bool,
    /// When a stream last ended; `None` until one has started.
    streamed_at: Option<Instant>,
}

/// Runs `--follow`, `--cut-over` or `--abandon`.
pub(super) fn run(
    global: &Global,
    endpoint: Endpoint,
    keyspace: Option<String>,
    args: &FollowArgs,
) -> Result<Outcome, Failure> {
    if endpoint.address.database != 0 {
        let text = "replication includes all databases: remove the database from the URL";
        return Err(Failure::usage(text));
    }
    let signals = Signals::install(global.output())?;
    let target = Target::connect(global.node()?.into_importer(), keyspace.clone());
    let mut follower = Follower {
        global,
        args,
        keyspace,
        endpoint,
        target: target.map_err(Failure::nothing_written)?,
        signals,
        has_written: false,
        needs_snapshot: false,
        streamed_at: None,
    };
    match args.abandon {
        true => follower.abandon()?,
        false => match follower.follow() {
            Ok(summary) => follower.print(summary)?,
            Err(failure) => return Err(follower.clean_up(failure)),
        },
    }
    Ok(Outcome::Done)
}

impl Follower<'_> {
    fn inform(&self, text: &str) {
        self.global.output().inform(text);
    }

    fn coordinator(&self) -> Option<&Position> {
        self.target.positions.get(&COORDINATOR)
    }

    /// Runs sessions until the cut-over is complete. `None` if another process has taken over.
    fn follow(&mut self) -> Result<Option<Summary>, Failure> {
        let mut restarts = 0;
        loop {
            let failure = match self.run_session() {
                Ok(summary) => return Ok(Some(summary)),
                Err(failure) => failure,
            };
            if failure.has_reason(DISCONNECTED) {
                if self
                    .streamed_at
                    .is_none_or(|at| at.elapsed() > RECONNECT_TIMEOUT)
                {
                    return Err(failure);
                }
            } else if restarts < MAX_RESTARTS
                && (failure.has_reason(RESYNC) || failure.has_reason(CONFLICT))
            {
                restarts += 1;
            } else {
                return Err(failure);
            }
            match self.target.check_owner() {
                Err(failure) if failure.has_reason(CONFLICT) && !self.args.cut_over => {
                    return Ok(None);
                }
                result => result?,
            }
            self.inform(&format!("{failure}; reconnecting"));
            std::thread::sleep(RECONNECT_DELAY);
        }
    }

    fn run_session(&mut self) -> Result<Summary, Failure> {
        let is_first = self.streamed_at.is_none();
        // A mistake in the URL, the password or the user's permissions must not stop an importer
        // that is running.
        let connected = Redis::connect(&self.endpoint).and_then(|mut source| {
            let info = source.info("everything")?;
            if self.args.cut_over && info.obstacle().is_none() {
                source.unfenced_settings()?;
            }
            Ok(info)
        });
        if let Some(obstacle) = connected.as_ref().ok().and_then(info::Info::obstacle) {
            let text = format!("the Redis server at {} {obstacle}", self.endpoint.host());
            return Err(Failure::new(Kind::Unsupported, "source", text));
        }
        if let Err(failure) = connected {
            match self.target.peek()? {
                Some(Position { is_final: true, .. }) if failure.has_reason(DISCONNECTED) => {}
                Some(Position {
                    fence: Some(fence), ..
                }) => return Err(switch::still_fenced(&fence, &failure.message)),
                _ => return Err(failure),
            }
        }
        let taken_over = self.target.take_over(is_first);
        // The databases that it has reached hold data even if the takeover fails.
        self.has_written |= !self.target.positions.is_empty();
        taken_over?;
        if let Some(Position {
            fence: Some(fence),
            is_final,
            ..
        }) = self.coordinator().cloned()
        {
            if is_final {
                return self.finish_cut_over(fence);
            }
            self.lift_fence(&fence)?;
            self.target.update(COORDINATOR, &[], |it| it.fence = None)?;
        }
        // The offset must be read after the takeover, or a position could be ahead of it.
        let info = Redis::connect(&self.endpoint)?.info("everything")?;
        if is_first {
            self.warn(&info);
        }
        if self.coordinator().is_none() {
            self.begin(&info).map_err(|it| self.explain_refusal(it))?;
        }
        let mut session = self.start_session(&info)?;
        let result = match self.args.cut_over {
            true => self.cut_over(&mut session),
            false => loop {
                if let Err(failure) = self.pump(&mut session, u64::MAX) {
                    break Err(failure);
                }
            },
        };
        self.streamed_at = Some(Instant::now());
        result
    }

    /// Claims the databases, so that a target that is not empty costs the source no snapshot.
    fn begin(&mut self, info: &info::Info) -> Result<(), Failure> {
        self.target.ensure_no_libraries()?;
        let mut databases = [COORDINATOR]
            .into_iter()
            .chain(info.key_counts().into_keys());
        databases.try_for_each(|it| self.target.claim(it, None))
    }

    /// Replaces the advice to empty the target if its data seems to come from a complete cut-over.
    fn explain_refusal(&self, failure: Failure) -> Failure {
        let is_fenced = || Redis::connect(&self.endpoint).and_then(|mut it| it.is_fenced());
        if failure.kind != Kind::NotEmpty || is_fenced() != Ok(true) {
            return failure;
        }
        let text = "the target is not empty and the source is fenced, so an earlier cut-over \
                    seems to be complete: move the clients to rkv";
        Failure::new(Kind::NotEmpty, "cut_over", text)
    }

    fn warn(&self, info: &info::Info) {
        let unknown = info.unknown_commands().join(", ");
        if !unknown.is_empty() {
            self.inform(&format!(
                "warning: the source's clients have used commands that rkv lacks: {unknown}"
            ));
        }
        let backlog = info.number("repl_backlog_size");
        if backlog < ADVISED_BACKLOG_BYTES {
            self.inform(&format!(
                "warning: the source's repl-backlog-size is {}: an interruption during which it \
                 writes more needs a new snapshot",
                crate::output::table::bytes(backlog)
            ));
        }
    }

    /// Releases the databases if they are still empty, and adds the state of the target to `failure`.
    fn clean_up(&mut self, failure: Failure) -> Failure {
        const REMEDY: &str = "the target refuses writes until the import is resumed and cut over, or ended with --abandon";
        if self.has_written {
            return failure.partly_written(REMEDY);
        }
        self.target.deadline = Some(Instant::now() + crate::api::RESPONSE_TIMEOUT);
        match self.target.release(&[]) {
            Ok(()) => failure.nothing_written(),
            Err(_) => failure.partly_written(REMEDY),
        }
    }

    fn print(&self, summary: Option<Summary>) -> Result<(), Failure> {
        let output = self.global.output();
        let Some(Summary {
            fence,
            pause,
            verified,
        }) = summary
        else {
            let document = json!({"ok": true, "state": "superseded"}).to_string();
            return output.result(&document, || {
                "another process has taken over or ended the import\n".to_owned()
            });
        };
        let (counts, compared) = verified.unzip();
        let keys = counts.map(|it| it.values().sum::<u64>());
        let pause_ms = pause.map(|it| it.as_millis() as u64);
        let document = json!({
            "ok": true, "state": "cut_over", "keys": keys, "compared_keys": compared,
            "pause_ms": pause_ms, "undo": fence.undo_command(),
        });
        output.result(&document.to_string(), || {
            let mut text = "cut over: rkv accepts writes; move the clients now\n".to_owned();
            if let (Some(keys), Some(compared), Some(ms)) = (keys, compared, pause_ms) {
                text += &format!("{keys} keys on both sides, {compared} compared; neither accepted writes for {ms} ms\n");
            }
            text + &format!("the source refuses writes until you {}\n", fence.undo_advice())
        })
    }

    /// `--abandon`, which needs the source only if it may be fenced.
    fn abandon(&mut self) -> Result<(), Failure> {
        self.target.take_over(true)?;
        let databases = Vec::from_iter(self.target.positions.keys().copied());
        if let Some(coordinator) = self.coordinator().cloned() {
            let lifted = coordinator.fence.map_or(Ok(()), |it| self.lift_fence(&it));
            self.target
                .change_functions(&FunctionChange::ReplaceAll(Vec::new()))?;
            // An interruption must not leave a position that can be resumed without its data.
            self.target.update(COORDINATOR, &[], |it| {
                (it.point, it.is_final) = (None, false)
            })?;
            self.target.release(&[&words("FLUSHDB")])?;
            lifted.map_err(|it| it.about("the import is abandoned", None))?;
        } else {
            self.target.release(&[&words("FLUSHDB")])?;
        }
        let document = json!({"ok": true, "state": "abandoned", "databases": databases});
        self.global
            .output()
            .result(&document.to_string(), || match databases.is_empty() {
                true => "no import is in progress; nothing was changed\n".to_owned(),
                false => {
                    let databases = crate::api::databases::list(databases.iter().copied());
                    format!(
                        "abandoned the import; these databases are empty and accept writes: {databases}\n"
                    )
                }
            })
    }
}
