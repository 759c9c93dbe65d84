//! Reads a node's memory from its metrics.

use anyhow::{Context, Result};

use crate::prometheus::sum_of;

/// Sizes in bytes.
#[derive(Debug, PartialEq)]
pub(super) struct Memory {
    /// The kernel's total.
    pub(super) resident: f64,
    /// The sum of the kinds of resident memory.
    pub(super) accounted: f64,
    /// Like `accounted`, but of the heap only the parts of the budget.
    pub(super) named: f64,
    /// What must level off. Excludes code, which the kernel loads and evicts at will, and the
    /// caches up to their limits, which a light load takes hours to reach.
    pub(super) steady: f64,
}

impl Memory {
    pub(super) fn parse(metrics: &str) -> Result<Memory> {
        let get = |name: &str| -> Result<f64> {
            sum_of(metrics, name)?.with_context(|| format!("no metric {name}"))
        };
        let kind = |kind: &str| get(&format!("rkv_memory_resident_bytes{{kind=\"{kind}\"}}"));
        let cache = |part: &str| -> Result<f64> {
            let bytes = |name: &str| get(&format!("rkv_memory_{name}_bytes{{part=\"{part}\"}}"));
            Ok(bytes("used")?.min(bytes("limit")?))
        };
        let (accounted, heap) = (get("rkv_memory_resident_bytes")?, kind("heap")?);
        Ok(Memory {
            resident: get("process_resident_memory_bytes")?,
            accounted,
            named: accounted - heap + get("rkv_memory_used_bytes")?.min(heap),
            steady: accounted - kind("code")? - cache("entry_cache")? - cache("block_cache")?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_count_once_and_a_cache_is_excused_only_up_to_its_limit() {
        let metrics = r#"process_resident_memory_bytes 100
rkv_memory_resident_bytes{kind="code"} 30
rkv_memory_resident_bytes{kind="stacks"} 5
rkv_memory_resident_bytes{kind="heap"} 60
rkv_memory_used_bytes{part="entry_cache"} 20
rkv_memory_limit_bytes{part="entry_cache"} 10
rkv_memory_used_bytes{part="block_cache"} 3
rkv_memory_limit_bytes{part="block_cache"} 10"#;
        let expected = Memory {
            resident: 100.0,
            accounted: 95.0,
            named: 58.0,
            steady: 52.0,
        };
        assert_eq!(Memory::parse(metrics).unwrap(), expected);
    }
}
