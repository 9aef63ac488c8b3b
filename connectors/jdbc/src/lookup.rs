//! Lookup joins: the slot thread deduplicates a batch's keys and checks the cache, and a task queries the database for the
//! misses.

use super::cache::{Cache, CacheRule};
use super::source::JdbcSource;
use super::{decode, encode};
use arrow::array::{Array, ArrayRef};
use holdfast_common::clock::SharedClock;
use holdfast_dataflow::connector::{ConnectorError, Lookup, LookupContext, LookupResult};
use holdfast_dataflow::options::Options;
use holdfast_sql_client::{Error, LookupClient, SqlDialect, TableLocation, TextRows};
use std::collections::HashMap;
use std::sync::Arc;
use tokio::sync::mpsc::error::TryRecvError;
use tokio::sync::{mpsc, watch};
use tokio_util::task::AbortOnDropHandle;

/// The options `lookup.*`.
#[derive(Clone, Copy)]
pub(super) struct LookupOptions {
    cache: Option<CacheRule>,
    retries_max: u32,
}

impl LookupOptions {
    pub(super) fn new(options: &Options<'_>) -> Result<Self, ConnectorError> {
        Ok(Self {
            cache: CacheRule::new(options)?,
            retries_max: options.value("lookup.max-retries")?.unwrap_or(3),
        })
    }
}

/// Appends a value of a key. Equal values have the same text.
fn key_text(out: &mut Vec<u8>, column: &dyn Array, row: usize, dialect: SqlDialect) -> std::io::Result<()> {
    let start = out.len();
    encode::value(out, column, row, dialect)?;
    if column.data_type().is_floating() && &out[start..] == b"-0.0" {
        out.remove(start);
    }
    Ok(())
}

/// A batch whose keys are being looked up.
#[derive(Default)]
struct LookupRequest {
    /// Of each row the number of its key; `None` if that has a NULL.
    numbers: Vec<Option<usize>>,
    /// The rows of each different key, as far as they are known.
    known: Vec<Option<Arc<TextRows>>>,
    /// The keys that the database is asked for, with their numbers.
    missing: Vec<(usize, Arc<[u8]>)>,
}

pub(super) struct JdbcLookup {
    source: JdbcSource,
    cache: Option<Cache>,
    clock: SharedClock,
    request: Option<LookupRequest>,
    /// One question at a time bounds both.
    keys: mpsc::UnboundedSender<TextRows>,
    answers: mpsc::UnboundedReceiver<Result<Vec<TextRows>, Error>>,
    /// The table that the answers are from.
    location: watch::Receiver<Option<TableLocation>>,
    _task: AbortOnDropHandle<()>,
}

impl JdbcLookup {
    pub(super) fn new(
        source: JdbcSource,
        options: LookupOptions,
        key: &[usize],
        context: LookupContext,
    ) -> Self {
        let (keys, mut requested) = mpsc::unbounded_channel();
        let (answer, answers) = mpsc::unbounded_channel();
        let (table, columns, key) = (source.table.clone(), source.columns.clone(), key.to_vec());
        let first_location = context.restored.as_deref().and_then(TableLocation::decode);
        let (located, location) = watch::channel(first_location.clone());
        let task = holdfast_runtime::io_pool::spawn_owned(move || async move {
            let reply = |result| {
                // A subtask that is gone ends this task too.
                let _ = answer.send(result);
                context.wake.wake();
            };
            let dialect = table.remote.database.dialect;
            let normalize_key = |column: usize, stored: &[u8]| {
                let value =
                    decode::column(&[Some(stored)], table.schema.field(column).data_type(), dialect).ok()?;
                let mut text = Vec::new();
                key_text(&mut text, &value, 0, dialect).ok().map(|()| text)
            };
            let work = async {
                let mut client = LookupClient::open(
                    &table.remote,
                    &key,
                    &columns,
                    &normalize_key,
                    options.retries_max,
                    first_location,
                )
                .await?;
                while let Some(keys) = requested.recv().await {
                    let found = client.find(&keys).await?;
                    located.send_replace(client.location().cloned());
                    reply(Ok(found));
                }
                Ok(())
            };
            work.await.unwrap_or_else(|error| reply(Err(error)));
        });
        Self {
            source,
            cache: options.cache.map(Cache::new),
            clock: context.clock,
            request: None,
            keys,
            answers,
            location,
            _task: task,
        }
    }

