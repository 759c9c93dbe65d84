//! Groups the commands of the replication stream into steps on the target's databases.
//!
//! Each database stores the offset up to which it has all its commands. After an interruption the
//! stream is read again from the lowest of those offsets, and each database skips what it has.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::position::{COORDINATOR, Point};
use super::stream::Command;
use super::translate::{Action, FunctionChange, Transfer, describe, translate};

/// The size and the number of commands from which a batch is sent.
pub(super) const BATCH_BYTES: usize = 1 << 20;
pub(super) const BATCH_COMMANDS: usize = 1_000;
/// The size from which a transaction is divided, because one log entry may not hold it.
const MAX_TRANSACTION_BYTES: usize = 16 << 20;

/// A command, and the point of the stream after it. The commands of a snapshot have none.
pub(super) type Write = (Command, Option<Point>);

/// An operation on the target. Effects must be performed in order, and none after one has failed.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Effect {
    /// Adds an empty database to the import.
    Claim(u64, Point),
    /// Executes commands in a database, and moves it to the point.
    Apply(u64, Vec<Write>, Point),
    /// Copies a key from this database, and moves the receiving one to the point.
    Copy(u64, Transfer, Point),
    Functions(FunctionChange),
    /// Starts over with a new snapshot.
    Resync,
}

/// Returns the size of a command's arguments.
pub(super) fn size(command: &Command) -> usize {
    command.iter().map(Bytes::len).sum()
}

/// The state machine that turns commands into effects.
pub(super) struct Batcher {
    /// The offset of each database in the import, once all effects so far are performed.
    offsets: BTreeMap<u64, u64>,
    /// The point after the last command.
    current: Point,
    /// The last point outside a transaction.
    boundary: Point,
    /// The writes up to `boundary`, by database.
    batch: BTreeMap<u64, Vec<Write>>,
    /// The writes since `boundary`, each with its database.
    open: Vec<(u64, Write)>,
    is_in_transaction: bool,
    batch_bytes: usize,
    open_bytes: usize,
}

impl Batcher {
    /// Returns a batcher for the commands after `start`, given the offset of each database.
    pub(super) fn new(start: Point, offsets: BTreeMap<u64, u64>) -> Batcher {
        Batcher {
            offsets,
            current: start,
            boundary: start,
            batch: BTreeMap::new(),
            open: Vec::new(),
            is_in_transaction: false,
            batch_bytes: 0,
            open_bytes: 0,
        }
    }

    /// Returns the offset after the last command.
    pub(super) fn offset(&self) -> u64 {
        self.current.offset
    }

    /// Returns the offset up to which [`Batcher::flush`] applies the stream.
    pub(super) fn boundary(&self) -> u64 {
        self.boundary.offset
    }

    /// Takes the command that ends at `end`. Fails with its description if rkv cannot apply it.
    pub(super) fn push(
        &mut self,
        args: &[Bytes],
        end: u64,
        effects: &mut Vec<Effect>,
    ) -> Result<(), String> {
        let selected = self.current.selected;
        let action = translate(args, selected).ok_or_else(|| describe(args))?;
        if matches!(action, Action::Transfer(_) | Action::Functions(_)) {
            // Several Raft groups take part, so an enclosing transaction cannot stay atomic.
            self.close();
            self.flush(effects);
        }
        self.current.offset = end;
        match action {
            Action::Ignore => {}
            Action::Select(database) => self.current.selected = database,
            Action::Multi => self.is_in_transaction = true,
            Action::Exec => self.is_in_transaction = false,
            Action::Write(command) => self.write(selected, command, effects),
            Action::FlushAll => {
                for database in Vec::from_iter(self.offsets.keys().copied()) {
                    self.write(database, vec!["FLUSHDB".into()], effects);
                }
            }
            Action::Transfer(transfer) => self.transfer(selected, transfer, effects),
            Action::Swap(one, other) => {
                let may_have_keys = |database| self.offsets.contains_key(database);
                if one != other && (may_have_keys(&one) || may_have_keys(&other)) {
                    effects.push(Effect::Resync);
                }
            }
            Action::Functions(change) => {
                // The coordinator's offset also stands for the libraries.
                if self.advance(COORDINATOR, effects) {
                    effects.push(Effect::Functions(change));
                    effects.push(Effect::Apply(COORDINATOR, Vec::new(), self.current));
                }
            }
        }
        if !self.is_in_transaction || self.open_bytes >= MAX_TRANSACTION_BYTES {
            self.close();
            let commands: usize = self.batch.values().map(Vec::len).sum();
            if self.batch_bytes >= BATCH_BYTES || commands >= BATCH_COMMANDS {
                self.flush(effects);
            }
        }
        Ok(())
    }

