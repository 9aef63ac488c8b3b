//! A broker with one topic, for what a real one cannot be made to do on request: lose records, throttle, fail.

use bytes::{Bytes, BytesMut};
use holdfast_kafka_client::{BatchBuilder, Compression, ResponseError, TopicId, batches};
use kafka_protocol::messages::api_versions_response::ApiVersion;
use kafka_protocol::messages::describe_configs_response::{
    DescribeConfigsResourceResult, DescribeConfigsResult,
};
use kafka_protocol::messages::fetch_response::{FetchableTopicResponse, PartitionData};
use kafka_protocol::messages::list_offsets_response::{
    ListOffsetsPartitionResponse, ListOffsetsTopicResponse,
};
use kafka_protocol::messages::metadata_response::{
    MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
};
use kafka_protocol::messages::offset_for_leader_epoch_response::{
    EpochEndOffset, OffsetForLeaderTopicResult,
};
use kafka_protocol::messages::produce_response::{PartitionProduceResponse, TopicProduceResponse};
use kafka_protocol::messages::{
    ApiKey, ApiVersionsRequest, ApiVersionsResponse, DescribeConfigsRequest, DescribeConfigsResponse,
    FetchRequest, FetchResponse, FindCoordinatorRequest, FindCoordinatorResponse, InitProducerIdRequest,
    InitProducerIdResponse, ListOffsetsRequest, ListOffsetsResponse, MetadataRequest, MetadataResponse,
    OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse, ProduceRequest, ProduceResponse,
    RequestHeader, ResponseHeader, TopicName,
};
use kafka_protocol::protocol::{
    Encodable, HeaderVersion, Request, StrBytes, decode_request_header_from_buffer,
};
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

const APIS: [(ApiKey, i16); 8] = [
    (ApiKey::FindCoordinator, 3),
    (ApiKey::DescribeConfigs, 4),
    (ApiKey::Metadata, 12),
    (ApiKey::ListOffsets, 7),
    (ApiKey::Fetch, 13),
    (ApiKey::OffsetForLeaderEpoch, 4),
    (ApiKey::InitProducerId, 4),
    (ApiKey::Produce, 11),
];

#[derive(Clone)]
pub(super) struct Stored {
    pub(super) epoch: i32,
    pub(super) key: Option<Vec<u8>>,
    /// Empty in a tombstone.
    pub(super) value: Vec<u8>,
    /// Compaction has removed it.
    pub(super) is_removed: bool,
}

#[derive(Clone, Default)]
pub(super) struct Log {
    pub(super) records: Vec<Stored>,
    /// The records before this offset are deleted.
    pub(super) start: i64,
    /// The first offset of an open transaction.
    pub(super) open_from: Option<i64>,
    /// The writer's epoch and its next sequence number.
    pub(super) producer: Option<(i16, i32)>,
}

impl Log {
    /// The end for a request's isolation level.
    fn end(&self, isolation_level: i8) -> i64 {
        const READ_COMMITTED: i8 = 1;
        let stable = self.open_from.filter(|_| isolation_level == READ_COMMITTED);
        stable.unwrap_or(self.records.len() as i64)
    }
}

#[derive(Default)]
pub(super) struct State {
    name: String,
    port: u16,
    pub(super) cluster: u32,
    pub(super) id: u128,
    pub(super) epoch: i32,
    /// Empty if the topic is deleted.
    pub(super) logs: Vec<Log>,
    /// The next fetches are answered with these errors, and after them so many are throttled.
    pub(super) fetch_errors: Vec<ResponseError>,
    pub(super) throttled: u32,
    pub(super) fetches: u32,
    /// So many of the next fetches end their connections.
    pub(super) dropped_fetches: u32,
    /// While there are any, fetch sessions are granted, and each is ended with one of these errors at its next request.
    pub(super) session_errors: Vec<ResponseError>,
    /// The next request for the end is answered by a broker that has missed an election, and whose log ends here.
    pub(super) stale_end: Option<i64>,
    pub(super) produce_error: Option<ResponseError>,
    pub(super) batch_bytes_max: Option<usize>,
    pub(super) largest_request: usize,
    /// `None` if the client may not read it.
    pub(super) cleanup_policy: Option<&'static str>,
    pub(super) delete_retention_ms: Option<&'static str>,
}

pub(super) struct Mock(Arc<Mutex<State>>);

