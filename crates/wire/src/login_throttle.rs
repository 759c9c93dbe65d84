//! Limits the rate at which each source address can guess secrets.
//!
//! Each new wrong guess adds 100 ms to the debt of its address, and the debt shrinks in real time.
//! What a login gets depends on that debt:
//!
//! | debt | correct login | new wrong guess | repeated wrong guess |
//! |---|---|---|---|
//! | up to 2 s | succeeds at once | fails at once | fails after 100 ms |
//! | up to 7 s | succeeds at once | fails when the debt is back at 2 s | fails after 100 ms |
//! | more | is refused | is refused | is refused |
//!
//! A repeated guess teaches its sender nothing, so it adds no debt. Clients with an outdated
//! password therefore lock out no other, however many they are.
//!
//! A delay cannot stop an attacker, who need not wait for replies. The refusal does: it is the same
//! for correct and wrong passwords, so an address learns about at most ten guesses per second after
//! its first 70, however many connections it uses.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::hash::{BuildHasher, Hash, RandomState};
use std::net::{IpAddr, Ipv6Addr};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::Semaphore;

/// The debt that one new wrong guess adds.
const FAILURE_COST: Duration = Duration::from_millis(100);
/// The debt up to which failures are not delayed.
const FREE_DEBT: Duration = Duration::from_secs(2);
/// The debt beyond which all logins are refused.
const MAX_DEBT: Duration = Duration::from_secs(7);
/// The delay of a refusal.
const REFUSAL_DELAY: Duration = Duration::from_secs(1);
/// The delay of a repeated failure, which paces a client that retries at once.
const REPEAT_DELAY: Duration = Duration::from_millis(100);
/// Maximum number of wrong guesses that are remembered for one address, as many as fit its debt.
const MAX_GUESSES: usize = (MAX_DEBT.as_millis() / FAILURE_COST.as_millis()) as usize;
/// Maximum number of addresses with a debt. Beyond it, the smallest debt is forgotten.
const MAX_SOURCES: usize = 10_000;
/// Maximum number of delayed replies, each of which occupies a connection. Others are sent at once.
const MAX_DELAYED_REPLIES: usize = 256;

/// How to answer a login.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[must_use]
pub enum Verdict {
    /// Report the result at once.
    Reply,
    /// The login has failed. Report that after this time.
    Delay(Duration),
    /// Refuse the login, and do not reveal whether it was correct.
    Refuse,
}

/// The result of checking the credentials of a login.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Attempt {
    /// They are correct.
    Correct,
    /// They are wrong. Without a [`Guess`], the attempt never counts as a repetition.
    Wrong(Option<Guess>),
}

/// Identifies wrong credentials without revealing them. See [`LoginThrottle::guess`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Guess(u64);

/// The recent failed logins of one listener.
#[derive(Debug)]
pub struct LoginThrottle {
    /// The configuration key of the listener, for the log.
    listener: &'static str,
    debts: Mutex<Debts>,
    delayed_replies: Semaphore,
    /// Has a random key, so that an attacker cannot make two guesses look the same.
    hasher: RandomState,
    wrong: AtomicU64,
    refused: AtomicU64,
}

impl LoginThrottle {
    /// Creates the throttle of the listener with this configuration key.
    pub fn new(listener: &'static str) -> LoginThrottle {
        LoginThrottle {
            listener,
            debts: Mutex::default(),
            delayed_replies: Semaphore::new(MAX_DELAYED_REPLIES),
            hasher: RandomState::new(),
            wrong: AtomicU64::new(0),
            refused: AtomicU64::new(0),
        }
    }

