//! Deprecated names of released items.

#[doc(hidden)]
#[deprecated(note = "use `StopReason`")]
pub type Ending = crate::StopReason;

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
    #[deprecated(note = "use `Direction`")]
    pub type Way = crate::gossip::Direction;
}

/// Re-exported by `node`.
pub(crate) mod node_names {
    #[doc(hidden)]
    #[deprecated(note = "use `StopReason`")]
    pub type Ending = crate::node::StopReason;
}

/// Re-exported by `settings`.
pub(crate) mod settings_names {
    #[doc(hidden)]
    #[deprecated(note = "use `FaultSwitches`")]
    pub type Switches = crate::settings::FaultSwitches;
}