impl Mock {
    pub(super) fn start(name: &str, partitions: usize) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let state = Arc::new(Mutex::new(State {
            name: name.to_owned(),
            port: listener.local_addr().unwrap().port(),
            id: 1,
            logs: vec![Log::default(); partitions],
            ..State::default()
        }));
        let shared = state.clone();
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let state = shared.clone();
                std::thread::spawn(move || serve(stream, &state));
            }
        });
        Self(state)
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap()
    }

    pub(super) fn address(&self) -> String {
        format!("127.0.0.1:{}", self.state().port)
    }

    /// A bootstrap address that is retired after its first connection.
    pub(super) fn address_for_one_connection(&self) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let state = self.0.clone();
        std::thread::spawn(move || {
            let (first, _) = listener.accept().unwrap();
            std::thread::spawn(move || serve(first, &state));
            listener.incoming().for_each(drop);
        });
        address
    }
}

fn serve(mut stream: TcpStream, state: &Mutex<State>) -> std::io::Result<()> {
    loop {
        let mut length = [0; 4];
        stream.read_exact(&mut length)?;
        let mut request = vec![0; u32::from_be_bytes(length) as usize];
        stream.read_exact(&mut request)?;
        let mut body = Bytes::from(request);
        let bytes = body.len();
        let header = decode_request_header_from_buffer(&mut body).unwrap();
        let key = ApiKey::try_from(header.request_api_key).unwrap();
        if key == ApiKey::Fetch {
            std::thread::sleep(Duration::from_millis(10));
        }
        let mut state = state.lock().unwrap();
        if key == ApiKey::Fetch && state.dropped_fetches > 0 {
            state.dropped_fetches -= 1;
            return Ok(());
        }
        state.largest_request = state.largest_request.max(bytes);
        let response = match key {
            ApiKey::ApiVersions => respond(&header, body, |_: &ApiVersionsRequest| {
                let api = |(key, max)| {
                    ApiVersion::default()
                        .with_api_key(key as i16)
                        .with_max_version(max)
                };
                ApiVersionsResponse::default().with_api_keys(APIS.map(api).to_vec())
            }),
            ApiKey::InitProducerId => respond(&header, body, |_: &InitProducerIdRequest| {
                InitProducerIdResponse::default().with_producer_id(1.into())
            }),
            ApiKey::FindCoordinator => respond(&header, body, |_: &FindCoordinatorRequest| {
                FindCoordinatorResponse::default()
                    .with_error_code(ResponseError::GroupAuthorizationFailed.code())
            }),
            ApiKey::Metadata => respond(&header, body, |_: &MetadataRequest| state.metadata()),
            ApiKey::DescribeConfigs => respond(&header, body, |_: &DescribeConfigsRequest| state.configs()),
            ApiKey::ListOffsets => respond(&header, body, |request| state.offsets(request)),
            ApiKey::OffsetForLeaderEpoch => respond(&header, body, |request| state.epoch_ends(request)),
            ApiKey::Fetch => respond(&header, body, |request| state.fetch(request)),
            _ => respond(&header, body, |request| state.produce(request)),
        };
        drop(state);
        stream.write_all(&[&(response.len() as u32).to_be_bytes()[..], &response].concat())?;
    }
}

fn respond<R: Request>(
    header: &RequestHeader,
    mut body: Bytes,
    answer: impl FnOnce(&R) -> R::Response,
) -> BytesMut {
    let version = header.request_api_version;
    let mut out = BytesMut::new();
    let response_header = ResponseHeader::default().with_correlation_id(header.correlation_id);
    response_header
        .encode(&mut out, R::Response::header_version(version))
        .unwrap();
    answer(&R::decode(&mut body, version).unwrap())
        .encode(&mut out, version)
        .unwrap();
    out
}

fn code(error: Option<ResponseError>) -> i16 {
    error.map_or(0, |error| error.code())
}

