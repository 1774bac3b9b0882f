//! Durations in arguments: a number of seconds, or numbers with units, such as `500ms` or `1h30m`.

use std::time::Duration;

use aspen_model::limits;

const DAY_S: u64 = 86_400;

/// Parses a duration of any length.
pub(crate) fn parse(text: &str) -> Option<Duration> {
    let seconds = |number: &str| match number.parse() {
        Ok(whole) => Some(Duration::from_secs(whole)),
        Err(_) => Duration::try_from_secs_f64(number.parse().ok()?).ok(),
    };
    if let Some(plain) = seconds(text) {
        return Some(plain);
    }
    let (mut total, mut rest) = (Duration::ZERO, text);
    loop {
        let (number, tail) = rest.split_at(rest.find(char::is_alphabetic)?);
        rest = tail.trim_start_matches(char::is_alphabetic);
        let unit_ms = match tail.strip_suffix(rest)? {
            "ms" => 1,
            "s" => 1_000,
            "m" => 60_000,
            "h" => 3_600_000,
            "d" => 86_400_000,
            _ => return None,
        };
        total = total.checked_add(seconds(number)?.checked_mul(unit_ms)? / 1_000)?;
        if rest.is_empty() {
            return Some(total);
        }
    }
}

/// How long a command waits or runs.
pub(super) fn wait(text: &str) -> Result<Duration, String> {
    let allowed = Duration::from_millis(1)..=Duration::from_secs(DAY_S);
    parse(text).filter(|wait| allowed.contains(wait)).ok_or_else(|| {
        "expected a number of seconds or a duration, such as 5, 500ms or 2m, from 1ms to 24h".to_owned()
    })
}

pub(super) fn wait_or_zero(text: &str) -> Result<Duration, String> {
    parse(text).filter(Duration::is_zero).map_or_else(|| wait(text), Ok)
}

pub(super) fn lease_ttl_s(text: &str) -> Result<u64, String> {
    let whole = parse(text).filter(|ttl| ttl.subsec_nanos() == 0).map(|ttl| ttl.as_secs());
    whole.ok_or_else(|| "expected a duration in whole seconds, such as 60, 90s, 30m or 1h".to_owned())
}

pub(super) fn lock_ttl_s(text: &str) -> Result<u64, String> {
    match lease_ttl_s(text)? {
        ttl_s @ 2.. => Ok(ttl_s),
        _ => Err("expected at least 2 seconds".to_owned()),
    }
}

pub(super) fn ticket_ttl_s(text: &str) -> Result<u64, String> {
    let max = limits::JOIN_TICKET_TTL_MAX_S;
    lease_ttl_s(text).ok().filter(|ttl_s| (1..=max).contains(ttl_s)).ok_or_else(|| {
        format!("expected a duration such as 90s, 30m, 1h or 7d, of at most {} days", max / DAY_S)
    })
}

/// A chain of a week has up to 200,000 files.
pub(super) fn chain_length(text: &str) -> Result<Duration, String> {
    let allowed = Duration::from_secs(1)..=Duration::from_secs(7 * DAY_S);
    let length = parse(text).filter(|length| allowed.contains(length));
    length.ok_or_else(|| "expected a duration such as 6h or 1d, from 1s to 7d".to_owned())
}
