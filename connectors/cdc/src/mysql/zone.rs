//! The server's time zone. Of its machine's zone it tells only a name like `EDT`, so the rules are found from its offsets.

use crate::core::error::CdcResult;
use holdfast_dataflow::zone::Zone;
use holdfast_sql_client::WireConnection;

/// About six days. 4096 of them span the range of `TIMESTAMP`, at ever other times of the day.
const SAMPLE_INTERVAL_S: i64 = 520_000;

#[derive(Clone, Copy)]
pub(super) struct ServerZone {
    pub zone: Zone,
    /// False if the server's offsets differ from the zone's at some time.
    pub is_exact: bool,
}

impl ServerZone {
    /// The zone that agrees best with these instants and their offsets, in seconds. Pure.
    fn matching(samples: &[(i64, i64)]) -> Self {
        let last_offset_s = samples
            .last()
            .and_then(|(_, offset_s)| i32::try_from(*offset_s).ok());
        let mut best = Zone::UTC;
        let mut fewest = usize::MAX;
        for zone in last_offset_s
            .map(Zone::Fixed)
            .into_iter()
            .chain(Zone::all_named())
        {
            let is_wrong =
                |(instant_s, offset_s): &&(i64, i64)| zone.offset_at_instant_s(*instant_s) != *offset_s;
            let wrong = samples.iter().filter(is_wrong).take(fewest).count();
            if wrong < fewest {
                best = zone;
                fewest = wrong;
            }
        }
        Self {
            zone: best,
            is_exact: fewest == 0 && !samples.is_empty(),
        }
    }

    /// From the variables `time_zone` and `system_time_zone`. The session must be in UTC.
    pub(super) async fn ask(
        connection: &mut WireConnection,
        name: &str,
        system_name: &str,
    ) -> CdcResult<Self> {
        let named = match name {
            "SYSTEM" => (system_name == "UTC").then_some(Zone::UTC),
            _ => Zone::parse(name).ok(),
        };
        if let Some(zone) = named {
            return Ok(Self { zone, is_exact: true });
        }
        let digits: Vec<_> = (0..16).map(|digit| format!("SELECT {digit} AS d")).collect();
        let digits = digits.join(" UNION ALL ");
        let sql = format!(
            "SELECT s, TIMESTAMPDIFF(SECOND, FROM_UNIXTIME(s), CONVERT_TZ(FROM_UNIXTIME(s), '+00:00', @@global.time_zone)) \
             FROM (SELECT (1 + 256 * a.d + 16 * b.d + c.d) * {SAMPLE_INTERVAL_S} AS s \
                   FROM ({digits}) AS a, ({digits}) AS b, ({digits}) AS c) AS instants ORDER BY s"
        );
        let sample = |[instant_s, offset_s]: [String; 2]| {
            instant_s.parse::<i64>().ok().zip(offset_s.parse::<i64>().ok())
        };
        let samples: Vec<_> = connection
            .query::<2>(&sql)
            .await?
            .into_iter()
            .filter_map(sample)
            .collect();
        Ok(Self::matching(&samples))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_zone_is_found_from_its_offsets() {
        for name in ["America/New_York", "Europe/London", "Asia/Shanghai", "GMT+05:45"] {
            let zone = Zone::parse(name).unwrap();
            let instants = (1..=4096).map(|step| step * SAMPLE_INTERVAL_S);
            let mut samples: Vec<_> = instants
                .map(|at_s| (at_s, zone.offset_at_instant_s(at_s)))
                .collect();
            let found = ServerZone::matching(&samples);
            assert!(found.is_exact, "{name}");
            // Every hour of the year 2024, which the samples mostly miss.
            for at_s in (1_704_067_200..1_735_689_600).step_by(3600) {
                assert_eq!(
                    found.zone.offset_at_instant_s(at_s),
                    zone.offset_at_instant_s(at_s),
                    "{name}"
                );
            }
            samples[4000].1 += 60;
            let nearest = ServerZone::matching(&samples);
            assert_eq!((nearest.zone, nearest.is_exact), (found.zone, false), "{name}");
        }
    }
}
