//! Records the last result of each step in connecting to a host: the name lookup, the proxy and the
//! certificate.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use aspen_store::mutex::lock;

use crate::network::cause::Cause;

/// Time for which a recorded failure is still reported. iroh retries an unreachable relay at least twice in
/// this time.
const FAILURE_KEPT_MS: u64 = 60_000;

/// The most results that are kept, which is enough for a few steps of each relay and each member. Beyond
/// that, the oldest result is dropped.
const RESULTS_MAX_COUNT: usize = 256;

/// A connection step that is still in progress after this time is recorded as failed. So a cause is already
/// known when the dial times out.
pub(super) const STALLED_AFTER_MS: u64 = 2_000;

const _: () = assert!(STALLED_AFTER_MS < crate::WIRE_CONNECT_TIMEOUT_MS);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Step {
    Name,
    Proxy {
        port: u16,
    },
    /// The fallback from a failed proxy to a direct connection. A cause that is recorded for this step says
    /// why the proxy was bypassed.
    Bypass {
        port: u16,
    },
    Certificate,
}

type Results = BTreeMap<(String, Step), (Instant, Option<Cause>)>;

/// The last result of each connection step, for each host. Clones share the results.
#[derive(Clone, Debug, Default)]
pub(crate) struct Failures(Arc<Mutex<Results>>);

impl Failures {
    /// Records the result of a connection step for `host`, replacing the previous one. A `cause` of `None`
    /// means success.
    pub(crate) fn note(&self, host: &str, step: Step, cause: Option<Cause>) {
        let mut results = lock(&self.0);
        results.insert((bare(host).to_owned(), step), (Instant::now(), cause));
        if results.len() > RESULTS_MAX_COUNT {
            let oldest = results.iter().min_by_key(|(_, (at, _))| *at).map(|(key, _)| key.clone());
            results.remove(&oldest.expect("the table is full"));
        }
    }

    /// Records a step as failed because it is taking too long. If the step's previous attempt failed, that
    /// attempt's cause is kept instead of `cause`, because it is more specific.
    pub(super) fn note_stalled(&self, host: &str, step: Step, cause: Cause) {
        let last = lock(&self.0).get(&(bare(host).to_owned(), step)).and_then(|(_, last)| last.clone());
        self.note(host, step, last.or(Some(cause)));
    }

    pub(crate) fn of(&self, host: &str) -> Vec<Cause> {
        self.select(|other| other == bare(host))
    }

    pub(crate) fn all(&self) -> Vec<Cause> {
        self.select(|_| true)
    }

    /// Returns why the last connection to `host` and `port` bypassed the proxy, or `None` if it did not.
    /// Unlike other results, this one does not expire, because the connection stays open.
    pub(crate) fn bypass(&self, host: &str, port: u16) -> Option<Cause> {
        lock(&self.0).get(&(bare(host).to_owned(), Step::Bypass { port }))?.1.clone()
    }

    fn select(&self, is_wanted: impl Fn(&str) -> bool) -> Vec<Cause> {
        let results = lock(&self.0);
        // A failed name lookup is not reported for a host that is reached through a proxy, because the proxy
        // resolves the name itself.
        let is_proxied = |host: &str| {
            results.keys().any(|(other, step)| other == host && matches!(step, Step::Proxy { .. }))
        };
        results
            .iter()
            .filter(|((host, step), _)| is_wanted(host) && !(*step == Step::Name && is_proxied(host)))
            .filter(|((_, step), _)| !matches!(step, Step::Bypass { .. }))
            .filter(|(_, (at, _))| at.elapsed() < Duration::from_millis(FAILURE_KEPT_MS))
            .filter_map(|(_, (_, cause))| cause.clone())
            .collect()
    }
}

/// Strips brackets and dots from the ends of a host, because URLs, TLS and DNS write those differently.
fn bare(host: &str) -> &str {
    host.trim_matches(['[', ']', '.'])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_blamed_only_until_it_resolves_or_a_proxy_resolves_it() {
        for step in [Step::Name, Step::Proxy { port: 443 }] {
            let failures = Failures::default();
            failures.note("relay.test.", Step::Name, Some(Cause::name("relay.test", "unknown")));
            assert_eq!((failures.of("relay.test").len(), failures.of("other.test").len()), (1, 0));
            failures.note("relay.test", step, None);
            assert_eq!(failures.all(), []);
        }
    }
}