    /// Returns whether a database lacks the current command. Claims the database if it is new.
    fn lacks_current(&mut self, database: u64, effects: &mut Vec<Effect>) -> bool {
        let offset = self.offsets.entry(database).or_insert_with(|| {
            effects.push(Effect::Claim(database, self.boundary));
            self.boundary.offset
        });
        *offset < self.current.offset
    }

    /// Like [`Batcher::lacks_current`], for a caller that moves the database to the current point.
    fn advance(&mut self, database: u64, effects: &mut Vec<Effect>) -> bool {
        let is_lacking = self.lacks_current(database, effects);
        if is_lacking {
            self.offsets.insert(database, self.current.offset);
        }
        is_lacking
    }

    fn write(&mut self, database: u64, command: Command, effects: &mut Vec<Effect>) {
        if self.lacks_current(database, effects) {
            self.open_bytes += size_of::<Write>() + size(&command);
            self.open.push((database, (command, Some(self.current))));
        }
    }

    /// The receiver goes first, so that a repetition still finds the key as it was.
    fn transfer(&mut self, from: u64, transfer: Transfer, effects: &mut Vec<Effect>) {
        let deletion = (transfer.is_move).then(|| vec!["DEL".into(), transfer.key.clone()]);
        self.lacks_current(from, effects);
        if self.advance(transfer.to_database, effects) {
            effects.push(Effect::Copy(from, transfer, self.current));
        }
        if let Some(deletion) = deletion {
            self.write(from, deletion, effects);
        }
    }

    /// Makes the current point a boundary.
    fn close(&mut self) {
        for (database, write) in self.open.drain(..) {
            self.batch.entry(database).or_default().push(write);
        }
        self.batch_bytes += std::mem::take(&mut self.open_bytes);
        self.boundary = self.current;
    }

    /// Applies all commands but those of an incomplete transaction.
    pub(super) fn flush(&mut self, effects: &mut Vec<Effect>) {
        for (database, writes) in std::mem::take(&mut self.batch) {
            self.offsets.insert(database, self.boundary.offset);
            effects.push(Effect::Apply(database, writes, self.boundary));
        }
        self.batch_bytes = 0;
    }

