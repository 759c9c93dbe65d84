//! Deprecated names of released items.

/// Keeps the released name of a type, constant, module or `&self` method, hidden and deprecated.
#[doc(hidden)]
#[macro_export]
macro_rules! renamed {
    (type $old:ident => $new:ident in $($module:ident)::+) => {
        $crate::renamed!(@use $new, pub type $old = $($module)::+::$new;);
    };
    (const $old:ident: $type:ty => $new:ident in $($module:ident)::+) => {
        $crate::renamed!(@use $new, pub const $old: $type = $($module)::+::$new;);
    };
    (mod $old:ident => $new:ident in $($module:ident)::+) => {
        $crate::renamed!(@use $new, pub mod $old { pub use $($module)::+::$new::*; });
    };
    (fn $old:ident($($arg:ident: $type:ty),*) $(-> $output:ty)? => $new:ident) => {
        $crate::renamed!(@use $new, pub fn $old(&self, $($arg: $type),*) $(-> $output)? {
            self.$new($($arg),*)
        });
    };
    (@use $new:ident, $($item:tt)+) => {
        #[doc(hidden)]
        #[deprecated = concat!("use `", stringify!($new), "`")]
        $($item)+
    };
}

#[doc(hidden)]
pub use crate::FlushWatermarks as Floors;

renamed!(const MOST_TRANSFERS: u16 => MAX_TRANSFERS in crate);
renamed!(type Place => ReplicaPosition in crate);

#[doc(hidden)]
pub use crate::AdminError as Refusal;

renamed!(type Row => ReplicaSet in crate);
renamed!(const WITH_DIFFERENCES: u16 => WITH_DELTAS in crate);
renamed!(const WITH_TEXTS: u16 => WITH_COUNTERS in crate);
renamed!(mod keeper => driver in crate);
renamed!(mod refusal => error in crate);

/// Re-exported by `cluster`.
pub(crate) mod cluster_names {
    renamed!(type Comeback => Rejoin in crate::cluster);
    renamed!(type Facts => GossipState in crate::cluster);
}

/// Re-exported by `driver`.
pub(crate) mod driver_names {
    renamed!(type Keeper => RingDriver in crate::driver);

    #[doc(hidden)]
    pub use crate::driver::RingIo as Outward;
}

/// Re-exported by `error`.
pub(crate) mod error_names {
    #[doc(hidden)]
    pub use crate::error::AdminError as Refusal;
}

/// Re-exported by `handoff`.
pub(crate) mod handoff_names {
    renamed!(const MOST_TRANSFERS: u16 => MAX_TRANSFERS in crate::handoff);
}

/// Re-exported by `keyspace`.
pub(crate) mod keyspace_names {
    #[doc(hidden)]
    pub use crate::keyspace::FlushWatermarks as Floors;

    #[doc(hidden)]
    pub use crate::keyspace::ShardRequest as Wish;
}

/// Re-exported by `keyspace::floors`.
pub(crate) mod keyspace_floors_names {
    #[doc(hidden)]
    pub use crate::keyspace::floors::FlushWatermarks as Floors;
}

/// Re-exported by `keyspace::shards`.
pub(crate) mod keyspace_shards_names {
    #[doc(hidden)]
    pub use crate::keyspace::shards::ShardRequest as Wish;
}

/// Re-exported by `member`.
pub(crate) mod member_names {
    renamed!(const MOST_WEIGHT: f64 => MAX_WEIGHT in crate::member);
}

/// Re-exported by `plan`.
pub(crate) mod plan_names {
    renamed!(const MOST_REMOVED: usize => MAX_REMOVED in crate::plan);

    #[doc(hidden)]
    pub use crate::plan::AdminError as Refusal;
}

/// Re-exported by `preflist`.
pub(crate) mod preflist_names {
    renamed!(type Place => ReplicaPosition in crate::preflist);
}

/// Re-exported by `ring`.
pub(crate) mod ring_names {
    renamed!(type Row => ReplicaSet in crate::ring);
    renamed!(const WITH_DIFFERENCES: u16 => WITH_DELTAS in crate::ring);
    renamed!(const WITH_TEXTS: u16 => WITH_COUNTERS in crate::ring);
}

impl crate::Cluster {
    renamed!(fn facts() -> crate::cluster::GossipState => gossip_state);
}
