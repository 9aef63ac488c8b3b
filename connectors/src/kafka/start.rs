//! Which partitions there are, and where reading begins and ends when a job has no checkpoint.

use super::position::{Place, Position};
use super::source::{Edge, Reading};
use super::table::Topics;
use holdfast_dataflow::connector::SourceContext;
use holdfast_kafka::{At, Cluster, Error, Topic};
use std::collections::BTreeMap;
use std::time::Duration;

/// For a group's coordinator: a new cluster makes the topic of offsets when the first group is asked for.
const GROUP_PATIENCE: Duration = Duration::from_secs(20);

/// By partition.
type Offsets = BTreeMap<i32, i64>;

/// The table's topics that exist.
pub(super) async fn discover(cluster: &Cluster, topics: &Topics) -> Result<Vec<Topic>, Error> {
    let mut found = match topics {
        Topics::Named(names) => cluster.topics(Some(names), false).await?,
        Topics::Pattern(_) => cluster.topics(None, false).await?,
    };
    found.retain(|topic| topics.contains(&topic.name));
    Ok(found)
}

/// What the table names and Kafka does not have, for people.
pub(super) fn missing(topics: &Topics, found: &[Topic]) -> Option<String> {
    match topics {
        Topics::Named(names) => {
            let absent = names
                .iter()
                .find(|name| found.iter().all(|topic| topic.name != **name));
            absent.map(|name| format!("Kafka has no topic '{name}'"))
        }
        Topics::Pattern(_) => found
            .is_empty()
            .then(|| "Kafka has no topic that fits 'topic-pattern'".to_owned()),
    }
}

/// The partitions of a topic that a subtask reads.
pub(super) fn own_places(topic: &Topic, context: &SourceContext) -> Vec<Place> {
    let places = topic.partitions.iter().map(|p| Place {
        topic: topic.name.clone(),
        partition: p.index,
    });
    places
        .filter(|place| place.owner(context.parallelism) == context.subtask)
        .collect()
}

/// The group that keeps the first offsets until a checkpoint has them, if they depend on when one asks. Without it a
/// restart before the first checkpoint would begin at a later "latest" and skip what came in between.
pub(super) fn keeper(reading: &Reading, context: &SourceContext) -> Option<String> {
    let prefix = reading.group.as_deref().unwrap_or("holdfast");
    (reading.begin != Edge::At(At::Earliest))
        .then(|| format!("{prefix}-start-{}-{:08x}", context.job, reading.fingerprint))
}

/// A subtask's partitions with their first positions.
pub(super) async fn positions(
    cluster: &Cluster,
    reading: &Reading,
    context: &SourceContext,
) -> Result<Vec<(Place, Position)>, Error> {
    let topics = cluster
        .patiently(async || discover(cluster, &reading.topics).await)
        .await?;
    if let Some(missing) = missing(&reading.topics, &topics).filter(|_| reading.end.is_some()) {
        return Err(Error::Settings(format!(
            "{missing}, and a table with 'scan.bounded.mode' does not wait for it"
        )));
    }
    let mut positions = Vec::new();
    for topic in &topics {
        let places = own_places(topic, context);
        if places.is_empty() {
            continue;
        }
        let asking = Asking {
            cluster,
            reading,
            topic: &topic.name,
            partitions: places.iter().map(|p| p.partition).collect(),
        };
        let mut starts = asking.starts().await?;
        if let Some(group) = keeper(reading, context) {
            match asking.keep(&group, &mut starts).await {
                // Flink needs no right to such a group, so its scripts must run without one.
                Err(error @ Error::Refused { .. }) => {
                    let what = "topics whose start moves if the job restarts before its first checkpoint";
                    context.notes.tell(what, 1, || error.to_string());
                }
                other => other?,
            }
        }
        let stops = match &reading.end {
            Some(end) => Some(asking.offsets(end).await?),
            None => None,
        };
        for place in places {
            let next = starts.get(&place.partition).copied().unwrap_or(0);
            // As in Flink a partition without an end is not read.
            let stop = stops.as_ref().map_or(i64::MAX, |stops| {
                stops.get(&place.partition).copied().unwrap_or(0)
            });
            positions.push((place, Position { next, stop }));
        }
    }
    Ok(positions)
}

/// Questions about some partitions of one topic.
struct Asking<'a> {
    cluster: &'a Cluster,
    reading: &'a Reading,
    topic: &'a str,
    partitions: Vec<i32>,
}

impl Asking<'_> {
    /// Of those partitions that the edge says something about.
    async fn offsets(&self, edge: &Edge) -> Result<Offsets, Error> {
        let Self {
            cluster,
            reading,
            topic,
            partitions,
        } = self;
        match (edge, &reading.group) {
            (Edge::At(at), _) => {
                cluster
                    .offsets(topic, partitions, *at, reading.committed_only)
                    .await
            }
            (Edge::Group, Some(group)) => {
                cluster
                    .with_patience(GROUP_PATIENCE)
                    .committed(group, topic, partitions)
                    .await
            }
            (Edge::Group, None) => Ok(Offsets::new()),
            (Edge::Offsets(given), _) => Ok(partitions
                .iter()
                .filter_map(|p| Some((*p, *given.get(p)?)))
                .collect()),
        }
    }

    async fn starts(&self) -> Result<Offsets, Error> {
        let fallbacks = match &self.reading.begin {
            Edge::Offsets(_) => vec![Edge::Group, Edge::At(At::Earliest)],
            _ => Vec::from_iter(self.reading.reset.map(Edge::At)),
        };
        let mut starts = self.offsets(&self.reading.begin).await?;
        for edge in fallbacks {
            if starts.len() < self.partitions.len() {
                for (partition, offset) in self.offsets(&edge).await? {
                    starts.entry(partition).or_insert(offset);
                }
            }
        }
        match self
            .partitions
            .iter()
            .find(|partition| !starts.contains_key(*partition))
        {
            None => Ok(starts),
            Some(partition) => Err(Error::Settings(format!(
                "group '{}' has committed no offset of '{}', partition {partition}; say where to begin with \
                 'scan.startup.mode' = 'earliest-offset' or 'latest-offset', or set 'properties.auto.offset.reset'",
                self.reading.group.as_deref().unwrap_or_default(),
                self.topic
            ))),
        }
    }

    /// Takes the offsets that an earlier attempt has left in the group, and leaves the others there.
    async fn keep(&self, group: &str, starts: &mut Offsets) -> Result<(), Error> {
        let cluster = self.cluster.with_patience(GROUP_PATIENCE);
        starts.extend(cluster.committed(group, self.topic, &self.partitions).await?);
        cluster.commit(group, self.topic, starts).await
    }
}
