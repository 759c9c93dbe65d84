//! Resolves n, r, w, pr and pw for a request.
//!
//! Each value comes from the request if specified, otherwise from the keyspace; r and w default to
//! a majority. The values are validated here, before anything is sent. Whether enough nodes are up
//! is checked later, in `put` and `get`.
//!
//! Only owners count towards r and w, so pr is at least r and pw at least w. If r + w > n, the
//! owners that reply to a read then include one that stored each acknowledged write. With
//! `quorum=sloppy`, fallbacks count too. With `quorum=strict`, r and w are at least a majority of n,
//! and a request cannot choose another n.

use rkv_ring::keyspace::Quorum;
use serde::{Deserialize, Serialize};

use crate::tally::Tally;

/// Returns the smallest size at which any two subsets of `n` replicas intersect.
pub fn majority(n: u8) -> u8 {
    n / 2 + 1
}

/// A keyspace's defaults for options that a request does not specify.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Defaults {
    /// Number of replicas. `None` means the ring's N.
    pub n: Option<u8>,
    /// Number of replies that a read waits for. `None` means a majority of n.
    pub r: Option<u8>,
    /// Number of acknowledgements that a write waits for. `None` means a majority of n.
    pub w: Option<u8>,
    /// Minimum number of a read's replies that must come from owners.
    pub pr: u8,
    /// Minimum number of a write's acknowledgements that must come from owners.
    pub pw: u8,
    /// Which replicas count towards r and w.
    pub quorum: Quorum,
    /// Whether an owner's "not found" counts towards r.
    pub notfound_ok: bool,
    /// The request timeout.
    pub timeout_ms: u64,
}

impl Default for Defaults {
    fn default() -> Defaults {
        Defaults {
            n: None,
            r: None,
            w: None,
            pr: 0,
            pw: 0,
            quorum: Quorum::default(),
            notfound_ok: true,
            timeout_ms: 5000,
        }
    }
}

impl Defaults {
    /// Returns the lowest r or w that a request to `n` replicas can have.
    pub fn min_replies(&self, n: u8) -> u8 {
        match self.quorum {
            Quorum::Owners | Quorum::Sloppy => 1,
            Quorum::Strict => majority(n),
        }
    }

    /// Returns how many of the `replies` that a request needs must come from owners.
    pub fn min_owners(&self, replies: u8) -> u8 {
        match self.quorum {
            Quorum::Owners | Quorum::Strict => replies,
            Quorum::Sloppy => 0,
        }
    }
}

/// Options of one put or delete. `None` selects the keyspace's default.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PutOptions {
    /// Restricts the request to the first n positions of the preference list.
    pub n: Option<u32>,
    /// Number of acknowledgements to wait for.
    pub w: Option<u32>,
    /// Minimum number of acknowledgements from owners.
    pub pw: Option<u32>,
    /// The request timeout.
    pub timeout_ms: Option<u64>,
}

/// Options of one get. `None` selects the keyspace's default.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct GetOptions {
    /// Restricts the request to the first n positions of the preference list.
    pub n: Option<u32>,
    /// Number of replies to wait for.
    pub r: Option<u32>,
    /// Minimum number of replies from owners.
    pub pr: Option<u32>,
    /// Whether an owner's "not found" counts towards r.
    pub notfound_ok: Option<bool>,
    /// The request timeout.
    pub timeout_ms: Option<u64>,
}

/// The validated quorum parameters of one put.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PutPolicy {
    /// Number of replica positions that take part, from 1 to the ring's N.
    pub n: u8,
    /// Number of positions that must store the write, from 1 to n.
    pub w: u8,
    /// Minimum number of those positions that must be served by owners, from 0 to n.
    pub pw: u8,
    /// The timeout, measured from the start of the request.
    pub timeout_ms: u64,
}