    /// Returns the configuration key of the listener.
    pub fn listener(&self) -> &'static str {
        self.listener
    }

    /// Returns the identity of a guess. `credentials` must include everything that the check
    /// depends on, such as the user name.
    pub fn guess(&self, credentials: impl Hash) -> Guess {
        Guess(self.hasher.hash_one(credentials))
    }

    /// Returns the number of logins that were told that their credentials are wrong.
    pub fn wrong_logins(&self) -> u64 {
        self.wrong.load(Ordering::Relaxed)
    }

    /// Returns the number of logins that were refused, whether or not they were correct.
    pub fn refused_logins(&self) -> u64 {
        self.refused.load(Ordering::Relaxed)
    }

    /// Counts a failed login that is exempt from throttling.
    pub(crate) fn count_wrong_login(&self) {
        self.wrong.fetch_add(1, Ordering::Relaxed);
    }

    /// Records a login whose credentials have been checked. Call this before the result has any
    /// effect that the client can observe.
    pub fn record(&self, from: IpAddr, attempt: Attempt) -> Verdict {
        let verdict = self.debts.lock().record(Instant::now(), from, attempt);
        let counter = match (verdict, attempt) {
            (Verdict::Refuse, _) => &self.refused,
            (_, Attempt::Wrong(_)) => &self.wrong,
            (_, Attempt::Correct) => return verdict,
        };
        counter.fetch_add(1, Ordering::Relaxed);
        let listener = self.listener;
        let action = match verdict {
            Verdict::Delay(delay) if delay > REPEAT_DELAY => "delaying its failed logins",
            Verdict::Refuse => "refusing all its logins for a moment",
            Verdict::Reply | Verdict::Delay(_) => {
                tracing::info!("failed login from {from} on {listener}");
                return verdict;
            }
        };
        tracing::warn!("too many failed logins from {from} on {listener}; {action}");
        verdict
    }

    /// Waits until the reply to a login is due.
    pub async fn delay(&self, verdict: Verdict) {
        let delay = match verdict {
            Verdict::Reply => return,
            Verdict::Delay(delay) => delay,
            Verdict::Refuse => REFUSAL_DELAY,
        };
        if let Ok(_permit) = self.delayed_replies.try_acquire() {
            tokio::time::sleep(delay).await;
        }
    }
}

/// The debt of each source.
#[derive(Debug, Default)]
struct Debts {
    by_source: BTreeMap<IpAddr, Debt>,
    by_time: BTreeSet<(Instant, IpAddr)>,
}

#[derive(Debug)]
struct Debt {
    paid_at: Instant,
    /// The latest wrong guesses, oldest first. They are forgotten together with the debt.
    guesses: VecDeque<Guess>,
}

impl Debts {
    fn record(&mut self, now: Instant, from: IpAddr, attempt: Attempt) -> Verdict {
        let source = source_of(from);
        let before = self.by_source.get(&source);
        let paid_at = before.map_or(now, |debt| now.max(debt.paid_at));
        let debt = paid_at - now + FAILURE_COST;
        if debt > MAX_DEBT {
            return Verdict::Refuse;
        }
        let Attempt::Wrong(guess) = attempt else {
            // This forgives nothing, or one valid account would allow guessing at the others.
            return Verdict::Reply;
        };
        if guess.is_some_and(|guess| before.is_some_and(|debt| debt.guesses.contains(&guess))) {
            return Verdict::Delay(REPEAT_DELAY);
        }
        self.charge(source, now + debt, guess);
        self.evict(now);
        match debt > FREE_DEBT {
            true => Verdict::Delay(debt - FREE_DEBT),
            false => Verdict::Reply,
        }
    }

    fn charge(&mut self, source: IpAddr, paid_at: Instant, guess: Option<Guess>) {
        let debt = self.by_source.entry(source).or_insert(Debt {
            paid_at,
            guesses: VecDeque::new(),
        });
        self.by_time.remove(&(debt.paid_at, source));
        self.by_time.insert((paid_at, source));
        debt.paid_at = paid_at;
        debt.guesses.extend(guess);
        if debt.guesses.len() > MAX_GUESSES {
            debt.guesses.pop_front();
        }
    }

    /// Removes the debts that are paid off, and the smallest ones beyond the limit.
    fn evict(&mut self, now: Instant) {
        while let Some(&(paid_at, source)) = self.by_time.first()
            && (paid_at <= now || self.by_time.len() > MAX_SOURCES)
        {
            self.by_time.pop_first();
            self.by_source.remove(&source);
        }
    }
}

