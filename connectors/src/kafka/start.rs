//! Which partitions there are, and where reading begins and ends when a job has no checkpoint.

use super::position::{Place, Position};
use super::source::{Edge, Reading};
use super::table::Topics;
use holdfast_dataflow::connector::SourceContext;
use holdfast_kafka::{At, Cluster, Committed, Error, Topic};
use std::collections::BTreeMap;
use std::time::Duration;

/// For a group's coordinator: a new cluster makes the topic of offsets when the first group is asked for.
const GROUP_PATIENCE: Duration = Duration::from_secs(20);

/// By partition.
type Offsets = BTreeMap<i32, Committed>;

/// The table's topics that exist.
async fn discover(cluster: &Cluster, topics: &Topics) -> Result<Vec<Topic>, Error> {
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

/// How a subtask without a checkpoint begins.
#[derive(Default)]
pub(super) struct Beginning {
    pub(super) positions: Vec<(Place, Position)>,
    /// See [`holdfast_dataflow::connector::SourceReader::continued_from`].
    pub(super) continued_from: Option<String>,
}

/// A subtask's partitions with their first positions.
pub(super) async fn positions(
    cluster: &Cluster,
    reading: &Reading,
    context: &SourceContext,
) -> Result<Beginning, Error> {
    let topics = cluster
        .patiently(async || discover(cluster, &reading.topics).await)
        .await?;
    if let Some(missing) = missing(&reading.topics, &topics).filter(|_| reading.end.is_some()) {
        return Err(Error::Settings(format!(
            "{missing}, and a table with 'scan.bounded.mode' does not wait for it"
        )));
    }
    let mut beginning = Beginning::default();
    for topic in &topics {
        let places = own_places(topic, context);
        if places.is_empty() {
            continue;
        }
        let asking = Asking {
            cluster,
            reading,
            topic,
            partitions: places.iter().map(|p| p.partition).collect(),
        };
        let mut starts = asking.offsets(&reading.begin).await?;
        if let (Edge::Group, Some(group)) = (&reading.begin, &reading.group)
            && let Some((partition, start)) = starts.iter().find(|(_, start)| start.offset > 0)
        {
            beginning.continued_from = Some(format!(
                "topic '{}', partition {partition} starts at offset {} of group '{group}'; \
                 'scan.startup.mode' = 'earliest-offset' rebuilds the state",
                topic.name, start.offset
            ));
        }
        asking.complete(&mut starts).await?;
        if let Some(group) = keeper(reading, context) {
            match asking.keep(&group, &mut starts).await {
                // Flink needs no right to such a group, so its scripts must run without one.
                Err(error @ Error::Refused { .. }) => {
                    let what = "topics whose start moves if the job restarts before its first checkpoint";
                    context.notes.report(what, 1, || error.to_string());
                }
                other => other?,
            }
        }
        let stops = match &reading.end {
            Some(end) => Some(asking.offsets(end).await?),
            None => None,
        };
        for place in places {
            let start = starts
                .get(&place.partition)
                .copied()
                .unwrap_or(Committed::from(0));
            let partition = topic.partitions.iter().find(|p| p.index == place.partition);
            let current_epoch = partition.and_then(|p| p.leader_epoch);
            // As in Flink a partition without an end is not read.
            let stop = stops.as_ref().map_or(i64::MAX, |stops| {
                stops.get(&place.partition).map_or(0, |stop| stop.offset)
            });
            let position = Position {
                topic_id: topic.id,
                // Offsets that were copied from another cluster may have its epochs.
                epoch: start.leader_epoch.filter(|epoch| Some(*epoch) <= current_epoch),
                ..Position::new(start.offset, stop)
            };
            beginning.positions.push((place, position));
        }
    }
    Ok(beginning)
}

/// Questions about some partitions of one topic.
struct Asking<'a> {
    cluster: &'a Cluster,
    reading: &'a Reading,
    topic: &'a Topic,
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
                let offsets = cluster
                    .offsets(&topic.name, partitions, *at, reading.committed_only)
                    .await?;
                Ok(offsets
                    .into_iter()
                    .map(|(partition, offset)| (partition, offset.into()))
                    .collect())
            }
            (Edge::Group, Some(group)) => {
                let cluster = cluster.with_patience(GROUP_PATIENCE);
                let mut offsets = cluster.committed(group, &topic.name, partitions).await?;
                // Kafka deletes a topic's offsets with it, but a commit may arrive after that.
                let is_stale = |c: &Committed| c.topic_id.zip(topic.id).is_some_and(|(of, id)| of != id);
                if offsets.values().any(is_stale) {
                    let oldest = cluster
                        .offsets(&topic.name, partitions, At::Earliest, false)
                        .await?;
                    for (partition, committed) in offsets.iter_mut().filter(|(_, c)| is_stale(c)) {
                        *committed = oldest.get(partition).copied().unwrap_or(0).into();
                    }
                }
                Ok(offsets)
            }
            (Edge::Group, None) => Ok(Offsets::new()),
            (Edge::Offsets(given), _) => Ok(partitions
                .iter()
                .filter_map(|p| Some((*p, Committed::from(*given.get(p)?))))
                .collect()),
        }
    }

    /// Adds the partitions that the startup mode says nothing about.
    async fn complete(&self, starts: &mut Offsets) -> Result<(), Error> {
        let fallbacks = match &self.reading.begin {
            Edge::Offsets(_) => vec![Edge::Group, Edge::At(At::Earliest)],
            _ => Vec::from_iter(self.reading.reset.map(Edge::At)),
        };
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
            None => Ok(()),
            Some(partition) => Err(Error::Settings(format!(
                "group '{}' has committed no offset of '{}', partition {partition}; say where to begin with \
                 'scan.startup.mode' = 'earliest-offset' or 'latest-offset', or set 'properties.auto.offset.reset'",
                self.reading.group.as_deref().unwrap_or_default(),
                self.topic.name
            ))),
        }
    }

    /// Takes the offsets that an earlier attempt has left in the group, and leaves the others there.
    async fn keep(&self, group: &str, starts: &mut Offsets) -> Result<(), Error> {
        let cluster = self.cluster.with_patience(GROUP_PATIENCE);
        starts.extend(
            cluster
                .committed(group, &self.topic.name, &self.partitions)
                .await?,
        );
        cluster.commit(group, &self.topic.name, starts).await
    }
}
