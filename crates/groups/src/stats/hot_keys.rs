//! Estimates which keys receive the most commands, in a shard or at a node's Redis front end.
//!
//! Commands are sampled, ever more sparsely within each window, so the cost hardly grows
//! with the load. The samples go into a Space-Saving summary (Metwally et al., 2005), which finds
//! every key that has more than one in [`COUNTERS`] of them.

use bytes::Bytes;
use rkv_messages::groups::HotKey;
use rkv_types::store::key_layout::{HASH_BYTES, hash};

use crate::request::slots::keys_of;

const WINDOW_MS: u64 = 2_000;
const COUNTERS: usize = 128;
/// The mean distance between samples at the start of a window, in commands.
const FIRST_STRIDE: u64 = 16;
/// The stride doubles after this many samples.
const SAMPLES_PER_STRIDE: u64 = 512;
/// A key with fewer samples is not reported, because its rate would be a guess.
const MIN_SAMPLES: u64 = 4;
/// Maximum number of keys that are reported.
const MAX_REPORTED: usize = 10;
/// Maximum number of keys that are sampled from one command.
const MAX_KEYS_PER_COMMAND: usize = 16;
/// Longer keys are truncated.
const MAX_KEY_BYTES: usize = 128;

#[derive(Debug)]
struct Counter {
    keyspace: u32,
    hash: [u8; HASH_BYTES],
    key: Vec<u8>,
    /// The estimated commands, including those of the keys that the counter had before.
    total: u64,
    /// The estimated commands and the samples since the counter has had this key.
    commands: u64,
    samples: u64,
}

/// The samples of the current window, and the result of the previous one.
#[derive(Debug, Default)]
pub struct HotKeys {
    started_at: u64,
    counters: Vec<Counter>,
    samples: u64,
    /// The number of commands before the next sample.
    skip: usize,
    random: u64,
    previous: Vec<(u32, HotKey)>,
}

impl HotKeys {
    /// Records the commands of a request to a shard, which has only one keyspace.
    #[inline]
    pub(crate) fn record(&mut self, now: u64, commands: &[Vec<Bytes>]) {
        while let Some(args) = commands.get(self.skip) {
            self.skip += self.sample(now, 0, args);
        }
        self.skip -= commands.len();
    }

    /// Samples a command, and returns the distance to the next sample, which is at least 1.
    pub fn sample(&mut self, now: u64, keyspace: u32, args: &[Bytes]) -> usize {
        if now >= self.started_at + WINDOW_MS {
            self.previous = self.hottest_with_keyspaces(now);
            self.counters.clear();
            (self.started_at, self.samples) = (now, 0);
        }
        let stride = FIRST_STRIDE << (self.samples / SAMPLES_PER_STRIDE).min(16);
        self.samples += 1;
        let keys = keys_of(args).unwrap_or_default().into_iter();
        (keys.take(MAX_KEYS_PER_COMMAND)).for_each(|key| self.count(keyspace, key, stride));
        // A fixed distance could keep hitting the same command of a repeating sequence.
        self.random = (self.random.wrapping_mul(6_364_136_223_846_793_005)).wrapping_add(1);
        (1 + (self.random >> 32) % (2 * stride - 1)) as usize
    }

    fn count(&mut self, keyspace: u32, key: &[u8], commands: u64) {
        let hash = hash(key);
        let is_same = |it: &&mut Counter| it.hash == hash && it.keyspace == keyspace;
        if let Some(counter) = self.counters.iter_mut().find(is_same) {
            counter.total += commands;
            counter.commands += commands;
            counter.samples += 1;
            return;
        }
        let counter = |inherited: u64| Counter {
            keyspace,
            hash,
            key: key[..key.len().min(MAX_KEY_BYTES)].to_vec(),
            total: inherited + commands,
            commands,
            samples: 1,
        };
        if self.counters.len() < COUNTERS {
            self.counters.push(counter(0));
        } else if let Some(coldest) = self.counters.iter_mut().min_by_key(|it| it.total) {
            *coldest = counter(coldest.total);
        }
    }

    /// Returns the hottest keys of the last complete window, in descending order.
    pub(crate) fn hottest(&self, now: u64) -> Vec<HotKey> {
        let keys = self.hottest_with_keyspaces(now).into_iter();
        keys.map(|(_, key)| key).collect()
    }

    /// Returns the hottest keys of the last complete window in descending order, each with the
    /// number of its keyspace.
    pub fn hottest_with_keyspaces(&self, now: u64) -> Vec<(u32, HotKey)> {
        match now.saturating_sub(self.started_at) / WINDOW_MS {
            0 => return self.previous.clone(),
            1 => {}
            _ => return Vec::new(),
        }
        let mut hot = Vec::from_iter(self.counters.iter().filter(|it| it.samples >= MIN_SAMPLES));
        hot.sort_by_key(|it| std::cmp::Reverse(it.commands));
        let report = |counter: &Counter| HotKey {
            key: counter.key.escape_ascii().to_string(),
            commands_per_s: counter.commands * 1_000 / WINDOW_MS,
        };
        let hottest = hot.into_iter().take(MAX_REPORTED);
        hottest.map(|it| (it.keyspace, report(it))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hot_keys_are_found_among_many_with_few_samples() {
        let get = |key: String| vec![Bytes::from("get"), key.into()];
        let mut hot_keys = HotKeys::default();
        for at in 0..20_000_u64 {
            let mut commands = Vec::from_iter((0..7).map(|it| get(format!("cold{at}:{it}"))));
            commands.extend(["hot\n", "hot\n", "warm"].map(|key| get(key.to_owned())));
            hot_keys.record(WINDOW_MS + at / 10, &commands);
        }
        assert!(hot_keys.samples < 3_000, "{}", hot_keys.samples);
        let [hot, warm] = &hot_keys.hottest(2 * WINDOW_MS)[..] else {
            panic!("{:?}", hot_keys.hottest(2 * WINDOW_MS));
        };
        assert_eq!((hot.key.as_str(), warm.key.as_str()), ("hot\\n", "warm"));
        assert!((16_000..24_000).contains(&hot.commands_per_s), "{hot:?}");
        assert!((7_500..12_500).contains(&warm.commands_per_s), "{warm:?}");
        assert_eq!(hot_keys.hottest(3 * WINDOW_MS), [], "the shard is idle");
    }
}
