//! The effective values of the limits whose defaults depend on the machine's memory.

use rkv_server::process::machine_bytes;
use rkv_server::settings::memory_budget::{
    MemoryBudget, default_budget_bytes, default_data_bytes, default_request_bytes,
};
use rkv_storage::BackendKind;

use crate::Config;

impl Config {
    /// Returns `limits.memory_budget_bytes` or its default: half of the memory of the host or
    /// cgroup, or a quarter with the memory backend, from 256 MiB to 4 GiB.
    pub fn memory_budget_bytes(&self) -> u64 {
        let is_volatile = self.storage.backend == BackendKind::Memory;
        let default = || default_budget_bytes(machine_bytes(), is_volatile);
        self.limits.memory_budget_bytes.unwrap_or_else(default)
    }

    /// Returns the parts of the memory budget.
    pub fn memory_budget(&self) -> MemoryBudget {
        MemoryBudget::new(self.memory_budget_bytes(), self.request_bytes())
    }

    /// Returns the number of cores for which the thread pools are sized: `node.cores` or its
    /// default, as far as the memory budget allows.
    #[doc(hidden)]
    pub fn usable_cores(&self) -> usize {
        self.memory_budget()
            .usable_cores(self.node.effective_cores())
    }

    /// Returns `limits.request_bytes` or its default, which follows the memory budget. It is at
    /// least twice `value_bytes`, so that one request can replace and return the largest value.
    pub fn request_bytes(&self) -> u64 {
        let default = default_request_bytes(self.memory_budget_bytes());
        let default = default.max(2 * u64::from(self.limits.value_bytes));
        self.limits.request_bytes.unwrap_or(default)
    }

    /// Returns `limits.memory_bytes` or its default: the memory that the budget leaves, because an
    /// out-of-memory kill would lose the node's data. `None` if the machine's size is unknown.
    pub fn memory_bytes(&self) -> Option<u64> {
        let default = |machine| default_data_bytes(machine, self.memory_budget_bytes());
        self.limits
            .memory_bytes
            .or_else(|| machine_bytes().map(default))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Sources;

    fn load(budget: &str) -> Result<Config, String> {
        let sources = Sources {
            sets: vec![format!("limits.memory_budget_bytes={budget}")],
            ..Sources::default()
        };
        let loaded = Config::load(&sources).map_err(|error| error.to_string())?;
        Ok(loaded.config)
    }

    #[test]
    fn configured_budget_determines_the_request_limit() {
        let config = load("8GiB").unwrap();
        assert_eq!(config.memory_budget().total_bytes, 8 << 30);
        assert_eq!(config.request_bytes(), 128 << 20);
    }

    #[test]
    fn budget_below_the_minimum_is_rejected_with_the_minimum() {
        let error = load("512").unwrap_err();
        assert!(error.contains("limits.memory_budget_bytes"), "{error}");
        assert!(error.contains("268435456"), "{error}");
    }
}
