//! Performs the tasks of the [cut-over](super::cut_over).

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use rkv_resp::Reply;

use super::cut_over::{self, Ending, Event, Task};
use super::info::Info;
use super::position::{COORDINATOR, Fence};
use super::session::Session;
use super::target::CONFLICT;
use super::{Follower, sample};
use crate::failure::{Failure, Kind};
use crate::import::redis::{Redis, words};
use crate::output::printable;

/// The number of random keys that are compared, divided among the databases.
const SAMPLE_KEYS: usize = 128;
/// A key that takes more memory on the source is not compared, to keep the fence short.
const MAX_SAMPLE_KEY_BYTES: i64 = 16 << 10;
/// How long the target may take to confirm that this process is the one to lift the fence.
const OWNER_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the target may take to forget a fence that has been lifted.
const FORGET_TIMEOUT: Duration = Duration::from_secs(5);

/// The keys to compare, by database, each with the source's replies once they are read.
type Sample = BTreeMap<u64, Vec<(Bytes, Vec<Reply>)>>;

/// The result of a complete cut-over.
pub(super) struct Summary {
    pub(super) fence: Fence,
    /// The time from the fence until the target accepted writes, if this process saw both.
    pub(super) pause: Option<Duration>,
    /// The number of keys in each database, and the number of compared keys.
    pub(super) verified: Option<(BTreeMap<u64, u64>, usize)>,
}

/// The state of a cut-over in progress.
struct Switch<'a> {
    session: &'a mut Session,
    source: Redis,
    fence: Fence,
    sample: Sample,
    /// The state of the source, which is final once it is fenced.
    info: Info,
    fenced_at: Instant,
}

fn mismatch(text: String) -> Failure {
    let text = format!("{text}; if that happens again, start over after --abandon");
    Failure::new(Kind::Internal, "diverged", text)
}

/// Picks random keys of moderate size.
fn choose_sample(source: &mut Redis, info: &Info) -> Result<Sample, Failure> {
    let (counts, mut sample) = (info.key_counts(), BTreeMap::new());
    for database in counts.keys() {
        source.call(&words(&format!("SELECT {database}")))?;
        let draws = vec![words("RANDOMKEY"); SAMPLE_KEYS.div_ceil(counts.len())];
        let drawn = source.pipeline(&draws)?.into_iter();
        let mut keys = Vec::from_iter(drawn.filter_map(|reply| match reply {
            Reply::Bulk(key) => Some(key),
            _ => None,
        }));
        keys.sort();
        keys.dedup();
        let measure = |key: &Bytes| vec!["MEMORY".into(), "USAGE".into(), key.clone()];
        let sizes = source.pipeline(&Vec::from_iter(keys.iter().map(measure)))?;
        let is_small =
            |(_, size): &(Bytes, Reply)| matches!(size, Reply::Integer(..=MAX_SAMPLE_KEY_BYTES));
        let small = keys.into_iter().zip(sizes).filter(is_small);
        sample.insert(*database, small.map(|(key, _)| (key, Vec::new())).collect());
    }
    Ok(sample)
}

