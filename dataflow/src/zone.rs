//! Time zones: conversions between instants and local times, by Java's rules. Both are counted from 1970-01-01 00:00:00. The
//! rules of all zones are part of the binary, so every process has the same.

use chrono::{DateTime, Datelike, NaiveDateTime, Offset, TimeZone};
use chrono_tz::{OffsetName, TZ_VARIANTS, Tz};
use holdfast_common::config::{ConfigError, Configuration, options};
use std::fmt;

const DAY_S: i64 = 86_400;
/// Java takes no greater offset.
const OFFSET_S_MAX: i32 = 18 * 3600;
/// The library lists the changes of clocks up to this year.
const LISTED_YEAR_MAX: i32 = 2099;

/// A time zone; by default UTC.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Zone {
    /// Always this many seconds ahead of UTC.
    Fixed(i32),
    /// A zone of the IANA database.
    Named(Tz),
}

impl Default for Zone {
    fn default() -> Self {
        Self::UTC
    }
}

/// Why a time zone cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ZoneError {
    /// The name is unknown, but its city belongs to a known zone.
    #[error("invalid time zone '{name}'; did you mean '{suggestion}'?")]
    Misspelt {
        /// The name as given.
        name: String,
        /// The zone of that city.
        suggestion: &'static str,
    },
    /// The name is neither a zone nor an offset.
    #[error("invalid time zone '{0}'; expected a name like 'Europe/Oslo' or an offset like 'GMT+08:00'")]
    Unknown(String),
    /// `table.local-time-zone` has an invalid value.
    #[error("'table.local-time-zone': {0}")]
    Setting(#[source] Box<ZoneError>),
    /// The configuration cannot be read.
    #[error(transparent)]
    Config(#[from] ConfigError),
}

impl Zone {
    /// The zone of a job that sets none.
    pub const UTC: Zone = Zone::Fixed(0);

    /// The zone that `table.local-time-zone` names.
    ///
    /// # Errors
    /// If there is no such zone.
    pub fn of(config: &Configuration) -> Result<Zone, ZoneError> {
        let name = config.get(&options::LOCAL_TIME_ZONE)?;
        // Flink's word for the machine's zone. The machines of a cluster need not agree on one.
        if name == "default" {
            return Ok(Self::UTC);
        }
        Self::parse(&name).map_err(|error| ZoneError::Setting(Box::new(error)))
    }

    /// Reads `Europe/Oslo`, `UTC`, `GMT+08:00`, `UTC-3` or `+0530`.
    ///
    /// # Errors
    /// If there is no such zone.
    pub fn parse(name: &str) -> Result<Zone, ZoneError> {
        let upper = name.to_ascii_uppercase();
        if matches!(upper.as_str(), "UTC" | "GMT" | "UT" | "Z" | "ETC/UTC") {
            return Ok(Self::UTC);
        }
        let offset = ["UTC", "GMT", "UT"]
            .iter()
            .find_map(|word| upper.strip_prefix(word));
        if let Some(seconds) = offset_s(offset.unwrap_or(&upper)) {
            return Ok(Zone::Fixed(seconds));
        }
        name.parse().map(Zone::Named).map_err(|_| {
            let town = |name: &str| name.rsplit('/').next().unwrap_or_default().to_ascii_uppercase();
            let meant = town(&name.replace(' ', "_"));
            match TZ_VARIANTS.iter().find(|zone| town(zone.name()) == meant) {
                Some(zone) => ZoneError::Misspelt {
                    name: name.to_owned(),
                    suggestion: zone.name(),
                },
                None => ZoneError::Unknown(name.to_owned()),
            }
        })
    }

    /// Whether clocks show the instant itself.
    #[must_use]
    pub fn is_utc(self) -> bool {
        self == Self::UTC
    }

    /// How many seconds clocks are ahead of UTC at an instant.
    #[must_use]
    pub fn offset_at_instant_s(self, instant_s: i64) -> i64 {
        i64::from(match self {
            Zone::Fixed(seconds) => seconds,
            Zone::Named(zone) => zone
                .offset_from_utc_datetime(&listed(instant_s))
                .fix()
                .local_minus_utc(),
        })
    }

    /// How many seconds a time on the clocks is ahead of its instant. A time that clocks show twice is the earlier
    /// instant. A time that they skip is read with the offset from before the change.
    #[must_use]
    pub fn offset_at_local_s(self, local_s: i64) -> i64 {
        match self {
            Zone::Fixed(seconds) => i64::from(seconds),
            Zone::Named(zone) => match zone.offset_from_local_datetime(&listed(local_s)).earliest() {
                Some(offset) => i64::from(offset.fix().local_minus_utc()),
                None => self.offset_at_instant_s(local_s.saturating_sub(2 * DAY_S)),
            },
        }
    }

    /// What clocks show at an instant.
    #[must_use]
    pub fn to_local_ms(self, instant_ms: i64) -> i64 {
        instant_ms.saturating_add(1000 * self.offset_at_instant_s(instant_ms.div_euclid(1000)))
    }

    /// The instant at which clocks show a time; see [`Zone::offset_at_local_s`].
    #[must_use]
    pub fn to_instant_ms(self, local_ms: i64) -> i64 {
        local_ms.saturating_sub(1000 * self.offset_at_local_s(local_ms.div_euclid(1000)))
    }

    /// The zone's short name at an instant, like `CEST`.
    #[must_use]
    pub fn abbreviation(self, instant_s: i64) -> String {
        let Zone::Named(zone) = self else {
            return self.to_string();
        };
        let offset = zone.offset_from_utc_datetime(&listed(instant_s));
        let fixed = Zone::Fixed(offset.fix().local_minus_utc());
        offset
            .abbreviation()
            .map_or_else(|| fixed.to_string(), str::to_owned)
    }
}

impl fmt::Display for Zone {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Zone::Fixed(0) => f.write_str("UTC"),
            Zone::Fixed(seconds) => {
                let (sign, minutes) = (if seconds < 0 { '-' } else { '+' }, seconds.abs() / 60);
                write!(f, "GMT{sign}{:02}:{:02}", minutes / 60, minutes % 60)
            }
            Zone::Named(zone) => f.write_str(zone.name()),
        }
    }
}