impl PutPolicy {
    /// Resolves the parameters of a put in a ring with `ring_n` replicas. Fails if one is out of
    /// range.
    pub fn new(
        options: &PutOptions,
        defaults: &Defaults,
        ring_n: u8,
    ) -> Result<PutPolicy, PolicyError> {
        let n = replicas(options.n, defaults, ring_n)?;
        let w = answers("w", options.w, 1, defaults.w.unwrap_or(majority(n)), n)?;
        let w = w.max(defaults.min_replies(n));
        let pw = answers("pw", options.pw, 0, defaults.pw, n)?;
        Ok(PutPolicy {
            n,
            w,
            pw: pw.max(defaults.min_owners(w)),
            timeout_ms: timeout(options.timeout_ms, defaults)?,
        })
    }

    /// Returns this policy with a w of at least a majority, in a keyspace with these `defaults`.
    #[must_use]
    pub fn with_majority(self, defaults: &Defaults) -> PutPolicy {
        let w = self.w.max(majority(self.n));
        let pw = self.pw.max(defaults.min_owners(w));
        PutPolicy { w, pw, ..self }
    }
}

/// The validated quorum parameters of one get.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GetPolicy {
    /// Number of replica positions that take part, from 1 to the ring's N.
    pub n: u8,
    /// Number of positions that must reply, from 1 to n.
    pub r: u8,
    /// Minimum number of those positions that must be served by owners, from 0 to n.
    pub pr: u8,
    /// Whether "not found" counts towards r. If not, the get needs r replies with an object, or
    /// "not found" from all n positions.
    pub notfound_ok: bool,
    /// The timeout, measured from the start of the request.
    pub timeout_ms: u64,
}

impl GetPolicy {
    /// Resolves the parameters of a get in a ring with `ring_n` replicas. Fails if one is out of
    /// range.
    pub fn new(
        options: &GetOptions,
        defaults: &Defaults,
        ring_n: u8,
    ) -> Result<GetPolicy, PolicyError> {
        let n = replicas(options.n, defaults, ring_n)?;
        let r = answers("r", options.r, 1, defaults.r.unwrap_or(majority(n)), n)?;
        let r = r.max(defaults.min_replies(n));
        let pr = answers("pr", options.pr, 0, defaults.pr, n)?;
        Ok(GetPolicy {
            n,
            r,
            pr: pr.max(defaults.min_owners(r)),
            notfound_ok: options.notfound_ok.unwrap_or(defaults.notfound_ok),
            timeout_ms: timeout(options.timeout_ms, defaults)?,
        })
    }

    /// Returns the reply counts required for the quorum.
    pub(crate) fn needed(&self) -> Tally {
        Tally {
            places: usize::from(self.r),
            owners: usize::from(self.pr),
            nodes: 0,
        }
    }
}

fn replicas(requested: Option<u32>, defaults: &Defaults, ring_n: u8) -> Result<u8, PolicyError> {
    let default = defaults.n.unwrap_or(ring_n).clamp(1, ring_n);
    match requested {
        None => Ok(default),
        Some(requested) if defaults.quorum == Quorum::Strict && requested != u32::from(default) => {
            Err(PolicyError::StrictReplicas {
                asked: requested,
                n: default,
            })
        }
        Some(n) => u8::try_from(n)
            .ok()
            .filter(|n| (1..=ring_n).contains(n))
            .ok_or(PolicyError::Replicas { asked: n, ring_n }),
    }
}

/// Resolves r, w, pr or pw. An explicit value must be in range; a default is clamped to n.
fn answers(
    name: &'static str,
    requested: Option<u32>,
    least: u8,
    default: u8,
    n: u8,
) -> Result<u8, PolicyError> {
    match requested {
        None => Ok(default.clamp(least, n)),
        Some(requested) => u8::try_from(requested)
            .ok()
            .filter(|k| (least..=n).contains(k))
            .ok_or(PolicyError::Answers {
                name,
                least,
                n,
                asked: requested,
            }),
    }
}

fn timeout(requested: Option<u64>, defaults: &Defaults) -> Result<u64, PolicyError> {
    match requested.unwrap_or(defaults.timeout_ms) {
        0 => Err(PolicyError::Timeout),
        ms => Ok(ms),
    }
}

