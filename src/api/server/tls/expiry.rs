//! Tracks the certificates that are about to expire, for `aspen doctor` and the metrics.
//!
//! # Invariants
//! However many clients connect, only a limited number of client names are remembered, and only a limited
//! number become metric labels.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use x509_parser::time::ASN1Time;

use super::summary::Summary;

/// No certificate is reported earlier than this before it expires. The alerts on certificates have the same
/// limit.
const NOTICE_MAX_S: i64 = 14 * 24 * 60 * 60;

/// A short-lived certificate is reported in the last twelfth of its lifetime, when an automatic renewal is
/// overdue. ACME clients renew with a third left, and Kubernetes on NixOS with a tenth.
const NOTICE_DIVISOR: i64 = 12;

/// Interval at which a connected client's certificate is verified again. Each check costs a signature
/// verification.
pub(super) const CLIENT_CHECK_INTERVAL_MS: u64 = 30_000;

/// A client counts as disconnected once its certificate has not been checked for this long. A connected
/// client is checked more often than that.
const CLIENT_GONE_AFTER_MS: u64 = 2 * CLIENT_CHECK_INTERVAL_MS;

/// Maximum number of clients whose expiring certificates are remembered. Further clients are reported only
/// after some of these renew their certificates or disconnect.
const EXPIRING_CLIENTS_MAX_COUNT: usize = 1_000;

/// The most client names that get their own series in the expiry metric at one time, so that a scrape stays
/// small.
const CLIENT_SERIES_MAX_COUNT: usize = 100;

/// What the node uses a certificate for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CertificateRole {
    /// The node's own certificate, which is the first one in `tls_cert`.
    Node,
    /// A CA of the node's chain: any certificate after the first in `tls_cert`.
    NodeCa,
    /// A certificate in `client_ca`, against which clients are verified.
    ClientCa,
    /// The certificate that a client has presented. The string is the client's name.
    Client(String),
}

/// The expiry of a certificate that the client port depends on.
#[derive(Clone, Debug)]
pub struct Expiry {
    /// The last second in which the certificate is valid.
    pub at: ASN1Time,
    /// The Unix time from which the certificate is reported.
    pub(super) due_at_s: i64,
    /// What the node uses the certificate for.
    pub role: CertificateRole,
    /// The certificate's subject, for use in messages.
    pub subject: String,
}

impl Expiry {
    pub(super) fn of(certificate: &Summary, role: CertificateRole) -> Self {
        let at = certificate.validity.not_after;
        let lifetime_s = at.timestamp() - certificate.validity.not_before.timestamp();
        let due_at_s = at.timestamp() - (lifetime_s / NOTICE_DIVISOR).clamp(0, NOTICE_MAX_S);
        Self { at, due_at_s, role, subject: certificate.subject.clone() }
    }

    /// Whether the certificate has expired, or will expire soon enough to be reported.
    pub(super) fn is_due(&self) -> bool {
        self.due_at_s <= ASN1Time::now().timestamp()
    }
}

/// The clients whose certificates expire soon, by name.
#[derive(Default)]
pub(super) struct ExpiringClients {
    /// For each client name, the earliest expiry among its certificates, and when that certificate was last
    /// seen on a connection.
    seen: BTreeMap<String, (Expiry, Instant)>,
    /// The expiry in Unix seconds that the metric shows for each client name. Clients beyond
    /// `CLIENT_SERIES_MAX_COUNT` share the entry with the empty name.
    series: BTreeMap<String, i64>,
}

impl ExpiringClients {
    /// Records the certificate of a client that is connected now, if it expires soon. If several certificates
    /// have the same name, the earliest expiry is kept, so a renewed certificate does not hide an older one
    /// that is still in use.
    pub fn note(&mut self, name: &str, certificate: &Summary, now: Instant) {
        let expiry = Expiry::of(certificate, CertificateRole::Client(name.to_owned()));
        let is_kept = match self.seen.get(name) {
            Some((known, _)) => expiry.at <= known.at,
            None => self.seen.len() < EXPIRING_CLIENTS_MAX_COUNT,
        };
        if is_kept && expiry.is_due() {
            self.seen.insert(name.to_owned(), (expiry, now));
        }
    }

    /// The expiries of all remembered clients, sorted by name.
    pub fn expiries(&self) -> Vec<Expiry> {
        self.seen.values().map(|(expiry, _)| expiry.clone()).collect()
    }

