//! Asks the server for the offsets of its time zone. It names its machine's zone only like `EDT`, and its tables of named zones
//! may be older or newer than ours.

use crate::core::error::CdcResult;
use crate::core::zone::{OffsetPeriod, SourceZone};
use holdfast_dataflow::zone::Zone;
use holdfast_sql_client::WireConnection;

/// One day. No zone has changed its clocks and changed them back within a day.
const SAMPLE_INTERVAL_S: i64 = 86_400;

/// Finds the instants at which the offset changes, by bisection between samples. Pure.
struct OffsetSearch(Vec<OffsetPeriod>);

impl OffsetSearch {
    /// Adds samples, and keeps the first one and those beside a change.
    fn add(&mut self, samples: impl IntoIterator<Item = OffsetPeriod>) {
        let mut all = std::mem::take(&mut self.0);
        all.extend(samples);
        all.sort_by_key(|sample| sample.start_s);
        for equal in all.chunk_by(|one, next| one.offset_s == next.offset_s) {
            self.0.extend(equal.first());
            self.0.extend(equal[1..].last());
        }
    }

    /// The instants to sample next; none when all changes are known to the second.
    fn next_instants(&self) -> Vec<i64> {
        let is_open = |pair: &&[OffsetPeriod]| {
            pair[0].offset_s != pair[1].offset_s && pair[1].start_s - pair[0].start_s > 1
        };
        let open = self.0.windows(2).filter(is_open);
        open.map(|pair| pair[0].start_s.midpoint(pair[1].start_s))
            .collect()
    }

    /// `rules` apply where the server converts no times.
    fn into_zone(mut self, rules: Option<Zone>) -> SourceZone {
        let end = self.0.last().map(|last| OffsetPeriod {
            start_s: last.start_s + 1,
            offset_s: None,
        });
        self.0.extend(end);
        // The range of `TIMESTAMP` begins a second after 1970-01-01, which is a common default of a `DATETIME`.
        if let Some(first) = self.0.first_mut() {
            first.start_s -= SAMPLE_INTERVAL_S;
        }
        self.0.dedup_by_key(|sample| sample.offset_s);
        let offsets = self
            .0
            .iter()
            .filter_map(|period| i32::try_from(period.offset_s?).ok());
        match (rules, &offsets.collect::<Vec<_>>()[..]) {
            (None, &[only]) => Zone::Fixed(only).into(),
            _ => SourceZone {
                periods: self.0.into(),
                rules,
            },
        }
    }
}

/// The offsets at the instants `s` of a query.
async fn sample(connection: &mut WireConnection, instants: &str) -> CdcResult<Vec<OffsetPeriod>> {
    let sql = format!(
        "SELECT s, TIMESTAMPDIFF(SECOND, FROM_UNIXTIME(s), CONVERT_TZ(FROM_UNIXTIME(s), '+00:00', @@global.time_zone)) \
         FROM ({instants}) AS instants"
    );
    let period = |[instant_s, offset_s]: [String; 2]| {
        Some(OffsetPeriod {
            start_s: instant_s.parse().ok()?,
            offset_s: offset_s.parse().ok(),
        })
    };
    let rows = connection.query::<2>(&sql).await?;
    Ok(rows.into_iter().filter_map(period).collect())
}

/// A query with one row for each of these values `s`.
fn listed(values: impl IntoIterator<Item = i64>) -> String {
    let rows: Vec<_> = values
        .into_iter()
        .map(|value| format!("SELECT {value} AS s"))
        .collect();
    rows.join(" UNION ALL ")
}

/// The zone that the variables `time_zone` and `system_time_zone` name. The session must be in UTC.
pub(super) async fn ask(
    connection: &mut WireConnection,
    name: &str,
    system_name: &str,
) -> CdcResult<SourceZone> {
    let rules = match name {
        "SYSTEM" => (system_name == "UTC").then_some(Zone::UTC),
        _ => Zone::parse(name).ok(),
    };
    if let Some(fixed @ Zone::Fixed(_)) = rules {
        return Ok(fixed.into());
    }
    // These days span the range of `TIMESTAMP`, which ends in 2106 at the latest.
    let digits = listed(0..15);
    let days = format!(
        "SELECT 1 + (((a.s * 15 + b.s) * 15 + c.s) * 15 + d.s) * {SAMPLE_INTERVAL_S} AS s \
         FROM ({digits}) AS a, ({digits}) AS b, ({digits}) AS c, ({digits}) AS d"
    );
    let mut search = OffsetSearch(Vec::new());
    search.add(sample(connection, &days).await?);
    // Each round halves the intervals.
    for _ in 0..=SAMPLE_INTERVAL_S.ilog2() {
        let instants = search.next_instants();
        if !instants.is_empty() {
            search.add(sample(connection, &listed(instants)).await?);
        }
    }
    Ok(search.into_zone(rules))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    const LAST_TIMESTAMP_S: i64 = (1 << 31) - 1;

    fn found(offset_s: impl Fn(i64) -> i64, rules: Option<Zone>) -> SourceZone {
        let sample = |start_s| OffsetPeriod {
            start_s,
            offset_s: (start_s <= LAST_TIMESTAMP_S).then(|| offset_s(start_s)),
        };
        let mut search = OffsetSearch(Vec::new());
        search.add((0..30_000).map(|day| sample(1 + day * SAMPLE_INTERVAL_S)));
        for _ in 0..=SAMPLE_INTERVAL_S.ilog2() {
            search.add(search.next_instants().into_iter().map(sample));
        }
        assert!(search.next_instants().is_empty());
        search.into_zone(rules)
    }

    #[test]
    fn the_periods_convert_like_the_zone_of_the_server() {
        for name in ["America/New_York", "Australia/Lord_Howe", "Africa/Casablanca"] {
            let zone = Zone::parse(name).unwrap();
            let listed = found(|at_s| zone.offset_at_instant_s(at_s), None);
            let quarters_of_2024 = (1_704_067_200..1_735_689_600).step_by(900);
            for at_s in quarters_of_2024.flat_map(|at_s| [at_s - 1, at_s]) {
                let expected = [zone.offset_at_instant_s(at_s), zone.offset_at_local_s(at_s)];
                let offsets = [listed.offset_at_instant_s(at_s), listed.offset_at_local_s(at_s)];
                assert_eq!(offsets, expected.map(Some), "{name} at {at_s}");
            }
            assert!(listed.offset_at_instant_s(LAST_TIMESTAMP_S).is_some());
            assert_eq!(listed.offset_at_local_s(-1_000_000), None);
            assert_eq!(listed.offset_at_local_s(2 * LAST_TIMESTAMP_S), None);
        }
    }

    #[test]
    fn the_server_decides_within_its_range_and_a_known_name_beyond() {
        let oslo = Zone::parse("Europe/Oslo").unwrap();
        let outdated = found(|at_s| if at_s < 1_000_000_007 { 60 } else { 120 }, Some(oslo));
        for (at_s, offset_s) in [(1_000_000_006, 60), (1_000_000_007, 120), (-1_000_000, 3600)] {
            assert_eq!(outdated.offset_at_instant_s(at_s), Some(offset_s));
        }
        assert_eq!(
            found(|_| 19_800, None).offset_at_local_s(-1_000_000),
            Some(19_800)
        );
    }
}
