//! One connection's worth of replication: loads a snapshot if needed, and applies the stream.

use std::time::{Duration, Instant};

use rkv_records::commands::writes;
use rkv_resp::Reply;

use super::batcher::{BATCH_BYTES, BATCH_COMMANDS, Batcher, Effect, Write, size};
use super::info::Info;
use super::link::{Link, Receiver, Start};
use super::position::{Point, resume_point};
use super::progress::Reporter;
use super::stream::Commands;
use super::translate::{FunctionChange, Transfer};
use super::{Follower, sample};
use crate::api::Node;
use crate::failure::{Failure, Kind};
use crate::import::rdb::{self, RdbFile};
use crate::import::redis::{DISCONNECTED, words};
use crate::output::table;

/// The interval at which idle databases are moved forward.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(1);
/// The bytes of the stream that are read at a time.
const READ_BYTES: u64 = 256 << 10;
/// The `reason` of the failure after which the import starts over with a new snapshot.
pub(super) const RESYNC: &str = "resync";

/// A stream that is being applied.
pub(super) struct Session {
    receiver: Receiver,
    commands: Commands,
    batcher: Batcher,
    checkpoint_at: Instant,
    reporter: Reporter,
}

impl Session {
    /// Returns the offset up to which the stream has been applied.
    pub(super) fn offset(&self) -> u64 {
        self.batcher.boundary()
    }
}