    /// Forgets disconnected clients, and returns the values for the expiry metric by client name. Each value
    /// is the earliest expiry in Unix seconds, or 0 if no client is left under that name.
    pub fn sample(&mut self, now: Instant) -> &BTreeMap<String, i64> {
        let gone_after = Duration::from_millis(CLIENT_GONE_AFTER_MS);
        self.seen.retain(|_, (_, seen_at)| now.saturating_duration_since(*seen_at) < gone_after);
        // A name that the last sample has set to 0 makes way for others.
        self.series.retain(|_, at_s| *at_s != 0);
        self.series.values_mut().for_each(|at_s| *at_s = 0);
        self.series.entry(String::new()).or_default();
        for (name, (expiry, _)) in &self.seen {
            let has_series = self.series.contains_key(name) || self.series.len() <= CLIENT_SERIES_MAX_COUNT;
            let at_s = self.series.entry(if has_series { name.clone() } else { String::new() }).or_default();
            if *at_s == 0 || expiry.at.timestamp() < *at_s {
                *at_s = expiry.at.timestamp();
            }
        }
        &self.series
    }
}

#[cfg(test)]
mod tests {
    use x509_parser::certificate::Validity;

    use super::*;

    const DAY_S: i64 = 24 * 60 * 60;

    fn ending(at_s: i64) -> Summary {
        let [not_before, not_after] = [0, at_s].map(|at_s| ASN1Time::from_timestamp(at_s).unwrap());
        Summary { user: String::new(), subject: String::new(), validity: Validity { not_before, not_after } }
    }

    #[test]
    fn the_notice_shrinks_with_the_lifetime() {
        for (lifetime_days, notice_hours) in [(1, 2), (6, 12), (30, 60), (90, 180), (365, 14 * 24)] {
            let expiry = Expiry::of(&ending(lifetime_days * DAY_S), CertificateRole::Node);
            assert_eq!(expiry.at.timestamp() - expiry.due_at_s, notice_hours * 3_600, "{lifetime_days} days");
        }
    }

    #[test]
    fn a_name_has_its_first_expiry_until_that_certificate_is_no_longer_shown() {
        let (mut clients, start) = (ExpiringClients::default(), Instant::now());
        let after_checks = |count: u64| start + Duration::from_millis(count * CLIENT_CHECK_INTERVAL_MS);
        let [old, new, distant] = [1, 13, 15].map(|days| ASN1Time::now().timestamp() + days * DAY_S);
        for (name, at_s) in [("ann", new), ("ann", old), ("ann", new), ("bob", distant)] {
            clients.note(name, &ending(at_s), start);
        }
        assert_eq!(*clients.sample(start), BTreeMap::from([(String::new(), 0), ("ann".to_owned(), old)]));

        clients.note("ann", &ending(old), after_checks(1));
        assert_eq!(clients.sample(after_checks(2))["ann"], old);
        clients.note("ann", &ending(new), after_checks(2));
        assert_eq!(clients.sample(after_checks(3))["ann"], 0);
        assert!(clients.expiries().is_empty());
        clients.note("ann", &ending(new), after_checks(3));
        assert_eq!(clients.sample(after_checks(3))["ann"], new);
    }

    #[test]
    fn names_beyond_the_limit_share_one_series_with_their_first_expiry() {
        let (mut clients, now) = (ExpiringClients::default(), Instant::now());
        let soon = ASN1Time::now().timestamp() + DAY_S;
        for number in 0..2 * EXPIRING_CLIENTS_MAX_COUNT {
            let is_first = number == EXPIRING_CLIENTS_MAX_COUNT / 2;
            clients.note(&format!("{number:04}"), &ending(soon - i64::from(is_first)), now);
        }
        assert_eq!(clients.expiries().len(), EXPIRING_CLIENTS_MAX_COUNT);
        let series = clients.sample(now);
        assert_eq!((series.len(), series[""]), (CLIENT_SERIES_MAX_COUNT + 1, soon - 1));

        let later = now + Duration::from_millis(CLIENT_GONE_AFTER_MS);
        clients.sample(later);
        clients.note("new", &ending(soon), later);
        assert_eq!(*clients.sample(later), BTreeMap::from([(String::new(), 0), ("new".to_owned(), soon)]));
    }
}