/// An invalid request option, which the caller must correct.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PolicyError {
    /// n is 0 or exceeds the ring's N.
    #[error("n must be from 1 to the ring's replicas ({ring_n}), not {asked}")]
    Replicas {
        /// The requested value.
        asked: u32,
        /// The ring's N.
        ring_n: u8,
    },
    /// n differs from that of a strict keyspace, so the request's majority could miss the others.
    #[error("n must be {n} in this keyspace because it has quorum=strict, not {asked}")]
    StrictReplicas {
        /// The n of the request.
        asked: u32,
        /// The n of the keyspace.
        n: u8,
    },
    /// r, w, pr or pw is out of range.
    #[error("{name} must be from {least} to n ({n}), not {asked}")]
    Answers {
        /// The name of the option.
        name: &'static str,
        /// The minimum value.
        least: u8,
        /// The n of this request.
        n: u8,
        /// The requested value.
        asked: u32,
    },
    /// The timeout is zero.
    #[error("timeout must be at least 1 ms, not 0")]
    Timeout,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(n: Option<u32>, w: Option<u32>, pw: Option<u32>) -> Result<(u8, u8, u8), String> {
        let asked = PutOptions {
            n,
            w,
            pw,
            timeout_ms: None,
        };
        PutPolicy::new(&asked, &Defaults::default(), 3)
            .map(|p| (p.n, p.w, p.pw))
            .map_err(|e| e.to_string())
    }

    #[test]
    fn out_of_range_options_are_rejected_by_name() {
        assert_eq!(put(None, None, None), Ok((3, 2, 2)));
        assert_eq!(put(Some(1), None, None), Ok((1, 1, 1)));
        assert_eq!(put(None, Some(1), None), Ok((3, 1, 1)));
        assert_eq!(put(Some(2), None, Some(2)), Ok((2, 2, 2)));
        assert_eq!(put(None, Some(3), None), Ok((3, 3, 3)));
        let refused = |n, w, pw| put(n, w, pw).unwrap_err();
        assert_eq!(
            refused(None, Some(4), None),
            "w must be from 1 to n (3), not 4"
        );
        assert_eq!(
            refused(None, Some(0), None),
            "w must be from 1 to n (3), not 0"
        );
        assert_eq!(
            refused(Some(2), Some(3), None),
            "w must be from 1 to n (2), not 3"
        );
        assert_eq!(
            refused(None, None, Some(300)),
            "pw must be from 0 to n (3), not 300"
        );
        let n = "n must be from 1 to the ring's replicas (3), not";
        assert_eq!(refused(Some(4), None, None), format!("{n} 4"));
        assert_eq!(refused(Some(0), None, None), format!("{n} 0"));
        let asked = GetOptions {
            r: Some(4),
            ..GetOptions::default()
        };
        let error = GetPolicy::new(&asked, &Defaults::default(), 3).unwrap_err();
        assert_eq!(error.to_string(), "r must be from 1 to n (3), not 4");
        let asked = GetOptions {
            timeout_ms: Some(0),
            ..GetOptions::default()
        };
        assert!(GetPolicy::new(&asked, &Defaults::default(), 3).is_err());
    }

    #[test]
    fn defaults_are_clamped_to_a_smaller_n() {
        let defaults = Defaults {
            w: Some(3),
            r: Some(2),
            pr: 2,
            ..Defaults::default()
        };
        let asked = PutOptions {
            n: Some(1),
            ..PutOptions::default()
        };
        assert_eq!(PutPolicy::new(&asked, &defaults, 3).unwrap().w, 1);
        let asked = GetOptions {
            n: Some(1),
            ..GetOptions::default()
        };
        let policy = GetPolicy::new(&asked, &defaults, 3).unwrap();
        assert_eq!((policy.r, policy.pr), (1, 1));
    }

    #[test]
    fn majorities_intersect() {
        for n in 1..=u8::MAX {
            assert!(2 * u16::from(majority(n)) > u16::from(n));
            assert!(2 * u16::from(majority(n) - 1) <= u16::from(n));
        }
    }
}
