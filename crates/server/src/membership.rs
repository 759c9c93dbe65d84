//! Establishes and monitors this node's membership in its cluster.
//!
//! - `clone_detection`: detects another process with this node's identity.
//! - `rejoin`: reclaims the identity after a clone has taken it over.
//! - `seeds`: probes the seeds, and joins one or forms a new cluster.
//! - `gossip_events`: passes the output of gossip to the node core.
//! - `confirmation`: confirms that the cluster still recognises this node.
//! - `reachability`: diagnoses wrong addresses and blocked UDP.
//! - [`convergence`]: decides whether the cluster has settled.

pub(crate) mod clone_detection;
pub(crate) mod confirmation;
pub mod convergence;
pub(crate) mod gossip_events;
pub(crate) mod reachability;
pub(crate) mod rejoin;
pub(crate) mod seeds;
