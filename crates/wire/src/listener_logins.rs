//! The logins of one listener.

use crate::login_throttle::LoginThrottle;
use crate::secret_usage::SecretUsage;

/// The failed and the successful logins of one listener.
#[derive(Debug)]
pub struct ListenerLogins {
    /// The failed ones.
    pub throttle: LoginThrottle,
    /// The successful ones.
    pub usage: SecretUsage,
}

impl ListenerLogins {
    /// Creates the record of the listener with this configuration key.
    pub fn new(listener: &'static str) -> ListenerLogins {
        ListenerLogins {
            throttle: LoginThrottle::new(listener),
            usage: SecretUsage::default(),
        }
    }
}