/// Returns an IPv4 address itself, and the /64 of an IPv6 address, which one host can use entirely.
fn source_of(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        address => address,
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    const UNKNOWN: Attempt = Attempt::Wrong(None);

    fn wrong(guess: u64) -> Attempt {
        Attempt::Wrong(Some(Guess(guess)))
    }

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    /// Returns the debts after `from` has failed until it is refused.
    fn locked_out(now: Instant, from: &str) -> Debts {
        let mut debts = Debts::default();
        while debts.record(now, ip(from), UNKNOWN) != Verdict::Refuse {}
        debts
    }

    #[test]
    fn guesses_are_limited_even_if_the_client_never_waits_and_has_a_valid_account() {
        let (mut debts, start) = (Debts::default(), Instant::now());
        let mut answered = 0;
        for ms in 0..60_000 {
            let now = start + Duration::from_millis(ms);
            let _ = debts.record(now, ip("192.0.2.1"), Attempt::Correct);
            let verdict = debts.record(now, ip("192.0.2.1"), wrong(ms));
            answered += u32::from(verdict != Verdict::Refuse);
        }
        assert_eq!(debts.by_source[&ip("192.0.2.1")].guesses.len(), MAX_GUESSES);
        assert!((660..=670).contains(&answered), "{answered}");
    }

    #[test]
    fn repeated_wrong_passwords_lock_out_no_other_client() {
        let (mut debts, start) = (Debts::default(), Instant::now());
        for ms in 0..60_000 {
            let now = start + Duration::from_millis(ms);
            let verdict = debts.record(now, ip("192.0.2.1"), wrong(ms % 60));
            assert_ne!(verdict, Verdict::Refuse);
            let verdict = debts.record(now, ip("192.0.2.1"), Attempt::Correct);
            assert_eq!(verdict, Verdict::Reply);
        }
    }

    #[test]
    fn refusal_hides_a_correct_login_and_ends_by_itself() {
        let now = Instant::now();
        let mut debts = locked_out(now, "192.0.2.1");
        assert_eq!(
            debts.record(now, ip("192.0.2.1"), Attempt::Correct),
            Verdict::Refuse
        );
        assert_eq!(
            debts.record(now, ip("192.0.2.2"), Attempt::Correct),
            Verdict::Reply
        );
        assert_eq!(debts.record(now, ip("192.0.2.2"), UNKNOWN), Verdict::Reply);
        let later = now + FAILURE_COST;
        assert_eq!(
            debts.record(later, ip("192.0.2.1"), Attempt::Correct),
            Verdict::Reply
        );
    }

    #[test]
    fn client_that_waits_for_its_replies_does_not_lock_out_its_host() {
        let (mut debts, start) = (Debts::default(), Instant::now());
        let mut now = start;
        for attempt in 0..120 {
            match debts.record(now, ip("192.0.2.1"), UNKNOWN) {
                Verdict::Reply => assert!(attempt < 20),
                Verdict::Delay(delay) => now += delay,
                Verdict::Refuse => panic!("refused at attempt {attempt}"),
            }
            assert_eq!(
                debts.record(now, ip("192.0.2.1"), Attempt::Correct),
                Verdict::Reply
            );
        }
        assert_eq!(now - start, FAILURE_COST * 100);
    }

    #[test]
    fn addresses_of_one_host_share_a_debt() {
        let now = Instant::now();
        for (first, second, expected) in [
            ("192.0.2.1", "::ffff:192.0.2.1", Verdict::Refuse),
            ("::ffff:192.0.2.1", "::ffff:192.0.2.2", Verdict::Reply),
            ("2001:db8::1", "2001:db8::2:1", Verdict::Refuse),
            ("2001:db8::1", "2001:db8:0:1::1", Verdict::Reply),
        ] {
            let verdict = locked_out(now, first).record(now, ip(second), Attempt::Correct);
            assert_eq!(verdict, expected, "{second}");
        }
    }

    #[test]
    fn many_sources_take_bounded_memory_and_do_not_clear_a_large_debt() {
        let now = Instant::now();
        let mut debts = locked_out(now, "192.0.2.1");
        for number in 0..2 * MAX_SOURCES as u32 {
            let _ = debts.record(now, Ipv4Addr::from_bits(number).into(), UNKNOWN);
        }
        assert_eq!(debts.by_source.len(), MAX_SOURCES);
        assert_eq!(debts.by_time.len(), MAX_SOURCES);
        assert_eq!(
            debts.record(now, ip("192.0.2.1"), Attempt::Correct),
            Verdict::Refuse
        );
        let _ = debts.record(now + MAX_DEBT, ip("192.0.2.2"), UNKNOWN);
        assert_eq!(debts.by_source.len(), 1);
    }
}