/// A time for which the library has rules: for later years the same date and weekday in one of the last listed ones.
fn listed(seconds: i64) -> NaiveDateTime {
    let time = DateTime::from_timestamp(seconds, 0)
        .unwrap_or_default()
        .naive_utc();
    if time.year() <= LISTED_YEAR_MAX {
        return time;
    }
    let mut alike = (LISTED_YEAR_MAX - 28..=LISTED_YEAR_MAX).filter_map(|year| time.with_year(year));
    alike
        .rfind(|other| other.weekday() == time.weekday())
        .unwrap_or(time)
}

/// `+8`, `-03:30` or `+0530` in seconds.
fn offset_s(text: &str) -> Option<i32> {
    let digits = text.strip_prefix(['+', '-'])?;
    if !digits.bytes().all(|b| b.is_ascii_digit() || b == b':') {
        return None;
    }
    let (hours, minutes) = match digits.split_once(':') {
        Some(parts) => parts,
        None if digits.len() > 2 => digits.split_at(digits.len() - 2),
        None => (digits, "0"),
    };
    let (hours, minutes) = (hours.parse::<u8>().ok()?, minutes.parse::<u8>().ok()?);
    let seconds = i32::from(hours) * 3600 + i32::from(minutes) * 60;
    (minutes < 60 && seconds <= OFFSET_S_MAX).then_some(if text.starts_with('-') {
        -seconds
    } else {
        seconds
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn ms(text: &str) -> i64 {
        let time = NaiveDateTime::parse_from_str(text, "%Y-%m-%d %H:%M").unwrap();
        time.and_utc().timestamp_millis()
    }

    #[test]
    fn names_and_offsets_are_read() {
        for (name, shown) in [
            ("etc/utc", "UTC"),
            ("utc+0", "UTC"),
            ("GMT+8", "GMT+08:00"),
            ("-0330", "GMT-03:30"),
            ("Asia/Shanghai", "Asia/Shanghai"),
        ] {
            assert_eq!(Zone::parse(name).unwrap().to_string(), shown);
        }
        for name in ["", "GMT+19", "+1:60", "+ä1", "Mars/Olympus"] {
            assert!(Zone::parse(name).is_err(), "{name}");
        }
        assert!(
            Zone::parse("new york")
                .unwrap_err()
                .to_string()
                .contains("'America/New_York'")
        );
    }

    #[test]
    fn hours_that_are_skipped_or_repeated_are_read_as_in_java() {
        let oslo = Zone::parse("Europe/Oslo").unwrap();
        assert_eq!(oslo.to_instant_ms(ms("2024-03-31 02:30")), ms("2024-03-31 01:30"));
        assert_eq!(oslo.to_instant_ms(ms("2024-10-27 02:30")), ms("2024-10-27 00:30"));
        assert_eq!(oslo.to_local_ms(ms("2024-10-27 01:30")), ms("2024-10-27 02:30"));
        assert_eq!(oslo.to_local_ms(ms("2500-07-01 00:00")), ms("2500-07-01 02:00"));
        assert_eq!(oslo.to_local_ms(i64::MAX), i64::MAX);
    }
}
