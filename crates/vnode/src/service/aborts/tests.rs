use super::*;

const SERVICE: ServiceId = ServiceId(9);

/// One boot of a node.
struct Process {
    journal: AbortJournal,
    file: MemoryAbortFile,
}

fn timer(number: u64) -> Attempt {
    Attempt::new(SERVICE, CodeKind::Command, b"timer", number)
}

impl Process {
    fn boot(content: &[u8], wall_ms: u64) -> Process {
        let (journal, file) = (AbortJournal::default(), MemoryAbortFile::default());
        journal
            .open(Box::new(file.clone()), content, wall_ms)
            .unwrap();
        Process { journal, file }
    }

    /// Returns the next boot after an abort in `attempt`.
    fn abort_in(&self, attempt: Attempt, wall_ms: u64) -> Process {
        let content = self.journal.guard(attempt, wall_ms, || self.file.content());
        Process::boot(&content.unwrap(), wall_ms)
    }

    fn runs(&self, attempt: Attempt) -> bool {
        self.journal.guard(attempt, 0, || ()).is_ok()
    }
}

#[test]
fn only_the_culprit_is_refused_although_another_command_shared_its_first_strike() {
    let first = Process::boot(&[], 0);
    let (slow, culprit) = (timer(1), timer(2));
    let second = first
        .journal
        .guard(slow, 0, || first.abort_in(culprit, 0))
        .unwrap();
    let is_exclusive = || second.journal.suspect_turn.is_locked();
    assert_eq!(second.journal.guard(slow, 0, is_exclusive), Ok(true));
    assert_eq!(second.journal.guard(slow, 0, is_exclusive), Ok(false));
    let third = second.abort_in(culprit, 0);
    assert!(third.runs(slow) && !third.runs(culprit));

    let fourth = Process::boot(&third.file.content(), 0);
    assert!(!fourth.runs(culprit));
    fourth.journal.forget(SERVICE).unwrap();
    assert!(Process::boot(&fourth.file.content(), 0).runs(culprit));
}

#[test]
fn aborts_of_different_commands_suspend_the_service_only_if_they_follow_closely() {
    for (interval_ms, is_suspended) in [(1_000, true), (ABORT_INTERVAL_MS + 1, false)] {
        let mut process = Process::boot(&[], 0);
        for number in 0..u64::from(MAX_ABORTS) {
            assert!(!process.journal.has_suspended_commands(SERVICE));
            process = process.abort_in(timer(number), number * interval_ms);
        }
        let later = Process::boot(&process.file.content(), 2 * MAX_STRIKE_AGE_MS);
        assert_eq!(later.journal.has_suspended_commands(SERVICE), is_suspended);
        assert!(!later.journal.has_suspended_commands(ServiceId(10)));
    }
}

#[test]
fn shutdown_beside_a_blocked_command_is_no_strike() {
    let process = Process::boot(&[], 0);
    let stop = || process.journal.close().map(|()| process.file.content());
    let content = process.journal.guard(timer(1), 0, stop).unwrap().unwrap();
    assert!(after_boot(&content, 0).is_empty());
}

#[test]
fn any_content_opens() {
    let mut random = 0_u64;
    for length in 0..300 {
        let byte = |_| {
            random = xxhash_rust::xxh3::xxh3_64(&random.to_le_bytes());
            [0, 1, 2, 255][(random % 4) as usize]
        };
        let content = Vec::from_iter((0..length).map(byte));
        assert!(Process::boot(&content, 0).runs(timer(1)));
    }
}
