//! The errors and progress that the consumers of change logs on this node report to its monitor.

use std::collections::BTreeMap;

use parking_lot::Mutex;

/// The state that one consumer has reported for one keyspace.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ConsumerState {
    /// The error of the last attempt.
    pub error: Option<String>,
    /// The running long operation, such as "copying a base, 40 %".
    pub activity: Option<String>,
    /// When a standby's copy last equalled its source, on the clock `NodeCore::now_ms`. A primary has
    /// it only while the copy is not in sync.
    pub current_at_ms: Option<u64>,
}

/// The states by keyspace and consumer. They explain a lag, but cannot hide one: the lag of a
/// consumer that stops reporting keeps growing.
#[derive(Debug, Default)]
pub struct ConsumerHealth(Mutex<BTreeMap<(String, String), ConsumerState>>);

impl ConsumerHealth {
    /// Changes the state of `consumer`, which is `backup` or `standby`, for a keyspace.
    pub fn update(&self, consumer: &str, keyspace: &str, change: impl FnOnce(&mut ConsumerState)) {
        let key = (keyspace.to_owned(), consumer.to_owned());
        change(self.0.lock().entry(key).or_default());
    }

    /// Returns the state of `consumer` for a keyspace.
    pub fn get(&self, consumer: &str, keyspace: &str) -> ConsumerState {
        let key = (keyspace.to_owned(), consumer.to_owned());
        self.0.lock().get(&key).cloned().unwrap_or_default()
    }

    /// Forgets the keyspaces for which `is_kept` returns false.
    pub fn retain(&self, is_kept: impl Fn(&str) -> bool) {
        self.0.lock().retain(|(keyspace, _), _| is_kept(keyspace));
    }
}