    /// Like [`Batcher::flush`], and also moves the idle databases forward. Otherwise the import
    /// would resume from an offset that the source no longer has.
    pub(super) fn checkpoint(&mut self, effects: &mut Vec<Effect>) {
        self.flush(effects);
        for (database, offset) in &mut self.offsets {
            if *offset < self.boundary.offset {
                *offset = self.boundary.offset;
                effects.push(Effect::Apply(*database, Vec::new(), self.boundary));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use rkv_testkit::{Rng, seeds};

    use super::super::translate::tests::command;
    use super::*;

    /// Databases in which a key holds the list of everything that was appended to it.
    #[derive(Debug, Default, PartialEq)]
    struct Data {
        keys: BTreeMap<(u64, Bytes), Vec<Bytes>>,
        libraries: Vec<Bytes>,
    }

    impl Data {
        fn execute(&mut self, database: u64, args: &[Bytes]) {
            let key = || (database, args[1].clone());
            match &args[0][..] {
                b"RPUSH" => self.keys.entry(key()).or_default().push(args[2].clone()),
                b"DEL" => drop(self.keys.remove(&key())),
                b"FLUSHDB" => self.keys.retain(|key, _| key.0 != database),
                other => panic!("{other:?}"),
            }
        }

        fn copy(&mut self, from: u64, key: &Bytes, to: u64) {
            let value = self.keys[&(from, key.clone())].clone();
            self.keys.insert((to, key.clone()), value);
        }
    }

    /// Returns a random stream, in which each command takes one byte, and its result.
    fn generate(rng: &mut Rng) -> (Vec<Command>, Data) {
        let (mut lines, mut data) = (Vec::new(), Data::default());
        let (mut selected, mut is_open) = (0, false);
        for at in 0..80 {
            let (name, other) = (*rng.pick(&["a", "b"]), rng.below(4));
            let key = Bytes::from(name);
            let can_transfer =
                other != selected && data.keys.contains_key(&(selected, key.clone()));
            lines.push(match rng.below(24) {
                0..4 => {
                    selected = other;
                    format!("SELECT {other}")
                }
                4..7 => {
                    is_open = !is_open;
                    (if is_open { "MULTI" } else { "EXEC" }).to_owned()
                }
                7 | 8 if can_transfer => {
                    data.copy(selected, &key, other);
                    data.keys.remove(&(selected, key));
                    format!("MOVE {name} {other}")
                }
                9 | 10 if can_transfer => {
                    data.copy(selected, &key, other);
                    format!("COPY {name} {name} DB {other} REPLACE")
                }
                11 if rng.chance(200) => {
                    data.keys.clear();
                    "FLUSHALL".to_owned()
                }
                12 => {
                    data.libraries.push(at.to_string().into());
                    format!("FUNCTION LOAD {at}")
                }
                13 => "PING".to_owned(),
                _ => {
                    let line = format!("RPUSH {name} {at}");
                    data.execute(selected, &command(&line));
                    line
                }
            });
        }
        lines.extend(is_open.then(|| "EXEC".to_owned()));
        (lines.iter().map(|line| command(line)).collect(), data)
    }

    fn perform(effect: Effect, data: &mut Data, points: &mut BTreeMap<u64, Point>) {
        let (database, point) = match effect {
            Effect::Claim(database, point) => {
                return assert_eq!(points.insert(database, point), None);
            }
            Effect::Apply(database, writes, point) => {
                writes
                    .iter()
                    .for_each(|(args, _)| data.execute(database, args));
                (database, point)
            }
            Effect::Copy(from, transfer, point) => {
                data.copy(from, &transfer.key, transfer.to_database);
                (transfer.to_database, point)
            }
            Effect::Functions(FunctionChange::Load(libraries)) => {
                // Only the last change may be repeated.
                data.libraries.extend(libraries);
                return data.libraries.dedup();
            }
            other => panic!("{other:?}"),
        };
        let before = points.insert(database, point).unwrap();
        assert!(before.offset < point.offset);
    }

    #[test]
    fn each_command_takes_effect_once_despite_crashes_between_effects() {
        for seed in seeds(1, 300) {
            let mut rng = Rng(seed);
            let (stream, expected) = generate(&mut rng);
            let mut data = Data::default();
            let mut points = BTreeMap::from([(COORDINATOR, Point::default())]);
            loop {
                let start = *points.values().min_by_key(|it| it.offset).unwrap();
                if start.offset == stream.len() as u64 {
                    break;
                }
                let offsets = points.iter().map(|(database, it)| (*database, it.offset));
                let (mut batcher, mut effects) =
                    (Batcher::new(start, offsets.collect()), Vec::new());
                for (args, end) in stream.iter().zip(1..).skip(start.offset as usize) {
                    batcher.push(args, end, &mut effects).unwrap();
                    match rng.below(10) {
                        0 => batcher.checkpoint(&mut effects),
                        1 | 2 => batcher.flush(&mut effects),
                        _ => {}
                    }
                }
                batcher.checkpoint(&mut effects);
                for effect in effects.into_iter().take(rng.below(8) as usize) {
                    perform(effect, &mut data, &mut points);
                }
            }
            assert_eq!(data, expected, "seed {seed}");
        }
    }

    fn effects_of(lines: &[&str]) -> Vec<Effect> {
        let mut batcher = Batcher::new(Point::default(), BTreeMap::from([(0, 0)]));
        let mut effects = Vec::new();
        for (line, end) in lines.iter().zip(1..) {
            batcher.push(&command(line), end, &mut effects).unwrap();
            batcher.flush(&mut effects);
        }
        effects
    }

    #[test]
    fn transaction_is_applied_in_one_step() {
        let lines = ["MULTI", "INCR a", "INCR b", "EXEC"];
        assert_eq!(effects_of(&lines[..3]), []);
        let effects = effects_of(&lines);
        let is_whole = |writes: &[Write], point: &Point| (writes.len(), point.offset) == (2, 4);
        assert!(
            matches!(&effects[..], [Effect::Apply(0, writes, point)] if is_whole(writes, point))
        );
    }

    #[test]
    fn swap_of_an_imported_database_needs_a_new_snapshot() {
        assert_eq!(effects_of(&["SWAPDB 0 0", "SWAPDB 1 2"]), []);
        assert_eq!(effects_of(&["SWAPDB 1 0"]), [Effect::Resync]);
    }
}
