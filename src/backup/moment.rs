//! The argument of `--at`, `--since` and `--until`: a time with its zone, a time of day, or a duration before
//! now.

use std::str::FromStr;
use std::time::Duration;

use aspen_model::clock::whole_second_ms;
use aspen_model::duration;
use chrono::{DateTime, Local, NaiveDateTime, NaiveTime, SecondsFormat, TimeZone};

/// A time in the past.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Moment {
    /// Milliseconds since 1970.
    At(u64),
    /// This duration before now.
    Ago(Duration),
}

impl Moment {
    /// Returns the time in milliseconds since 1970, rounded down to a full second.
    pub fn ms(self, now_ms: u64) -> u64 {
        whole_second_ms(match self {
            Self::At(time_ms) => time_ms,
            Self::Ago(ago) => now_ms.saturating_sub(u64::try_from(ago.as_millis()).unwrap_or(u64::MAX)),
        })
    }
}

/// Parses a time of day such as `14:05`, which means today in this machine's zone, or in UTC if it ends with
/// `Z`. Returns `None` if the text has another form.
fn today(text: &str) -> Option<Result<Moment, &'static str>> {
    let now = Local::now();
    match text.strip_suffix('Z') {
        Some(text) => parse_time_of_day(text).map(|time| on_day(&now.to_utc(), time)),
        None => parse_time_of_day(text).map(|time| on_day(&now, time)),
    }
}

fn parse_time_of_day(text: &str) -> Option<NaiveTime> {
    ["%T", "%R"].iter().find_map(|format| NaiveTime::parse_from_str(text, format).ok())
}

fn on_day(day: &DateTime<impl TimeZone>, time: NaiveTime) -> Result<Moment, &'static str> {
    let time_ms = day.with_time(time).single().and_then(|time| u64::try_from(time.timestamp_millis()).ok());
    time_ms.map(Moment::At).ok_or("today's clock change skips or repeats this time: pass it in UTC, with a Z")
}

impl FromStr for Moment {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text.parse::<f64>().is_ok() {
            return Err("a number needs a unit, such as 90s or 10m; it is not taken as a revision");
        }
        if let Some(ago) = duration::parse(text) {
            return Ok(Self::Ago(ago));
        }
        if let Some(moment) = today(text) {
            return moment;
        }
        match parse_time_ms(text) {
            Some(time_ms) => Ok(Self::At(time_ms)),
            // The text is a valid time, but has no time zone. Refuse it, because a guessed zone could be
            // wrong by hours.
            None if parse_time_ms(&format!("{text}Z")).is_some() => {
                Err("the time has no zone: append Z for UTC, or an offset such as +02:00")
            }
            None => Err(
                "expected a time such as 14:05 or 2026-03-01T12:00:00Z, or a duration before now such as 10m",
            ),
        }
    }
}

/// The accepted formats with a time zone: RFC 3339 with or without seconds, and the variants that
/// `journalctl` and `git` print.
const ZONED_FORMATS: [&str; 4] = ["%FT%T%.f%#z", "%F %T%.f%#z", "%FT%R%#z", "%F %R%#z"];

/// The accepted formats that are always in UTC: `@` followed by the seconds since 1970, and the timestamps in
/// the names of backups and of backup chains.
const UTC_FORMATS: [&str; 3] = ["@%s%.f", "%FT%H-%M-%S%.fZ", "%Y%m%dT%H%M%S%3fZ"];

fn parse_time_ms(text: &str) -> Option<u64> {
    // Accept a decimal comma, as `date -Ins` writes it, and ` UTC` in place of `Z`.
    let plain = text.replace(',', ".").replace(" UTC", "Z");
    let zoned = ZONED_FORMATS.iter().find_map(|format| DateTime::parse_from_str(&plain, format).ok());
    let time = match zoned.or_else(|| DateTime::parse_from_rfc2822(text).ok()) {
        Some(time) => time.naive_utc(),
        None => UTC_FORMATS.iter().find_map(|format| NaiveDateTime::parse_from_str(text, format).ok())?,
    };
    u64::try_from(time.and_utc().timestamp_millis()).ok()
}

/// Formats a date and time in UTC, to the second.
pub fn time_of(since_epoch_ms: u64) -> String {
    let time = i64::try_from(since_epoch_ms).ok().and_then(DateTime::from_timestamp_millis);
    time.map_or("-".to_owned(), |time| time.to_rfc3339_opts(SecondsFormat::Secs, true))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_of_day_is_on_the_local_day() {
        let now = DateTime::parse_from_rfc3339("2026-03-02T01:00:00+09:00").unwrap();
        for (text, meant) in [("0:05", "2026-03-01T15:05Z"), ("14:05:30", "2026-03-02T05:05:30Z")] {
            assert_eq!(on_day(&now, parse_time_of_day(text).unwrap()), meant.parse::<Moment>());
        }
        for text in ["14:05", "14:05:30Z", "10m", "2026-03-01T12:00Z"] {
            assert!(text.parse::<Moment>().is_ok(), "{text}");
        }
        for text in ["25:00", "14", "14:05pm"] {
            assert!(text.parse::<Moment>().is_err(), "{text}");
        }
    }

    #[test]
    fn times_need_a_zone_and_durations_a_unit() {
        for text in [
            "1970-01-01T00:02:00.9Z",
            "1970-01-01 02:02:00 +0200",
            "1970-01-01T01:02+01:00",
            "1m",
            "1970-01-01 00:02:00 UTC",
            "1970-01-01T01:02:00,123456789+01:00",
            "Thu, 01 Jan 1970 01:02:00 +0100",
            "@120",
            "1970-01-01T00-02-00.123Z",
            "19700101T000200123Z",
        ] {
            assert_eq!(text.parse().map(|moment: Moment| moment.ms(180_500)), Ok(120_000), "{text}");
        }
        for (text, problem) in [
            ("42", "unit"),
            ("2026-03-01 12:00", "zone"),
            ("", "expected"),
            ("1969-01-01T00:00Z", "expected"),
        ] {
            assert!(text.parse::<Moment>().unwrap_err().contains(problem), "{text}");
        }
    }
}
