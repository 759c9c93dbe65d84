//! The metrics of successful and failed logins.

use super::text::Text;
use crate::telemetry::secrets::Listeners;

pub(super) fn write(listeners: &Listeners<'_>, text: &mut Text) {
    text.counter_family(
        "rkv_logins_total",
        "Successful logins, by the name of their secret. Each HTTP request is one.",
    );
    let names = listeners.secret_names();
    for logins in listeners.logins() {
        let listener = logins.throttle.listener();
        for (secret, count) in logins.usage.count_logins(&names) {
            text.sample(&[("listener", listener), ("secret", &secret)], count as f64);
        }
    }
    text.counter_family(
        "rkv_login_failures_total",
        "Logins with wrong credentials, and those refused because their address guesses too fast.",
    );
    for throttle in listeners.logins().map(|logins| &logins.throttle) {
        let counts = [
            ("wrong", throttle.wrong_logins()),
            ("refused", throttle.refused_logins()),
        ];
        for (reason, count) in counts {
            let labels = [("listener", throttle.listener()), ("reason", reason)];
            text.sample(&labels, count as f64);
        }
    }
}
