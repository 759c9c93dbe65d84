//! A replica whose disk has lost records.
//!
//! A running replica has them in memory, and its driver writes them again. One that has restarted
//! continues with the entries before the gap, although it may have acknowledged later ones.
//!
//! **Invariant:** such a replica helps to elect only a candidate whose log is at least as up to date
//! as its own was. Every leader therefore still has all committed entries.

use super::Group;
use crate::id::Position;
use crate::record::PersistentState;

impl Group {
    /// Returns what the disk holds once the writes of a settled replica have completed.
    #[doc(hidden)]
    pub fn persistent_state(&self) -> PersistentState {
        let indexes = self.log.base().at.index + 1..=self.log.last();
        PersistentState {
            vote: self.core.vote(),
            base: self.log.base().clone(),
            entries: indexes.filter_map(|it| self.log.get(it).cloned()).collect(),
            applied: self.applied.synced,
        }
    }

    /// Declares that the log may once have reached `last`. Call it whenever the replica is opened.
    #[doc(hidden)]
    pub fn set_lost_through(&mut self, last: Position) {
        self.rollback.lost_through = last;
    }

    /// Returns the position of [`Group::set_lost_through`], until the log has reached it again.
    #[doc(hidden)]
    pub fn lost_through(&self) -> Option<Position> {
        Some(self.rollback.lost_through).filter(|last| *last > self.core.last())
    }
}
