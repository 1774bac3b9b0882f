//! Durations as people write and read them.

use std::time::Duration;

/// Parses a number of seconds, or numbers with units, such as `500ms` or `1h30m`.
pub fn parse(text: &str) -> Option<Duration> {
    let seconds = |number: &str| match number.parse() {
        Ok(whole) => Some(Duration::from_secs(whole)),
        Err(_) => Duration::try_from_secs_f64(number.parse().ok()?).ok(),
    };
    if let Some(plain) = seconds(text) {
        return Some(plain);
    }
    let mut total = Duration::ZERO;
    let mut rest = text;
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

/// Formats a duration for a message, rounded down to a whole number of one unit. It uses the largest unit in
/// which that number is at least 2. For example, 90 seconds become `90 s`, and 150 seconds become `2 min`.
pub fn human(duration: Duration) -> String {
    match duration.as_secs() {
        0..2 => format!("{} ms", duration.as_millis()),
        seconds @ 2..120 => format!("{seconds} s"),
        seconds @ 120..7_200 => format!("{} min", seconds / 60),
        seconds @ 7_200..172_800 => format!("{} h", seconds / 3_600),
        seconds => format!("{} days", seconds / 86_400),
    }
}

/// Formats a number of milliseconds as `human` does.
pub fn human_ms(ms: u64) -> String {
    human(Duration::from_millis(ms))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_is_shown_in_a_unit_that_fits() {
        let shown = [473, 47_407, 120_000, 10_900_000, 259_200_000].map(human_ms);
        assert_eq!(shown, ["473 ms", "47 s", "2 min", "3 h", "3 days"]);
    }
}
