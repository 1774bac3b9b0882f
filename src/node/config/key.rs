//! `Key`, which declares one setting: its name, type, default, flags and documentation.

use std::ops::RangeInclusive;
use std::time::Duration;

use aspen_model::duration;
use bytesize::{ByteSize, GIB, KIB, MIB, TIB};

pub(super) const DAY_S: u64 = 24 * 60 * 60;

/// The declaration of one setting: its name, type, default, flags and documentation.
#[derive(Debug)]
pub struct Key {
    /// The setting's name. A setting inside a TOML table is named `table.key`.
    pub name: &'static str,
    /// The type of the setting's value. For a number, this includes the allowed range.
    pub(super) kind: Kind,
    /// The setting's value if no flag, file or environment variable sets it.
    pub(super) default: Default,
    /// A description of the valid values, which error messages show after "Allowed:". It may contain the
    /// placeholders `{min}` and `{max}`.
    pub(super) allowed: &'static str,
    /// What the setting does, in Markdown, for the reference documentation.
    pub description: &'static str,
    /// The command-line flags for this setting. Every top-level setting has one. A list setting may have two:
    /// one takes comma-separated items, and the other takes one item at a time.
    pub(super) flags: [Option<Flag>; 2],
    /// Whether a change takes effect on SIGHUP, without a restart.
    pub reloadable: bool,
}

/// A command-line flag that sets one of the node's settings.
#[derive(Clone, Copy, Debug)]
pub(super) struct Flag {
    /// The flag's syntax: `--name VALUE`, `--name VALUE,...` for comma-separated items, or just `--name` for
    /// a flag that sets `true`.
    pub usage: &'static str,
    /// The flag's text in `--help`. It may contain the placeholders `{default}`, `{min}` and `{max}`.
    pub help: &'static str,
}

/// The type of a setting's value.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Text,
    Number(RangeInclusive<u64>),
    List,
    Bool,
    /// A set of tables whose names the operator chooses, such as `users`. In a flag or an environment
    /// variable, the value is written as an inline TOML table.
    Tables,
}

/// A setting's default, which applies if no flag, file or environment variable sets it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Default {
    /// The setting has no default. `example` is a sample value, written in TOML.
    Unset {
        example: &'static str,
    },
    Text(&'static str),
    Number(u64),
    EmptyList,
    No,
    /// The default depends on the `network_profile` setting.
    Profile,
}

impl Key {
    pub(super) const fn new(name: &'static str, kind: Kind, default: Default) -> Self {
        Self { name, kind, default, allowed: "", description: "", flags: [None; 2], reloadable: false }
    }

    pub(super) const fn allows(self, allowed: &'static str) -> Self {
        Self { allowed, ..self }
    }

    pub(super) const fn description(self, description: &'static str) -> Self {
        Self { description, ..self }
    }

    pub(super) const fn flag(self, usage: &'static str, help: &'static str) -> Self {
        assert!(self.flags[0].is_none(), "a key has at most two flags");
        Self { flags: [self.flags[1], Some(Flag { usage, help })], ..self }
    }

    pub(super) const fn reloadable(self) -> Self {
        Self { reloadable: true, ..self }
    }

    /// Returns the name of this setting's environment variable, such as `ASPEN_DATA_DIR`.
    pub fn variable(&self) -> String {
        format!("ASPEN_{}", self.name.replace('.', "__").to_uppercase())
    }

    /// Returns an example value, written in TOML, if the key has no default.
    pub fn example(&self) -> Option<&'static str> {
        match self.default {
            Default::Unset { example } => Some(example),
            _ => None,
        }
    }

    /// Returns a description of the setting's valid values, which error messages show after "Allowed:". For a
    /// duration or a size, it also lists the accepted units.
    pub fn allowed(&self) -> String {
        let allowed = self.fill(self.allowed);
        if self.is_size() {
            return format!("{allowed}, as a number or with a unit (KiB, MiB, GiB or TiB)");
        }
        if self.time_unit().is_none() {
            return allowed;
        }
        format!("{allowed}, as a number or with a unit (ms, s, m, h or d), such as \"2s\"")
    }

    /// Returns the time unit of this setting, taken from the suffix `_ms` or `_s` of its name. Returns `None`
    /// if the setting is not a duration.
    pub(super) fn time_unit(&self) -> Option<Duration> {
        match self.name.rsplit('_').next()? {
            "ms" => Some(Duration::from_millis(1)),
            "s" => Some(Duration::from_secs(1)),
            _ => None,
        }
    }

    /// Whether this setting is a number of bytes.
    pub(super) fn is_size(&self) -> bool {
        self.name.ends_with("_bytes")
    }

    /// Converts a size such as `512MiB` or a duration such as `1h30m` to a number in this setting's unit.
    /// Returns `None` if the text has no unit that fits the setting.
    pub(super) fn parse_with_unit(&self, text: &str) -> Option<u64> {
        if !self.is_size() {
            return self.parse_duration(text);
        }
        // `512M` and `512MB` are refused, because programs disagree about whether they count in powers of
        // two.
        text.parse::<ByteSize>().ok().filter(|_| text.ends_with("iB")).map(|size| size.0)
    }

    /// Converts a duration such as `1h30m` to a number in this setting's time unit. Returns `None` if the
    /// setting or the text is not a duration, or if the result would have to be rounded.
    pub(super) fn parse_duration(&self, text: &str) -> Option<u64> {
        let unit = self.time_unit()?.as_nanos();
        // Require a unit in the text, because `duration::parse` reads a bare number as seconds, whatever the
        // key's unit is.
        let nanos = duration::parse(text).filter(|_| text.ends_with(char::is_alphabetic))?.as_nanos();
        u64::try_from(nanos / unit).ok().filter(|_| nanos.is_multiple_of(unit))
    }

    /// Returns the names of the setting's flags, such as `--data-dir`.
    pub fn flag_names(&self) -> Vec<String> {
        self.flags.iter().flatten().map(|flag| format!("--{}", flag.long())).collect()
    }

    /// Returns `text` with the placeholders `{default}`, `{min}` and `{max}` replaced by this setting's
    /// default and the ends of its range.
    pub(super) fn fill(&self, text: &str) -> String {
        let text = match self.default {
            Default::Text(default) => text.replace("{default}", default),
            Default::Number(default) => text.replace("{default}", &default.to_string()),
            _ => text.to_owned(),
        };
        let Kind::Number(range) = &self.kind else { return text };
        text.replace("{min}", &self.show(*range.start())).replace("{max}", &self.show(*range.end()))
    }

    /// Formats a value of this setting for documentation, as in `1024 (1 KiB)`. The suffix of the setting's
    /// name gives the unit of `number`. The part in parentheses is added only if `number` is an exact
    /// multiple of a larger unit.
    fn show(&self, number: u64) -> String {
        let units: &[(u64, &str)] = match self.name.rsplit('_').next() {
            Some("bytes") => &[(TIB, "TiB"), (GIB, "GiB"), (MIB, "MiB"), (KIB, "KiB")],
            Some("s") if number > DAY_S => &[(DAY_S, "days")],
            Some("ms") if number > DAY_S * 1_000 => &[(DAY_S * 1_000, "days")],
            _ => &[],
        };
        match units.iter().find(|(size, _)| number > 0 && number.is_multiple_of(*size)) {
            Some((size, unit)) => format!("{number} ({} {unit})", number / size),
            None => number.to_string(),
        }
    }
}

impl Flag {
    /// The name without its dashes.
    pub fn long(&self) -> &'static str {
        self.usage.split_once(' ').map_or(self.usage, |(name, _)| name).trim_start_matches('-')
    }
}
