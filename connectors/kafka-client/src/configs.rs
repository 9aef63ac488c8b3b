//! Settings of topics and brokers that decide which records they accept and keep. Reading them needs the right
//! `DescribeConfigs`, which clients often lack, so each is optional.

use crate::cluster::{KafkaCluster, TopicMetadata, text};
use kafka_protocol::messages::DescribeConfigsRequest;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use std::collections::BTreeMap;
use std::time::Duration;

const TOPIC: i8 = 2;
const BROKER: i8 = 4;
/// A writer does not wait longer for what it can do without.
const TIMEOUT: Duration = Duration::from_secs(5);

/// What is known of a topic's limits.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TopicConfig {
    /// `max.message.bytes`: the largest batch, after compression.
    pub batch_bytes_max: Option<usize>,
    /// `socket.request.max.bytes` of one of its leaders, which closes the connection at a larger request.
    pub request_bytes_max: Option<usize>,
    /// `cleanup.policy` has `compact`: records need a key.
    pub is_compacted: Option<bool>,
    /// `delete.retention.ms`: for how long compaction keeps a tombstone at least.
    pub delete_retention_ms: Option<u64>,
}

fn resource(kind: i8, name: &str, keys: &[&str]) -> DescribeConfigsResource {
    DescribeConfigsResource::default()
        .with_resource_type(kind)
        .with_resource_name(text(name))
        .with_configuration_keys(Some(keys.iter().map(|key| text(key)).collect()))
}

impl KafkaCluster {
    /// Asks a leader of the topic.
    pub async fn topic_config(&self, topic: &TopicMetadata) -> TopicConfig {
        let asked = tokio::time::timeout(TIMEOUT, self.describe(topic)).await;
        let values = asked.ok().flatten().unwrap_or_default();
        let number = |name: &str| values.get(name)?.parse().ok();
        TopicConfig {
            batch_bytes_max: number("max.message.bytes"),
            request_bytes_max: number("socket.request.max.bytes"),
            is_compacted: values
                .get("cleanup.policy")
                .map(|policy| policy.contains("compact")),
            delete_retention_ms: values.get("delete.retention.ms").and_then(|ms| ms.parse().ok()),
        }
    }

    /// A broker's `auto.create.topics.enable`, if the client may read it.
    pub async fn creates_topics(&self) -> Option<bool> {
        let key = "auto.create.topics.enable";
        let broker = *self.brokers().first()?;
        let asked = self.ask_configs(broker, vec![resource(BROKER, &broker.to_string(), &[key])]);
        let values = tokio::time::timeout(TIMEOUT, asked).await.ok()??;
        values.get(key)?.parse().ok()
    }

    async fn describe(&self, topic: &TopicMetadata) -> Option<BTreeMap<String, String>> {
        let leader = topic
            .partitions
            .iter()
            .map(|p| p.leader)
            .find(|leader| *leader >= 0)?;
        let resources = vec![
            resource(
                TOPIC,
                &topic.name,
                &["max.message.bytes", "cleanup.policy", "delete.retention.ms"],
            ),
            resource(BROKER, &leader.to_string(), &["socket.request.max.bytes"]),
        ];
        self.ask_configs(leader, resources).await
    }

    async fn ask_configs(
        &self,
        broker: i32,
        resources: Vec<DescribeConfigsResource>,
    ) -> Option<BTreeMap<String, String>> {
        let request = DescribeConfigsRequest::default().with_resources(resources);
        let response = self
            .request_broker(broker, &request, 4, Duration::ZERO)
            .await
            .ok()?;
        let configs = response.results.into_iter().flat_map(|result| result.configs);
        let values = configs.filter_map(|config| Some((config.name.to_string(), config.value?.to_string())));
        Some(values.collect())
    }
}
