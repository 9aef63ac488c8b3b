//! Opens a table's topics without creating one, and without a producer or a transaction that could fence a running job.

use super::errors;
use super::source::{OffsetSpec, SourceConfig};
use super::start::discover;
use super::table::Topics;
use holdfast_dataflow::graph::TableSpec;
use holdfast_dataflow::table_check::{CHECK_REQUEST_TIMEOUT, CheckResult, TableFinding};
use holdfast_kafka_client::{At, ClientSettings, Error, KafkaCluster, TopicMetadata};
use std::sync::Arc;
use std::time::Duration;

/// An election of a partition's leader ends within it, and a wrong address is still reported soon.
const RETRY_TIMEOUT: Duration = Duration::from_secs(2);
const DEADLINE: Duration = CHECK_REQUEST_TIMEOUT.saturating_mul(2);

/// What the check of a table leaves out. Its format asks a schema registry only about a record.
pub(super) fn unchecked_registry(table: &TableSpec) -> Option<TableFinding> {
    let is_registry = |key: &&String| key.contains("-confluent.") && key.ends_with("url");
    let key = table.options.keys().find(is_registry)?;
    Some(TableFinding::unchecked(format!(
        "the schema registry in '{key}' is not asked"
    )))
}

fn missing<'a>(names: &'a [String], found: &[TopicMetadata]) -> Vec<&'a String> {
    let is_missing = |name: &&String| found.iter().all(|topic| topic.name != **name);
    names.iter().filter(is_missing).collect()
}

/// See [`holdfast_dataflow::connector::Source::check`].
pub(super) fn source(reading: &Arc<SourceConfig>) -> CheckResult {
    let cluster = KafkaCluster::new(reading.settings.clone(), RETRY_TIMEOUT);
    let reading = Arc::clone(reading);
    errors::wait(DEADLINE, move || async move {
        ask_as_source(&cluster, &reading).await
    })
}

async fn ask_as_source(cluster: &KafkaCluster, reading: &SourceConfig) -> Result<Vec<TableFinding>, Error> {
    let topics = cluster
        .with_retries(async || discover(cluster, &reading.topics).await)
        .await?;
    let mut findings = Vec::new();
    match &reading.topics {
        Topics::Named(names) => findings.extend(missing(names, &topics).into_iter().map(|name| {
            TableFinding::error(format!(
                "Kafka has no topic '{name}'; correct the option 'topic', or create the topic"
            ))
        })),
        Topics::Pattern(_) if topics.is_empty() => {
            findings.push(TableFinding::error(
                "Kafka has no topic that matches 'topic-pattern'",
            ));
        }
        Topics::Pattern(_) => {}
    }
    let needed_group =
        (reading.group.as_ref()).filter(|_| reading.begin == OffsetSpec::Group && reading.reset.is_none());
    for topic in &topics {
        let partitions: Vec<i32> = topic.partitions.iter().map(|partition| partition.index).collect();
        // The partitions' leaders answer this, at the addresses that they advertise.
        cluster
            .offsets(&topic.name, &partitions, At::Latest, false)
            .await?;
        let Some(group) = needed_group else { continue };
        let patient = cluster.with_retry_timeout(CHECK_REQUEST_TIMEOUT);
        if patient.committed(group, &topic.name, &partitions).await?.len() < partitions.len() {
            findings.push(TableFinding::warning(format!(
                "the group '{group}' has no offset for a partition of '{}', so a job without state fails; set \
                 'properties.auto.offset.reset' or 'scan.startup.mode'",
                topic.name
            )));
        }
    }
    Ok(findings)
}

/// See [`holdfast_dataflow::connector::Sink::check`]. The rows of a sink with a pattern name their topics.
pub(super) fn sink(settings: &Arc<ClientSettings>, topics: &Topics) -> CheckResult {
    let cluster = KafkaCluster::new(Arc::clone(settings), RETRY_TIMEOUT);
    let names = match topics {
        Topics::Named(names) => names.clone(),
        Topics::Pattern(_) => Vec::new(),
    };
    errors::wait(DEADLINE, move || async move {
        let found = cluster
            .with_retries(async || cluster.topics(Some(&names), false).await)
            .await?;
        let missing = missing(&names, &found);
        if missing.is_empty() {
            return Ok(Vec::new());
        }
        let creates_topics = cluster.creates_topics().await;
        let finding = |name: &String| match creates_topics {
            Some(true) => {
                TableFinding::warning(format!("Kafka has no topic '{name}'; the job would create it"))
            }
            Some(false) => TableFinding::error(format!(
                "Kafka has no topic '{name}' and does not create topics automatically; create it"
            )),
            None => TableFinding::warning(format!(
                "Kafka has no topic '{name}'; the job is blocked unless the brokers have auto.create.topics.enable"
            )),
        };
        Ok(missing.into_iter().map(finding).collect())
    })
}
