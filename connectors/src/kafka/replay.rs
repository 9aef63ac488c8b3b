//! Whether a topic still has the records that a job would read again.

use super::position::Position;
use super::source::{Edge, Reading};
use super::threads;
use holdfast_dataflow::connector::{ConnectorError, Replay};
use holdfast_kafka::{At, Cluster};
use std::collections::BTreeMap;
use std::time::Duration;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const DEADLINE: Duration = Duration::from_secs(20);

/// By topic and partition, the first offset that is read again.
type Starts = BTreeMap<String, BTreeMap<i32, i64>>;

/// See [`holdfast_dataflow::connector::Source::check_replay`].
pub(super) fn check(reading: &Reading, replay: &Replay) -> Result<(), ConnectorError> {
    let starts = starts(reading, replay)?;
    let cluster = Cluster::new(reading.settings.clone(), REQUEST_TIMEOUT);
    let deleted = threads::wait(DEADLINE, move || async move {
        for (topic, starts) in starts {
            let partitions: Vec<i32> = starts.keys().copied().collect();
            let oldest = cluster.offsets(&topic, &partitions, At::Earliest, false).await?;
            let mut gaps = starts
                .iter()
                .filter(|(partition, start)| oldest.get(partition) > Some(start));
            if let Some((partition, start)) = gaps.next() {
                return Ok(Some(format!(
                    "topic '{topic}', partition {partition} no longer has offset {start}"
                )));
            }
        }
        Ok(None)
    })?;
    deleted.map_or(Ok(()), |reason| Err(ConnectorError::Conflict(reason)))
}

fn starts(reading: &Reading, replay: &Replay) -> Result<Starts, ConnectorError> {
    let newest = match &replay.from {
        Some(_) => replay.to.as_deref().unwrap_or_default(),
        None if reading.begin != Edge::At(At::Earliest) => {
            let reason = "its 'scan.startup.mode' is not 'earliest-offset'";
            return Err(ConnectorError::Conflict(reason.to_owned()));
        }
        None if matches!(reading.end, Some(Edge::Group | Edge::At(At::Latest))) => {
            let reason = "its 'scan.bounded.mode' would end at other offsets";
            return Err(ConnectorError::Conflict(reason.to_owned()));
        }
        None => replay.known_end()?,
    };
    let mut starts = Starts::new();
    // A partition that the restored checkpoint does not know was read from its beginning.
    for (place, _) in Position::of_splits(newest)? {
        starts.entry(place.topic).or_default().insert(place.partition, 0);
    }
    for (place, position) in Position::of_splits(replay.from.as_deref().unwrap_or_default())? {
        starts
            .entry(place.topic)
            .or_default()
            .insert(place.partition, position.next);
    }
    Ok(starts)
}
