//! Deprecated names of released items.

#[doc(hidden)]
pub use crate::StopReason as Ending;

#[doc(hidden)]
#[deprecated(note = "use `FaultSwitches`")]
pub type Switches = crate::FaultSwitches;

#[doc(hidden)]
#[deprecated(note = "use `CloneDetected`")]
pub type Twin = crate::CloneDetected;

/// Re-exported by `gossip`.
pub(crate) mod gossip_names {
    #[doc(hidden)]
    #[deprecated(note = "use `Gossip`")]
    pub type Chat = crate::gossip::Gossip;

    #[doc(hidden)]
    #[deprecated(note = "use `GossipConfig`")]
    pub type ChatConfig = crate::gossip::GossipConfig;

    #[doc(hidden)]
    #[deprecated(note = "use `MAX_CHITCHAT_MEMBERS`")]
    pub const SMALL: usize = crate::gossip::MAX_CHITCHAT_MEMBERS;

    #[doc(hidden)]
    pub use crate::gossip::Direction as Way;
}

/// Re-exported by `node`.
pub(crate) mod node_names {
    #[doc(hidden)]
    pub use crate::node::StopReason as Ending;
}

/// Re-exported by `settings`.
pub(crate) mod settings_names {
    #[doc(hidden)]
    #[deprecated(note = "use `FaultSwitches`")]
    pub type Switches = crate::settings::FaultSwitches;
}
