//! Durations in arguments: a number of seconds, or numbers with units, such as `500ms` or `1h30m`.

use std::time::Duration;

use aspen_model::limits;

pub(crate) use aspen_model::duration::parse;

const DAY_S: u64 = 86_400;

/// Parses how long a command waits or runs. The duration must be from 1 ms to 24 hours.
pub(crate) fn wait(text: &str) -> Result<Duration, String> {
    let allowed = Duration::from_millis(1)..=Duration::from_secs(DAY_S);
    parse(text).filter(|wait| allowed.contains(wait)).ok_or_else(|| {
        "expected a number of seconds or a duration, such as 5, 500ms or 2m, from 1ms to 24h".to_owned()
    })
}

pub(crate) fn wait_or_zero(text: &str) -> Result<Duration, String> {
    parse(text).filter(Duration::is_zero).map_or_else(|| wait(text), Ok)
}

pub(crate) fn lease_ttl_s(text: &str) -> Result<u64, String> {
    let whole = parse(text).filter(|ttl| ttl.subsec_nanos() == 0).map(|ttl| ttl.as_secs());
    whole.ok_or_else(|| "expected a duration in whole seconds, such as 60, 90s, 30m or 1h".to_owned())
}

pub(crate) fn lock_ttl_s(text: &str) -> Result<u64, String> {
    match lease_ttl_s(text)? {
        ttl_s @ 2.. => Ok(ttl_s),
        _ => Err("expected at least 2 seconds".to_owned()),
    }
}

pub(crate) fn ticket_ttl_s(text: &str) -> Result<u64, String> {
    let max = limits::JOIN_TICKET_TTL_MAX_S;
    lease_ttl_s(text).ok().filter(|ttl_s| (1..=max).contains(ttl_s)).ok_or_else(|| {
        format!("expected a duration such as 90s, 30m, 1h or 7d, of at most {} days", max / DAY_S)
    })
}

/// Parses `--full-every`, the interval at which a new backup chain (a full backup and the changes after it)
/// is started. The maximum is a week, because a chain of that length can already have 200,000 files.
pub(crate) fn chain_length(text: &str) -> Result<Duration, String> {
    let allowed = Duration::from_secs(1)..=Duration::from_secs(7 * DAY_S);
    let length = parse(text).filter(|length| allowed.contains(length));
    length.ok_or_else(|| "expected a duration such as 6h or 1d, from 1s to 7d".to_owned())
}

/// Parses the time within which a job is not repeated. The longest is enough for a yearly job.
pub(crate) fn period(text: &str) -> Result<Duration, String> {
    let allowed = Duration::from_secs(1)..=Duration::from_secs(366 * DAY_S);
    let period = parse(text).filter(|period| allowed.contains(period));
    period.ok_or_else(|| "expected a duration such as 30m, 12h or 6d, from 1s to 366d".to_owned())
}