impl Follower<'_> {
    /// Follows the source until the lag is small, and then cuts over.
    pub(super) fn cut_over(&mut self, session: &mut Session) -> Result<Summary, Failure> {
        let mut switch = loop {
            // The source may close an idle connection while the target catches up.
            let mut source = Redis::connect(&self.endpoint)?;
            let (fence, info) = (source.unfenced_settings()?, source.info("default")?);
            let (started, sample) = (Instant::now(), choose_sample(&mut source, &info)?);
            while session.offset() < info.offset() {
                self.pump(session, u64::MAX)?;
            }
            if started.elapsed() <= Duration::from_millis(self.args.max_lag_ms) {
                let fenced_at = Instant::now();
                break Switch {
                    session,
                    source,
                    fence,
                    sample,
                    info,
                    fenced_at,
                };
            }
            self.pump(session, u64::MAX)?;
        };
        self.signals.defer();
        let (mut task, mut cause) = (cut_over::FIRST, None);
        let ending = loop {
            let event = match self.run_task(task, &mut switch) {
                Ok(()) => match self.check_cancelled() {
                    Ok(()) => Event::Succeeded,
                    Err(failure) => {
                        cause.get_or_insert(failure);
                        Event::Cancelled
                    }
                },
                Err(failure) => {
                    let event = if failure.has_reason(CONFLICT) {
                        Event::Superseded
                    } else {
                        Event::Failed
                    };
                    cause.get_or_insert(failure);
                    event
                }
            };
            match cut_over::next(task, event) {
                Ok(next) => task = next,
                Err(ending) => break ending,
            }
        };
        let cause = cause.map(|it| it.message).unwrap_or_default();
        match ending {
            Ending::Complete => Ok(Summary {
                pause: Some(switch.fenced_at.elapsed()),
                verified: Some((
                    switch.info.key_counts(),
                    switch.sample.values().map(Vec::len).sum(),
                )),
                fence: switch.fence,
            }),
            Ending::Undone => {
                let text = format!(
                    "the cut-over failed and is undone, so the source accepts writes: {cause}"
                );
                Err(Failure::new(Kind::CutOverUndone, "cut_over", text))
            }
            Ending::Fenced => Err(still_fenced(
                &switch.fence,
                &format!("the cut-over failed: {cause}"),
            )),
            Ending::Incomplete => Err(incomplete(&switch.fence, &cause)),
        }
    }

    /// Fails if the user has interrupted the cut-over or its time is up.
    fn check_cancelled(&self) -> Result<(), Failure> {
        let text = if self.signals.is_received() {
            "it was interrupted"
        } else if self.target.deadline.is_some_and(|it| it <= Instant::now()) {
            "it took longer than --cut-over-timeout-ms"
        } else {
            return Ok(());
        };
        Err(Failure::new(Kind::Timeout, "cut_over", text))
    }

    fn run_task(&mut self, task: Task, switch: &mut Switch<'_>) -> Result<(), Failure> {
        let fence = switch.fence.clone();
        match task {
            Task::RecordFence => self
                .target
                .update(COORDINATOR, &[], |it| it.fence = Some(fence)),
            Task::Fence => self.fence(switch),
            Task::CatchUp => {
                while switch.session.offset() < switch.info.offset() {
                    self.check_cancelled()?;
                    self.pump(switch.session, switch.info.offset())?;
                }
                Ok(())
            }
            Task::Verify => self.verify(switch),
            Task::Commit => {
                // There is no way back once this has been sent.
                self.target.deadline = None;
                self.target
                    .update(COORDINATOR, &[], |it| it.is_final = true)
            }
            Task::Release => self.target.release(&[]),
            Task::Unfence => {
                // An unreachable target must not keep the source fenced.
                self.target.deadline = Some(Instant::now() + OWNER_TIMEOUT);
                if let Err(failure) = self.target.check_owner()
                    && failure.has_reason(CONFLICT)
                {
                    return Err(failure);
                }
                switch.source.send_unfence(&fence);
                Redis::connect(&self.endpoint)?.unfence(&fence)
            }
            Task::ForgetFence => {
                self.target.deadline = Some(Instant::now() + FORGET_TIMEOUT);
                self.target.update(COORDINATOR, &[], |it| it.fence = None)
            }
        }
    }

    fn fence(&mut self, switch: &mut Switch<'_>) -> Result<(), Failure> {
        // Printed first and even with --quiet, because the process may be killed.
        self.global.output().report(&format!(
            "stopping the source's writes; if the cut-over is killed, repeat it or {}",
            switch.fence.undo_advice()
        ));
        switch.fenced_at = Instant::now();
        self.target.deadline =
            Some(switch.fenced_at + Duration::from_millis(self.args.cut_over_timeout_ms));
        let source = &mut switch.source;
        source.deadline = self.target.deadline;
        source.fence(&switch.fence)?;
        for (database, keys) in &mut switch.sample {
            let reads = keys.iter().flat_map(|(key, _)| sample::commands(key));
            let select = words(&format!("SELECT {database}"));
            let replies = source.pipeline(&Vec::from_iter([select].into_iter().chain(reads)))?;
            for ((_, kept), replies) in keys.iter_mut().zip(replies[1..].chunks(2)) {
                *kept = replies.to_vec();
            }
        }
        // Keys still expire, so the offset and the counts must come from one reply.
        switch.info = source.info("default")?;
        Ok(())
    }

    fn verify(&mut self, switch: &mut Switch<'_>) -> Result<(), Failure> {
        let mut counts = switch.info.key_counts();
        let now_ms = switch.info.number("server_time_usec") / 1_000;
        for database in Vec::from_iter(self.target.positions.keys().copied()) {
            let keys = switch.sample.get(&database).map_or(&[][..], Vec::as_slice);
            let reads = keys.iter().flat_map(|(key, _)| sample::commands(key));
            let commands = Vec::from_iter([words("DBSIZE")].into_iter().chain(reads));
            let replies = self.target.read(database, &commands)?;
            let expected = counts.remove(&database).unwrap_or(0);
            if let Reply::Integer(actual) = replies[0]
                && actual.unsigned_abs() != expected
            {
                return Err(mismatch(format!(
                    "database {database} has {expected} keys on the source and {actual} on the target"
                )));
            }
            for ((key, on_source), on_target) in keys.iter().zip(replies[1..].chunks(2)) {
                let key = format!("key '{}' of database {database}", printable(key));
                match sample::is_equal(on_source, on_target, now_ms) {
                    Ok(true) => {}
                    Ok(false) => return Err(mismatch(format!("{key} differs on the target"))),
                    Err(reason) => return Err(mismatch(format!("cannot compare {key}: {reason}"))),
                }
            }
        }
        if let Some(database) = counts.keys().next() {
            Err(mismatch(format!(
                "database {database} has keys only on the source"
            )))
        } else if switch.info.history() != self.target.history {
            Err(mismatch("the source has failed over".to_owned()))
        } else if !switch.source.is_fenced()? {
            Err(mismatch("another client has lifted the fence".to_owned()))
        } else {
            Ok(())
        }
    }

    /// Completes a cut-over that an earlier run has decided.
    pub(super) fn finish_cut_over(&mut self, fence: Fence) -> Result<Summary, Failure> {
        // A source that cannot be reached accepts no writes either.
        let is_fenced = Redis::connect(&self.endpoint).and_then(|mut it| it.is_fenced());
        if is_fenced == Ok(false) {
            let text = "an earlier cut-over was not completed, and the source has accepted writes \
                        since: start over after --abandon";
            return Err(Failure::new(Kind::Refused, "cut_over", text));
        }
        self.target
            .release(&[])
            .map_err(|it| incomplete(&fence, &it.message))?;
        Ok(Summary {
            fence,
            pause: None,
            verified: None,
        })
    }

    /// Lifts the fence that an earlier run may have left.
    pub(super) fn lift_fence(&mut self, fence: &Fence) -> Result<(), Failure> {
        if fence.host != self.endpoint.host() {
            let advice = fence.undo_advice();
            self.global.output().report(&format!(
                "warning: an earlier cut-over may have fenced another server: {advice}"
            ));
        }
        let lifted = Redis::connect(&self.endpoint).and_then(|mut it| it.unfence(fence));
        lifted.map_err(|failure| {
            still_fenced(
                fence,
                &format!("cannot undo an earlier cut-over: {failure}"),
            )
        })?;
        self.inform("undid an earlier cut-over: the source accepts writes");
        Ok(())
    }
}

fn fenced(fence: &Fence, text: String) -> Failure {
    let more = serde_json::json!({"undo": fence.undo_command()});
    Failure::with(Kind::SourceFenced, "cut_over", text, more)
}

/// Returns the failure after which the source may be fenced.
pub(super) fn still_fenced(fence: &Fence, cause: &str) -> Failure {
    let advice = fence.undo_advice();
    fenced(
        fence,
        format!("{cause}; the source may refuse writes until you {advice}"),
    )
}

fn incomplete(fence: &Fence, cause: &str) -> Failure {
    let advice = fence.undo_advice();
    let text = format!(
        "the cut-over is incomplete: {cause}; the source refuses writes, and the target may: repeat \
         --cut-over to complete it, or to go back, {advice} and use --abandon"
    );
    fenced(fence, text)
}
