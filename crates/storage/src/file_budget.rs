//! Divides the open file limit of the process, so that no kind of connection can take the
//! descriptors that the store and the peers need.

use nix::sys::resource::{Resource, getrlimit};

/// The descriptors that are withheld from clients, unless that is more than half of all.
const MAX_RESERVED_FILES: usize = 3_072;

/// The maximum number of descriptors for each use. The rest is for peers, WALs and compactions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FileBudget {
    /// Connections of Redis, Sentinel and Rust clients, together.
    pub client_sockets: usize,
    /// HTTP connections. They have their own share, so that clients cannot fail a health check.
    pub http_sockets: usize,
    /// Connections to the peer port that have not completed their handshake.
    pub handshakes: usize,
    /// The cache of open table and blob files.
    pub table_files: usize,
}

impl FileBudget {
    /// Returns the budget for the current soft limit.
    pub fn current() -> FileBudget {
        // The call fails only for an unknown resource.
        let limit = getrlimit(Resource::RLIMIT_NOFILE).map(|(soft, _)| usize::try_from(soft));
        FileBudget::of(limit.ok().and_then(Result::ok).unwrap_or(usize::MAX))
    }

    /// Returns the lowest limit that admits this many connections of clients.
    pub fn limit_for(client_sockets: u64) -> u64 {
        client_sockets.saturating_add(client_sockets.min(MAX_RESERVED_FILES as u64))
    }

    fn of(limit: usize) -> FileBudget {
        FileBudget {
            client_sockets: limit - MAX_RESERVED_FILES.min(limit / 2),
            http_sockets: (limit / 8).clamp(1, 1_024),
            handshakes: (limit / 16).clamp(1, 256),
            table_files: (limit / 8).clamp(1, 512),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_leave_descriptors_for_peers_at_every_limit() {
        for limit in (256..20_000).chain([1 << 20]) {
            let budget = FileBudget::of(limit);
            let sockets = budget.client_sockets + budget.http_sockets + budget.handshakes;
            let rest = limit - sockets - budget.table_files;
            assert!(rest >= (limit / 8).min(1_024), "{limit}: {budget:?}");
            assert!(budget.client_sockets >= limit / 2);
        }
    }

    #[test]
    fn recommended_limit_admits_the_clients() {
        for clients in [500, 3_072, 10_000] {
            let limit = FileBudget::limit_for(clients) as usize;
            assert_eq!(FileBudget::of(limit).client_sockets as u64, clients);
        }
    }
}