impl State {
    fn configs(&self) -> DescribeConfigsResponse {
        let setting = |name, value: Option<&'static str>| {
            let result = DescribeConfigsResourceResult::default().with_name(StrBytes::from_static_str(name));
            Some(result.with_value(Some(StrBytes::from_static_str(value?))))
        };
        let policy = setting("cleanup.policy", self.cleanup_policy);
        let retention = setting("delete.retention.ms", self.delete_retention_ms);
        let error = policy
            .is_none()
            .then_some(ResponseError::TopicAuthorizationFailed);
        let result = DescribeConfigsResult::default()
            .with_error_code(code(error))
            .with_configs(policy.into_iter().chain(retention).collect());
        DescribeConfigsResponse::default().with_results(vec![result])
    }

    /// Appends JSON records with these ids.
    pub(super) fn append(&mut self, partition: usize, ids: impl IntoIterator<Item = i64>) {
        for id in ids {
            self.append_value(partition, &format!(r#"{{"id":{id}}}"#));
        }
    }

    pub(super) fn append_value(&mut self, partition: usize, value: &str) {
        self.logs[partition].records.push(Stored {
            epoch: self.epoch,
            key: Some(b"key".to_vec()),
            value: value.into(),
            is_removed: false,
        });
    }

    pub(super) fn recreate(&mut self, partitions: usize) {
        self.id += 1;
        self.epoch = 0;
        self.logs = vec![Log::default(); partitions];
    }

    /// An unclean leader election.
    pub(super) fn truncate(&mut self, records: usize) {
        self.epoch += 1;
        self.logs[0].records.truncate(records);
    }

    fn name(&self) -> TopicName {
        TopicName(StrBytes::from_string(self.name.clone()))
    }

    fn metadata(&self) -> MetadataResponse {
        let broker = MetadataResponseBroker::default()
            .with_host("127.0.0.1".into())
            .with_port(self.port.into());
        let partitions = (0..self.logs.len() as i32).map(|index| {
            MetadataResponsePartition::default()
                .with_partition_index(index)
                .with_leader_epoch(self.epoch)
        });
        let topic = MetadataResponseTopic::default()
            .with_name(Some(self.name()))
            .with_topic_id(TopicId::from_u128(self.id))
            .with_error_code(code(
                self.logs
                    .is_empty()
                    .then_some(ResponseError::UnknownTopicOrPartition),
            ))
            .with_partitions(partitions.collect());
        MetadataResponse::default()
            .with_cluster_id(Some(StrBytes::from_string(format!("c{}", self.cluster))))
            .with_brokers(vec![broker])
            .with_topics(vec![topic])
    }

    fn offsets(&mut self, request: &ListOffsetsRequest) -> ListOffsetsResponse {
        let asks_for_end = request.topics[0].partitions[0].timestamp == -1;
        let stale_end = self.stale_end.take_if(|_| asks_for_end);
        let partitions = request.topics[0].partitions.iter().map(|asked| {
            let end = self
                .logs
                .get(asked.partition_index as usize)
                .map_or(0, |log| log.end(request.isolation_level));
            let is_fenced = stale_end.is_some() && asked.current_leader_epoch >= 0;
            ListOffsetsPartitionResponse::default()
                .with_partition_index(asked.partition_index)
                .with_error_code(code(is_fenced.then_some(ResponseError::UnknownLeaderEpoch)))
                .with_offset(if asked.timestamp == -2 {
                    self.logs
                        .get(asked.partition_index as usize)
                        .map_or(0, |log| log.start)
                } else {
                    stale_end.unwrap_or(end)
                })
        });
        let topic = ListOffsetsTopicResponse::default().with_name(self.name());
        ListOffsetsResponse::default().with_topics(vec![topic.with_partitions(partitions.collect())])
    }

    fn epoch_ends(&self, request: &OffsetForLeaderEpochRequest) -> OffsetForLeaderEpochResponse {
        let partitions = request.topics[0].partitions.iter().map(|asked| {
            let records = &self.logs[asked.partition as usize].records;
            let end = records.partition_point(|record| record.epoch <= asked.leader_epoch);
            EpochEndOffset::default()
                .with_partition(asked.partition)
                .with_leader_epoch(
                    records[..end]
                        .last()
                        .map_or(asked.leader_epoch, |record| record.epoch),
                )
                .with_end_offset(end as i64)
        });
        let topic = OffsetForLeaderTopicResult::default().with_topic(self.name());
        OffsetForLeaderEpochResponse::default().with_topics(vec![topic.with_partitions(partitions.collect())])
    }

    fn fetch(&mut self, request: &FetchRequest) -> FetchResponse {
        self.fetches += 1;
        if request.session_epoch > 0 || request.topics.is_empty() {
            return FetchResponse::default().with_error_code(code(self.session_errors.pop()));
        }
        let scripted = self.fetch_errors.pop();
        if scripted.is_none() && self.throttled > 0 {
            self.throttled -= 1;
            return FetchResponse::default().with_throttle_time_ms(20);
        }
        let topic_id = request.topics[0].topic_id;
        let partitions = request
            .topics
            .iter()
            .flat_map(|topic| &topic.partitions)
            .map(|asked| {
                let answer = PartitionData::default().with_partition_index(asked.partition);
                let log = self
                    .logs
                    .get(asked.partition as usize)
                    .filter(|_| topic_id.as_u128() == self.id);
                let error = match log {
                    None => Some(ResponseError::UnknownTopicId),
                    Some(_) if asked.current_leader_epoch != self.epoch => {
                        Some(ResponseError::FencedLeaderEpoch)
                    }
                    Some(log) if !(log.start..=log.records.len() as i64).contains(&asked.fetch_offset) => {
                        Some(ResponseError::OffsetOutOfRange)
                    }
                    Some(_) => scripted,
                };
                let Some(log) = log.filter(|_| error.is_none()) else {
                    return answer.with_error_code(code(error));
                };
                let mut bytes = Vec::new();
                for (offset, record) in (0..log.end(request.isolation_level))
                    .zip(&log.records)
                    .skip(asked.fetch_offset as usize)
                {
                    if record.is_removed {
                        continue;
                    }
                    let mut builder = BatchBuilder::default();
                    let value = Some(&record.value[..]).filter(|value| !value.is_empty());
                    builder.push(0, record.key.as_deref(), value, &[]);
                    let mut batch = builder.finish(Compression::None, None).unwrap().to_vec();
                    batch[..8].copy_from_slice(&offset.to_be_bytes());
                    batch[12..16].copy_from_slice(&record.epoch.to_be_bytes());
                    bytes.extend(batch);
                }
                answer
                    .with_high_watermark(log.records.len() as i64)
                    .with_last_stable_offset(log.end(1))
                    .with_records(Some(bytes.into()))
            });
        let topic = FetchableTopicResponse::default().with_topic_id(topic_id);
        FetchResponse::default()
            .with_session_id(i32::from(!self.session_errors.is_empty()))
            .with_responses(vec![topic.with_partitions(partitions.collect())])
    }

    fn produce(&mut self, request: &ProduceRequest) -> ProduceResponse {
        let topic = TopicProduceResponse::default().with_name(self.name());
        let partitions = request.topic_data[0].partition_data.iter().map(|data| {
            let end = self
                .logs
                .get(data.index as usize)
                .map_or(0, |log| log.records.len());
            let error = self
                .write(data.index as usize, data.records.as_ref().unwrap())
                .err();
            PartitionProduceResponse::default()
                .with_index(data.index)
                .with_base_offset(end as i64)
                .with_error_code(code(error))
        });
        ProduceResponse::default().with_responses(vec![topic.with_partition_responses(partitions.collect())])
    }

    fn write(&mut self, partition: usize, bytes: &Bytes) -> Result<(), ResponseError> {
        self.produce_error.map_or(Ok(()), Err)?;
        if self.batch_bytes_max.is_some_and(|max| bytes.len() > max) {
            return Err(ResponseError::MessageTooLarge);
        }
        let producer_epoch = i16::from_be_bytes(bytes[51..53].try_into().unwrap());
        let sequence = i32::from_be_bytes(bytes[53..57].try_into().unwrap());
        let log = &mut self.logs[partition];
        let known = log.producer.filter(|(epoch, _)| *epoch == producer_epoch);
        if sequence != known.map_or(0, |(_, next)| next) {
            return Err(known.map_or(ResponseError::UnknownProducerId, |_| {
                ResponseError::OutOfOrderSequenceNumber
            }));
        }
        let mut batch = batches(bytes).next().unwrap().unwrap();
        batch.unpack().unwrap();
        log.producer = Some((producer_epoch, sequence + batch.len() as i32));
        let mut at = 0;
        while let Some((record, next)) = batch.record(at).unwrap() {
            log.records.push(Stored {
                epoch: self.epoch,
                key: record.key.map(<[u8]>::to_vec),
                value: record.value.unwrap_or_default().to_vec(),
                is_removed: false,
            });
            at = next;
        }
        Ok(())
    }
}
