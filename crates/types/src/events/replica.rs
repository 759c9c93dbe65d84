//! The events that a standby publishes for those of its primary.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use bytes::Bytes;
use rkv_resp::table;

use super::{EventClasses, KeyEvent, class_of};

/// The events of writes that the command table does not list, by class.
const UNLISTED: [(u8, &str); 8] = [
    (b'$', "set"),
    (b'g', "del expire rename_from rename_to restore copy_to"),
    (b'h', "hexpire"),
    (b'l', "sortstore"),
    (b'n', "new"),
    (b's', "sinterstore sunionstore sdiffstore"),
    (b't', "xadd"),
    (
        b'z',
        "zinterstore zunionstore zdiffstore zrangestore geosearchstore georadiusstore",
    ),
];

static CLASS_BY_NAME: LazyLock<BTreeMap<&str, u8>> = LazyLock::new(|| {
    let listed = table::all().filter_map(|row| Some((row.event?, class_of(row.group))));
    let unlisted = UNLISTED
        .into_iter()
        .flat_map(|(class, names)| names.split(' ').map(move |name| (name, class)));
    listed.chain(unlisted).collect()
});

impl KeyEvent {
    /// Returns the event that a Redis replica with `classes` publishes when its master publishes
    /// `name`, if any.
    #[doc(hidden)]
    pub fn on_replica(name: &[u8], key: &[u8], classes: EventClasses) -> Option<KeyEvent> {
        // Redis replicates these writes as other commands.
        let name = match str::from_utf8(name).ok()? {
            "expired" | "evicted" => "del",
            "hexpired" => "hdel",
            "incrbyfloat" => "set",
            "hincrbyfloat" => "hset",
            "spop" => "srem",
            name => name,
        };
        let (&name, &class) = CLASS_BY_NAME.get_key_value(name)?;
        classes.has(class).then(|| KeyEvent {
            name,
            key: Bytes::copy_from_slice(key),
        })
    }
}

/// Returns whether a standby knows the event, and gives it this class.
pub(super) fn is_known(name: &str, class: u8) -> bool {
    CLASS_BY_NAME.get(name) == Some(&class)
}