    fn found(&self, request: &LookupRequest) -> Result<LookupResult, ConnectorError> {
        let (mut all, mut ranges) = (TextRows::new(self.source.columns.len()), Vec::new());
        for rows in request.known.iter().flatten() {
            let first = all.count();
            (0..rows.count())
                .flat_map(|row| rows.row(row))
                .for_each(|value| all.push(value));
            ranges.push(first..all.count());
        }
        let range = |number: &Option<usize>| number.map_or(0..0, |number| ranges[number].clone());
        Ok(LookupResult {
            rows: self.source.batch(&all)?,
            ranges: request.numbers.iter().map(range).collect(),
        })
    }
}

impl Lookup for JdbcLookup {
    fn request(&mut self, keys: &[ArrayRef]) -> Result<(), ConnectorError> {
        let (table, now_ms) = (&self.source.table, self.clock.now_ms());
        let (mut request, mut requested) = (LookupRequest::default(), TextRows::new(keys.len()));
        let mut numbers: HashMap<Arc<[u8]>, usize> = HashMap::new();
        // A key is the texts of its values, followed by their offsets.
        let (mut key, mut texts) = (Vec::new(), Vec::new());
        for row in 0..keys.first().map_or(0, |column| column.len()) {
            if keys.iter().any(|column| column.is_null(row)) {
                request.numbers.push(None);
                continue;
            }
            key.clear();
            texts.clear();
            for column in keys {
                let begin = key.len();
                key_text(&mut key, column, row, table.remote.database.dialect)
                    .map_err(|e| ConnectorError::data(format!("{table}: {e}")).caused_by(e))?;
                texts.push(begin..key.len());
            }
            key.extend(texts.iter().skip(1).flat_map(|text| text.start.to_le_bytes()));
            let number = numbers.get(key.as_slice()).copied().unwrap_or_else(|| {
                let (number, key) = (request.known.len(), Arc::<[u8]>::from(key.as_slice()));
                let cached = self.cache.as_mut().and_then(|cache| cache.get(&key, now_ms));
                if cached.is_none() {
                    texts
                        .iter()
                        .for_each(|text| requested.push(Some(&key[text.clone()])));
                    request.missing.push((number, key.clone()));
                }
                request.known.push(cached);
                numbers.insert(key, number);
                number
            });
            request.numbers.push(Some(number));
        }
        if !request.missing.is_empty() {
            // A task that has ended has left its reason among the answers.
            let _ = self.keys.send(requested);
        }
        self.request = Some(request);
        Ok(())
    }

    fn poll_result(&mut self) -> Result<Option<LookupResult>, ConnectorError> {
        let answer = match self.answers.try_recv() {
            Ok(answer) => answer.map_err(|error| self.source.table.failed(&error))?,
            Err(TryRecvError::Empty) => Vec::new(),
            Err(TryRecvError::Disconnected) => return Err(self.source.table.ended()),
        };
        let is_answered = |request: &mut LookupRequest| request.missing.len() == answer.len();
        let Some(mut request) = self.request.take_if(is_answered) else {
            return Ok(None);
        };
        let now_ms = self.clock.now_ms();
        for ((number, key), rows) in request.missing.drain(..).zip(answer) {
            let rows = Arc::new(rows);
            if let Some(cache) = &mut self.cache {
                cache.put(key, rows.clone(), now_ms);
            }
            request.known[number] = Some(rows);
        }
        self.found(&request).map(Some)
    }

    fn state(&self) -> Option<Vec<u8>> {
        self.location.borrow().as_ref().map(TableLocation::encode)
    }
}