impl Follower<'_> {
    /// Connects to the source, and resumes if it can.
    pub(super) fn start_session(&mut self, info: &Info) -> Result<Session, Failure> {
        let resume =
            resume_point(self.target.positions.values(), info).filter(|_| !self.needs_snapshot);
        let after = resume.map(|point| (info.history(), point.offset));
        let (mut link, start) = Link::open(&self.endpoint, after)?;
        let (receiver, start) = match start {
            Start::Continue(history) => {
                // The positions were checked against the history in `info`.
                let is_same = history.is_none_or(|it| it == info.history());
                let point = resume.filter(|_| is_same).ok_or_else(|| {
                    Failure::new(
                        Kind::Unreachable,
                        DISCONNECTED,
                        "the source has failed over",
                    )
                })?;
                self.inform(&format!("resuming at offset {}", point.offset));
                self.target.history = info.history().to_owned();
                (link.receive(point.offset)?, point)
            }
            Start::Snapshot(history, offset) => {
                if self.has_written {
                    self.inform(match resume {
                        Some(_) => {
                            "the source no longer has the stream from the stored offset \
                                    (see its repl-backlog-size): starting over with a new snapshot"
                        }
                        None => "the import cannot be continued: starting over with a new snapshot",
                    });
                }
                let mut reporter = Reporter::new(self.global.output());
                let report = |size| {
                    reporter.report(|| format!("receiving the snapshot: {}", table::bytes(size)))
                };
                let file = link.download(report)?;
                let (receiver, point) = (
                    link.receive(offset)?,
                    Point {
                        offset,
                        selected: 0,
                    },
                );
                self.target.history = history;
                self.load(&RdbFile::temporary("the source's snapshot", file), point)?;
                (receiver, point)
            }
        };
        let positions = self.target.positions.iter();
        let offsets = positions.filter_map(|(database, it)| Some((*database, it.point?.offset)));
        Ok(Session {
            receiver,
            commands: Commands::after(start.offset),
            batcher: Batcher::new(start, offsets.collect()),
            checkpoint_at: Instant::now(),
            reporter: Reporter::new(self.global.output()),
        })
    }

    /// Replaces the contents of the target with a snapshot that was taken at `point`.
    fn load(&mut self, file: &RdbFile, point: Point) -> Result<(), Failure> {
        let options = rdb::Options {
            keyspace: self.keyspace.clone(),
            // Claiming a database checks that it is empty.
            overwrite: true,
            keep_expired: true,
            // Reported below, with the remedy that applies here.
            skip_unsupported: true,
            ..rdb::Options::default()
        };
        let global = self.global;
        let examine = |node: &Node, _| rdb::examine(global, node, file, &options);
        let plan = self.target.retry(examine)?;
        if plan.problems.count > 0 {
            let text = format!(
                "{} keys or libraries cannot be imported: delete them from the source first",
                plan.problems.count
            );
            return Err(Failure::new(Kind::Unsupported, "unsupported", text));
        }
        plan.databases
            .keys()
            .try_for_each(|it| self.target.claim(*it, None))?;
        if !self.has_written {
            // Clients could load libraries until the databases were claimed.
            self.target.ensure_no_libraries()?;
        }
        self.has_written = true;
        let databases = Vec::from_iter(self.target.positions.keys().copied());
        for database in &databases {
            self.target
                .apply(*database, &[(words("FLUSHDB"), None)], None)?;
        }
        self.target
            .change_functions(&FunctionChange::ReplaceAll(plan.libraries.clone()))?;
        let total: u64 = plan.databases.values().map(|it| it.keys).sum();
        let (mut batch, mut bytes, mut current) = (Vec::<Write>::new(), 0, 0);
        let (mut reporter, mut keys) = (Reporter::new(self.global.output()), 0);
        rdb::for_each_record(file, &plan, &mut |database, _, record, _| {
            let is_full = bytes >= BATCH_BYTES || batch.len() >= 4 * BATCH_COMMANDS;
            if is_full || database != current {
                self.target
                    .apply(current, &std::mem::take(&mut batch), None)?;
                (bytes, current) = (0, database);
                reporter.report(|| format!("loading the snapshot: {keys} of {total} keys"));
            }
            keys += u64::from(!record.continues);
            for command in writes(record) {
                bytes += size(&command);
                batch.push((command, None));
            }
            Ok(())
        })?;
        self.target.apply(current, &batch, None)?;
        for database in databases {
            self.target.apply(database, &[], Some(point))?;
        }
        self.needs_snapshot = false;
        self.inform(&format!(
            "loaded the snapshot: {total} keys at offset {}",
            point.offset
        ));
        Ok(())
    }

    /// Applies the commands that have arrived, or waits briefly for some. Applies none that ends
    /// after `limit`, which must lie between two commands.
    pub(super) fn pump(&mut self, session: &mut Session, limit: u64) -> Result<(), Failure> {
        let (mut effects, mut has_read) = (Vec::new(), false);
        let mut result = Ok(());
        while session.batcher.offset() < limit && result.is_ok() {
            let offset = session.batcher.offset();
            let next = session.commands.next().map_err(|error| {
                let text =
                    format!("the replication stream is invalid after offset {offset}: {error}");
                Failure::new(Kind::Corrupt, "stream", text)
            })?;
            match next {
                Some((args, end)) => result = session.batcher.push(&args, end, &mut effects),
                None if has_read => break,
                None => {
                    session.commands.feed(&session.receiver.read(READ_BYTES)?);
                    has_read = true;
                }
            }
        }
        session.batcher.flush(&mut effects);
        if session.checkpoint_at.elapsed() >= CHECKPOINT_INTERVAL && self.target.deadline.is_none()
        {
            session.batcher.checkpoint(&mut effects);
            session.checkpoint_at = Instant::now();
            // Without steps, a takeover would go unnoticed.
            if effects.is_empty() {
                self.target.check_owner()?;
            }
        }
        effects.into_iter().try_for_each(|it| self.perform(it))?;
        result.map_err(|command| {
            let text = format!(
                "the source executed `{command}`, which rkv cannot apply: stop using the command, \
                 and start over after --abandon"
            );
            Failure::new(Kind::Unsupported, "command", text)
        })?;
        let backlog = session.receiver.acknowledge(session.offset());
        session.reporter.following(session.offset(), &backlog);
        Ok(())
    }

    fn perform(&mut self, effect: Effect) -> Result<(), Failure> {
        match effect {
            Effect::Claim(database, point) => self.target.claim(database, Some(point)),
            Effect::Apply(database, writes, point) => {
                self.target.apply(database, &writes, Some(point))
            }
            Effect::Copy(from, transfer, point) => self.copy_key(from, transfer, point),
            Effect::Functions(change) => {
                // The libraries have no position that would stop a superseded importer.
                self.target.check_owner()?;
                self.target.change_functions(&change)
            }
            Effect::Resync => {
                self.needs_snapshot = true;
                Err(Failure::new(
                    Kind::Unsupported,
                    RESYNC,
                    "the source executed SWAPDB",
                ))
            }
        }
    }

    fn copy_key(&mut self, from: u64, transfer: Transfer, point: Point) -> Result<(), Failure> {
        let key = crate::output::printable(&transfer.key);
        let replies = self.target.read(from, &sample::commands(&transfer.key));
        let [Reply::Bulk(payload), Reply::Integer(expiry)] = &replies?[..] else {
            let text =
                format!("the source moved or copied key '{key}', which database {from} lacks");
            return Err(Failure::new(Kind::Internal, "diverged", text));
        };
        let expiry = expiry.max(&0).to_string().into();
        let mut restore = vec!["RESTORE".into(), transfer.to_key, expiry, payload.clone()];
        restore.extend(words("REPLACE ABSTTL"));
        self.target
            .apply(transfer.to_database, &[(restore, Some(point))], Some(point))
    }
}
