//! Deprecated names of released items.

use crate::groups::GroupMessage;
use crate::message::Lane;

impl GroupMessage {
    #[doc(hidden)]
    #[deprecated(note = "use `traffic_class`")]
    pub fn lane(&self, _body_bytes: usize) -> Lane {
        self.traffic_class()
    }
}
