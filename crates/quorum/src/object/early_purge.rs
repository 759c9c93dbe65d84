//! Reopens an object that was purged by a clock that was ahead.
//!
//! A purge keeps the object's digest, so repair does not notice it. That is wrong once the clock
//! has been corrected, and the expiry time is in the future again.

use super::collection::Link;
use super::{Kind, Object};

impl Object {
    /// Returns the object as repair must see it, if it was purged for an expiry after `now_ms`.
    ///
    /// A collection loses its purge flag. An expired-value marker gets a time that differs from the
    /// expiry time, and thus another digest than its value. It is returned unchanged if it has one.
    #[doc(hidden)]
    pub fn reopened(&self, now_ms: u64) -> Option<Object> {
        let mut object = self.clone();
        let version = &mut object.version;
        let expiry_ms = version.ends_ms().filter(|at_ms| *at_ms > now_ms)?;
        let mut was_purged = false;
        if let Link::Head { has_ended, .. } = &mut version.link {
            was_purged = std::mem::take(has_ended);
        }
        if let Some((_, Kind::Stub { at_ms })) = &mut version.value
            && *at_ms > now_ms
        {
            *at_ms = at_ms.saturating_add(u64::from(*at_ms == expiry_ms));
            was_purged = true;
        }
        was_purged.then_some(object)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::Timestamp;

    #[test]
    fn reopened_marker_takes_the_value_back_and_expires_again() {
        let value = Object::value_until(Timestamp::last_of(5), "v".into(), 100);
        let mut marker = value.clone();
        assert!(marker.shrink(100) && marker.covers(&value));
        assert_eq!((value.reopened(99), marker.reopened(100)), (None, None));

        let mut reopened = marker.reopened(99).unwrap();
        assert!(reopened.digest() != value.digest() && !reopened.covers(&value));
        assert!(value.covers(&reopened));
        assert_eq!(reopened.reopened(99).as_ref(), Some(&reopened));
        assert!(reopened.shrink(100));
        assert_eq!(reopened, marker);
    }
}
