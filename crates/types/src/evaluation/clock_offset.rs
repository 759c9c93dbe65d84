//! Converts between the log time, in which all times are stored, and the Unix times of commands.

use rkv_resp::arguments::expire::At;

use crate::Context;

/// The log time minus Unix time, in milliseconds. It is 0 unless the wall clocks were stepped,
/// which the log time does not follow.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ClockOffset(pub i64);

impl ClockOffset {
    /// Returns the offset of a time that is `shift_ms` ahead of the log time.
    pub fn shifted(self, shift_ms: i64) -> ClockOffset {
        ClockOffset(self.0.saturating_add(shift_ms))
    }

    /// Converts a Unix time to log time.
    pub fn to_log(self, unix_ms: u64) -> u64 {
        unix_ms.saturating_add_signed(self.0)
    }

    /// Converts a log time to Unix time.
    pub fn to_unix(self, log_ms: u64) -> u64 {
        log_ms.saturating_add_signed(self.0.saturating_neg())
    }
}

impl Context {
    /// Returns the current Unix time in milliseconds.
    pub fn unix_ms(&self) -> u64 {
        self.clock_offset.to_unix(self.now_ms)
    }

    /// Returns the log time of a command's relative or absolute time.
    pub(crate) fn log_time_of(&self, at: At) -> u64 {
        match at {
            At::In(_) => at.unix_ms(self.now_ms),
            At::Unix(_) => self.clock_offset.to_log(at.unix_ms(0)),
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use rkv_resp::Reply;

    use super::*;
    use crate::{EmptyTable, Evaluation, Format};

    /// Returns the replies to commands that read and write times, at Unix time 1,000,000 s.
    fn replies(offset_ms: i64) -> Vec<Reply> {
        let clock_offset = ClockOffset(offset_ms);
        let context = Context {
            now_ms: clock_offset.to_log(1_000_000_000),
            clock_offset,
            format: Format::V2,
            ..Context::default()
        };
        let mut evaluation = Evaluation::new(&EmptyTable, context);
        let mut run = |args: Vec<Bytes>| evaluation.run(&args).unwrap();
        let words = |line: &str| Vec::from_iter(line.split(' ').map(|it| it.to_owned().into()));
        let lines = "set a 1 exat 1000060; pttl a; pexpiretime a; set a 1 px 500; pexpiretime a; \
            expireat a 1000070; ttl a; getex a pxat 1000080000; pttl a; setex a 9 1; expiretime a; \
            msetex 1 a 1 exat 1000005; pttl a; expireat a 999999; exists a; \
            hset h f 1 g 2; hexpireat h 1000060 fields 1 f; hpexpire h 70 fields 1 g; \
            hpttl h fields 2 f g; hpexpiretime h fields 2 f g; \
            xadd s * f v; xadd s * f v; xgroup create s g 0; xreadgroup group g c streams s >; \
            xclaim s g d 0 1000000000-0 time 999999000; xpending s g - + 9; xinfo stream s full";
        let mut replies = Vec::from_iter(lines.split("; ").map(|line| run(words(line))));
        for (key, inspect) in [
            ("h", "hpttl copy fields 1 f"),
            ("s", "xpending copy g - + 9"),
        ] {
            let Reply::Bulk(dump) = run(words(&format!("dump {key}"))) else {
                panic!("{key} is missing");
            };
            let mut restore = words("restore copy 1000090000 - absttl replace");
            restore[3] = dump.clone();
            replies.extend([Reply::Bulk(dump), run(restore)]);
            replies.extend([run(words("pttl copy")), run(words(inspect))]);
        }
        replies
    }

    #[test]
    fn commands_do_not_reveal_the_offset() {
        let expected = replies(0);
        assert_eq!(expected[1], Reply::Integer(60_000));
        assert!(!format!("{expected:?}").contains("ERR"), "{expected:?}");
        assert_eq!(replies(86_400_000), expected);
        assert_eq!(replies(-86_400_000), expected);
    }
}
