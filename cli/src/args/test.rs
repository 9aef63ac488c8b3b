//! The arguments of `test`.

use super::ScriptInputs;
use chrono::{DateTime, NaiveDate, NaiveDateTime, NaiveTime};
use clap::Args;
use std::path::PathBuf;

/// The arguments of `test`.
#[derive(Debug, Args)]
pub struct TestArgs {
    /// The script, as it is deployed
    #[arg(value_name = "FILE.sql")]
    pub file: PathBuf,
    /// A test, with TABLE.csv for each source and expected/TABLE.csv for each sink, or a folder of tests. Files may also be
    /// .json or .jsonl
    #[arg(value_name = "DIR", required = true)]
    pub dirs: Vec<PathBuf>,
    #[command(flatten)]
    pub inputs: ScriptInputs,
    /// A setting; a SET in the script overrides it; may be repeated
    #[arg(short = 'D', value_name = "KEY=VALUE")]
    pub define: Vec<String>,
    /// The cluster's configuration file, for its job defaults and its keys user-code.*
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Write each sink's rows into the test's folder expected, instead of failing on a difference
    #[arg(long)]
    pub record: bool,
    /// Write the results as JUnit XML
    #[arg(long, value_name = "FILE")]
    pub junit: Option<PathBuf>,
    /// The time on the job's clock, in UTC unless it has an offset
    #[arg(long = "now", value_name = "TIME", default_value = "2026-01-01T00:00:00Z", value_parser = moment_ms)]
    pub now_ms: u64,
}

#[derive(Debug, thiserror::Error)]
enum InvalidMoment {
    #[error("expected a time like 2026-03-01, '2026-03-01 08:00:00' or 2026-03-01T08:00:00+01:00")]
    Malformed,
    #[error("the year must be between 1970 and 9999")]
    OutOfRange,
}

/// The first millisecond of the year 10,000.
const MOMENT_MS_END: u64 = 253_402_300_800_000;

/// Milliseconds since the Unix epoch.
fn moment_ms(text: &str) -> Result<u64, InvalidMoment> {
    let text = text.trim().replacen(' ', "T", 1);
    let in_utc = DateTime::parse_from_rfc3339(&text)
        .map(|moment| moment.naive_utc())
        .or_else(|_| text.parse::<NaiveDateTime>())
        .or_else(|_| NaiveDateTime::parse_from_str(&text, "%Y-%m-%dT%H:%M"))
        .or_else(|_| text.parse::<NaiveDate>().map(|day| day.and_time(NaiveTime::MIN)))
        .map_err(|_| InvalidMoment::Malformed)?;
    let millis = u64::try_from(in_utc.and_utc().timestamp_millis()).ok();
    millis
        .filter(|millis| *millis < MOMENT_MS_END)
        .ok_or(InvalidMoment::OutOfRange)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_read_in_each_notation() {
        for (text, millis) in [
            ("1970-01-02", Some(86_400_000)),
            ("1970-01-01 00:01", Some(60_000)),
            ("1970-01-01 00:00:01.5", Some(1500)),
            ("1970-01-01T01:00:02+01:00", Some(2000)),
            ("1969-12-31", None),
            ("noon", None),
        ] {
            assert_eq!(moment_ms(text).ok(), millis, "{text}");
        }
    }
}
