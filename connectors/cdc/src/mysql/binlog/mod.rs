//! Follows the events of a binlog: its transactions, its position, and the statements that alter tables. Pure.

mod ddl;
mod indirect;
#[cfg(test)]
mod tests;
mod xa;

pub(super) use indirect::CatalogQuestion;

use super::cascades::CascadingKeys;
use super::gtid::Gtid;
use super::layout::{BinlogLayout, BinlogLayouts};
use super::look_ahead::LaterStatement;
use super::payload::TransactionPayload;
use super::query_event::{self, QueryEvent};
use super::rows_event::{BinlogServer, BinlogTable, RowsEventCursor, TableMapEvent};
use super::statement::{self, BinlogStatement};
use super::transaction::{HeldEvent, HeldTransaction};
use super::visibility::BinlogTransaction;
use crate::bytes::LogBytes;
use crate::core::error::{CdcError, CdcResult, START_AGAIN};
use crate::core::log::{ChangeLogEvent, LoggedChange, RowOperation, UnloggedEffect};
use crate::core::shape::SourceTableName;
use crate::core::table::CdcTable;
use crate::position::{BinlogMark, BinlogPosition, file_number};
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;
use xa::XaTransactions;

const HEADER_BYTES: usize = 19;
const CHECKSUM_BYTES: usize = 4;
/// The server gives a table a new id each time it opens it.
const TABLE_MAPS_MAX: usize = 16_384;

/// The codes of the events that matter.
mod code {
    pub(super) const ROTATE: u8 = 4;
    pub(super) const FORMAT_DESCRIPTION: u8 = 15;
    pub(super) const XID: u8 = 16;
    pub(super) const TABLE_MAP: u8 = 19;
    pub(super) const WRITE_ROWS_V1: u8 = 23;
    pub(super) const UPDATE_ROWS_V1: u8 = 24;
    pub(super) const DELETE_ROWS_V1: u8 = 25;
    pub(super) const INCIDENT: u8 = 26;
    pub(super) const HEARTBEAT: u8 = 27;
    pub(super) const WRITE_ROWS: u8 = 30;
    pub(super) const UPDATE_ROWS: u8 = 31;
    pub(super) const DELETE_ROWS: u8 = 32;
    pub(super) const GTID: u8 = 33;
    pub(super) const ANONYMOUS_GTID: u8 = 34;
    pub(super) const XA_PREPARE: u8 = 38;
    pub(super) const PARTIAL_UPDATE_ROWS: u8 = 39;
    pub(super) const TRANSACTION_PAYLOAD: u8 = 40;
    pub(super) const TAGGED_GTID: u8 = 42;
    pub(super) const MARIADB_GTID: u8 = 162;
    /// Insertions, updates and deletions, in two versions.
    pub(super) const COMPRESSED_ROWS_FIRST: u8 = 166;
    pub(super) const COMPRESSED_ROWS_LAST: u8 = 171;
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum BinlogTransactionState {
    Outside,
    /// After a GTID: the next statement begins the transaction, or is all of it.
    Announced,
    Open,
    OpenXa,
    /// MariaDB logs a two-phase `ALTER TABLE` when it starts and when it fails, too. That statement comes next.
    UncommittedAlter,
}

/// Why the binlog is read.
pub(super) enum BinlogPurpose {
    Follow,
    /// For the rows of one prepared XA transaction, whose commit another decoder has come to.
    Prepared {
        id: String,
        commit_ms: i64,
    },
    /// For the statements that have changed tables since.
    LookAhead(Vec<LaterStatement>),
}

/// What a table id stands for.
enum MappedTable {
    Ignored(SourceTableName),
    Read(Rc<BinlogTable>),
    Unreadable(SourceTableName, CdcError),
}

impl MappedTable {
    fn name(&self) -> &SourceTableName {
        match self {
            Self::Read(table) => &table.logged.name,
            Self::Ignored(name) | Self::Unreadable(name, _) => name,
        }
    }
}

pub(super) struct BinlogDecoder {
    server: BinlogServer,
    tables: Vec<Arc<CdcTable>>,
    pub purpose: BinlogPurpose,
    /// That of the last boundary.
    pub position: BinlogPosition,
    /// The file number and offset of the last boundary. With GTIDs the server skips ahead from the start of a file, so this may
    /// be before the position.
    pub reached: (u64, u64),
    file: String,
    file_number: u64,
    /// Known from the file's first event on.
    pub file_created_s: Option<u64>,
    /// After the last event.
    offset: u64,
    /// Of the last event that has one.
    pub event_ms: i64,
    checksum_bytes: usize,
    state: BinlogTransactionState,
    gtid: Option<Gtid>,
    /// Of the transaction that has begun last; `None` beyond 4 GiB.
    mark: Option<BinlogMark>,
    /// Whether a transaction has ended whose boundary is not returned yet.
    has_committed: bool,
    layouts: Arc<BinlogLayouts>,
    pub cascading_keys: Arc<CascadingKeys>,
    /// For [`ChangeLogEvent::NeedsCatalog`].
    pub questions: Vec<CatalogQuestion>,
    /// The layouts of the tables that a `RENAME` has just replaced.
    replaced: BTreeMap<SourceTableName, BinlogLayout>,
    /// By table id, each with the event that it was made from.
    mapped: BTreeMap<u64, (Vec<u8>, MappedTable)>,
    /// A table map that waits for the catalog.
    unmapped: Option<(u64, Vec<u8>)>,
    rows: RowsEventCursor,
    held: HeldTransaction,
    /// Whether the server sends the held transaction once more.
    is_rewound: bool,
    xa: XaTransactions,
    /// Whether the last packet has ended its event.
    is_between_events: bool,
    /// The packets so far of a long event, unless it is a compressed transaction.
    joined: Vec<u8>,
    payload: TransactionPayload,
    /// For the job: what has happened, with an example.
    pub warnings: BTreeMap<&'static str, String>,
    events: VecDeque<ChangeLogEvent>,
    pub change: LoggedChange<BinlogTransaction>,
}

fn malformed() -> CdcError {
    CdcError::malformed("binlog event")
}

/// From the flags of MariaDB's GTID event, and what follows them.
fn mariadb_state(mut body: LogBytes<'_>) -> Option<BinlogTransactionState> {
    const STANDALONE: u8 = 1;
    const GROUP_COMMIT_ID: u8 = 2;
    const PREPARED_XA: u8 = 64;
    const COMPLETED_XA: u8 = 128;
    const START_OR_ROLLBACK_ALTER: u8 = 2 | 8;
    let flags = body.byte()?;
    if flags & GROUP_COMMIT_ID != 0 {
        body.take(8)?;
    }
    let extra_flags = body.byte().filter(|_| flags & (PREPARED_XA | COMPLETED_XA) == 0);
    Some(
        if extra_flags.is_some_and(|extra| extra & START_OR_ROLLBACK_ALTER != 0) {
            BinlogTransactionState::UncommittedAlter
        } else if flags & STANDALONE != 0 {
            BinlogTransactionState::Announced
        } else if flags & PREPARED_XA != 0 {
            BinlogTransactionState::OpenXa
        } else {
            BinlogTransactionState::Open
        },
    )
}

/// What follows the flags and the extra data of a rows event. `body` begins with the flags.
fn rows_of(kind: u8, mut body: LogBytes<'_>) -> Option<LogBytes<'_>> {
    body.take(2)?;
    if kind >= code::WRITE_ROWS {
        let extra_bytes = usize::try_from(body.little(2)?).ok()?;
        body.take(extra_bytes.checked_sub(2)?)?;
    }
    Some(body)
}

fn unsupported(name: &SourceTableName, how: &str) -> ChangeLogEvent {
    let text = format!("{name} was changed {how}, which is not supported; {START_AGAIN}");
    ChangeLogEvent::Unreadable(name.clone(), CdcError::permanent(text))
}

impl BinlogDecoder {
    pub(super) fn new(server: BinlogServer, tables: Vec<Arc<CdcTable>>, position: BinlogPosition) -> Self {
        let reached = if position.gtids.is_some() {
            (0, 0)
        } else {
            position.coordinates()
        };
        Self {
            checksum_bytes: if server.has_checksums { CHECKSUM_BYTES } else { 0 },
            server,
            tables,
            purpose: BinlogPurpose::Follow,
            reached,
            file: position.file.clone(),
            file_number: reached.0,
            file_created_s: None,
            offset: reached.1,
            event_ms: 0,
            state: BinlogTransactionState::Outside,
            gtid: None,
            mark: None,
            has_committed: false,
            layouts: position.layouts.clone(),
            cascading_keys: position.cascading_keys.clone(),
            questions: Vec::new(),
            replaced: BTreeMap::new(),
            position,
            mapped: BTreeMap::new(),
            unmapped: None,
            rows: RowsEventCursor::default(),
            held: HeldTransaction::default(),
            is_rewound: false,
            xa: XaTransactions::default(),
            is_between_events: true,
            joined: Vec::new(),
            payload: TransactionPayload::default(),
            warnings: BTreeMap::new(),
            events: VecDeque::new(),
            change: LoggedChange::default(),
        }
    }

    /// Answers [`ChangeLogEvent::NeedsRewind`]: the next events come from a new stream that begins at the position.
    pub(super) fn rewind(&mut self) {
        *self = Self {
            held: std::mem::take(&mut self.held),
            is_rewound: true,
            gtid: self.gtid,
            purpose: std::mem::replace(&mut self.purpose, BinlogPurpose::Follow),
            xa: std::mem::take(&mut self.xa),
            change: std::mem::take(&mut self.change),
            ..Self::new(self.server.clone(), self.tables.clone(), self.position.clone())
        };
    }

    /// The file number and the offset after the last event.
    pub(super) fn cursor(&self) -> (u64, u64) {
        (self.file_number, self.offset)
    }

    /// The last boundary, by its offset where possible: for GTIDs the server searches a whole file.
    pub(super) fn last_boundary(&self) -> BinlogPosition {
        let has_offset = self.reached != (0, 0) && u32::try_from(self.reached.1).is_ok();
        let (file, offset, gtids) = match has_offset {
            true => (&self.file, self.reached.1, None),
            false => (
                &self.position.file,
                self.position.offset,
                self.position.gtids.clone(),
            ),
        };
        BinlogPosition {
            file: file.clone(),
            offset,
            gtids,
            ..BinlogPosition::default()
        }
    }

    /// The next event of what was decoded; `None` if [`Self::decode`] must be called.
    pub(super) fn next_event(&mut self) -> CdcResult<Option<ChangeLogEvent>> {
        loop {
            if self.rows.table.is_some() {
                return Ok(Some(ChangeLogEvent::Change(
                    self.rows.read(&mut self.change).ok_or_else(malformed)?,
                )));
            }
            match self.held.pop() {
                Some((
                    HeldEvent::Rows {
                        table,
                        operation,
                        event_ms,
                    },
                    bytes,
                )) => {
                    self.change.commit_ms = event_ms;
                    self.rows
                        .begin(table, operation, LogBytes(bytes))
                        .ok_or_else(malformed)?;
                    continue;
                }
                Some((HeldEvent::UnreadableRows(event) | HeldEvent::Statement(event), _)) => {
                    return Ok(Some(*event));
                }
                None => {}
            }
            if let Some(event) = self.events.pop_front() {
                if matches!(event, ChangeLogEvent::Boundary) {
                    self.pass_boundary();
                }
                return Ok(Some(event));
            }
            if !self.payload.has_input {
                return Ok(None);
            }
            let mut payload = std::mem::take(&mut self.payload);
            if let Some(event) = payload.next_event()? {
                self.dispatch(event)?;
            }
            self.payload = payload;
        }
    }

    fn pass_boundary(&mut self) {
        let has_committed = std::mem::take(&mut self.has_committed);
        if has_committed {
            self.xa.pass_commit(&mut self.position);
            match (&mut self.position.gtids, self.gtid) {
                (Some(gtids), Some(gtid)) => gtids.add(gtid),
                (Some(_), None) => {
                    self.position.gtids = None;
                    let what =
                        "transactions without a GTID, after which the job cannot follow a database failover";
                    self.warnings
                        .insert(what, format!("{}:{}", self.file, self.offset));
                }
                (None, _) => {}
            }
        }
        if has_committed || self.position.gtids.is_none() {
            if self.position.file != self.file || self.position.server != self.server.id {
                self.position.server.clone_from(&self.server.id);
                self.position.file.clone_from(&self.file);
                self.position.file_created_s = self.file_created_s;
                self.position.last_transaction = None;
            }
            if has_committed {
                self.position.last_transaction = self.mark;
            }
            self.position.offset = self.offset;
        }
        let position = &mut self.position;
        if position.file_created_s.is_none()
            && position.file == self.file
            && position.server == self.server.id
        {
            position.file_created_s = self.file_created_s;
        }
        position.layouts = self.layouts.clone();
        position.cascading_keys = self.cascading_keys.clone();
        self.reached = self.cursor();
    }

    fn set_file(&mut self, name: &[u8], offset: u64) {
        let name = String::from_utf8_lossy(name);
        if name != self.file {
            self.file = name.into_owned();
            self.file_created_s = None;
        }
        self.file_number = file_number(&self.file);
        self.offset = offset;
    }

    /// Takes the server's next packet.
    pub(super) fn decode(&mut self, packet: &[u8], ends_event: bool) -> CdcResult<()> {
        let begins_event = std::mem::replace(&mut self.is_between_events, ends_event);
        if begins_event && (ends_event || packet.get(4) == Some(&code::TRANSACTION_PAYLOAD)) {
            return self.decode_event(packet);
        }
        if !begins_event && self.joined.is_empty() {
            self.payload.push(packet);
            return Ok(());
        }
        self.joined.extend_from_slice(packet);
        if !ends_event {
            return Ok(());
        }
        let event = std::mem::take(&mut self.joined);
        self.decode_event(&event)
    }

    /// Of a compressed transaction, `event` may be only the first packet.
    fn decode_event(&mut self, event: &[u8]) -> CdcResult<()> {
        let kind = *event.get(4).ok_or_else(malformed)?;
        if kind == code::FORMAT_DESCRIPTION {
            let algorithm = event.iter().nth_back(CHECKSUM_BYTES);
            self.checksum_bytes = if algorithm == Some(&1) { CHECKSUM_BYTES } else { 0 };
            self.file_created_s = LogBytes(event).little(4);
        }
        let event = match kind {
            code::TRANSACTION_PAYLOAD => event,
            _ => &event[..event.len() - self.checksum_bytes],
        };
        let (header, body) = event.split_at_checked(HEADER_BYTES).ok_or_else(malformed)?;
        let mut end = LogBytes(&header[13..]).little(4).unwrap_or_default();
        let was_outside = self.state == BinlogTransactionState::Outside;
        self.dispatch(event)?;
        if was_outside && (self.state != BinlogTransactionState::Outside || self.has_committed) {
            let length = LogBytes(&header[9..]).little(4).unwrap_or_default();
            let start = end.checked_sub(length).filter(|start| *start >= self.offset);
            self.mark = start.map(|offset| BinlogMark {
                offset,
                checksum: xxhash_rust::xxh3::xxh3_64(event),
            });
        }
        let mut body = LogBytes(body);
        match kind {
            code::ROTATE => {
                let offset = body.little(8).ok_or_else(malformed)?;
                self.set_file(body.0, offset);
                self.state = BinlogTransactionState::Outside;
            }
            code::HEARTBEAT if was_outside => self.set_file(body.0, end),
            code::HEARTBEAT => {}
            _ if was_outside => self.offset = self.offset.max(end),
            _ => {
                // An event has only the lower 32 bits of its offset, and a transaction is never split into two files.
                while end > 0 && end < self.offset {
                    end += 1 << 32;
                }
                self.offset = self.offset.max(end);
            }
        }
        if self.state == BinlogTransactionState::Outside && !self.has_committed {
            self.events.push_back(ChangeLogEvent::Boundary);
        }
        Ok(())
    }

    fn dispatch(&mut self, event: &[u8]) -> CdcResult<()> {
        if event.get(4) == Some(&code::INCIDENT) {
            return Err(CdcError::permanent(format!(
                "the binlog records an incident: the server failed to log some changes; {START_AGAIN}"
            )));
        }
        self.interpret(event).ok_or_else(malformed)
    }

    fn interpret(&mut self, event: &[u8]) -> Option<()> {
        let mut body = LogBytes(event);
        let (epoch_s, kind, server) = (body.little(4)?, body.byte()?, body.little(4)?);
        body.take(10)?;
        if epoch_s > 0 {
            self.event_ms = epoch_s.cast_signed() * 1000;
        }
        match kind {
            code::GTID => self.begin(Some(Gtid::of_event(body)?), BinlogTransactionState::Announced),
            code::TAGGED_GTID => self.begin(
                Some(Gtid::of_tagged_event(body)?),
                BinlogTransactionState::Announced,
            ),
            code::ANONYMOUS_GTID => self.begin(None, BinlogTransactionState::Announced),
            code::MARIADB_GTID => {
                let gtid = Gtid::MariaDb {
                    number: body.little(8)?,
                    domain: body.little(4)?,
                    server,
                };
                self.begin(Some(gtid), mariadb_state(body)?);
            }
            query_event::QUERY | query_event::EXECUTE_LOAD_QUERY | query_event::COMPRESSED_QUERY => {
                self.query(&QueryEvent::parse(kind, body)?);
            }
            code::XID => self.commit(),
            code::XA_PREPARE => self.prepare(body.byte()? != 0),
            code::TABLE_MAP => {
                let id = body.little(8)? & 0xffff_ffff_ffff;
                if self.mapped.get(&id).is_none_or(|(known, _)| known != body.0) {
                    self.map_table(id, body.0, true)?;
                }
            }
            code::WRITE_ROWS_V1 | code::WRITE_ROWS => self.rows(kind, RowOperation::Insert, body)?,
            code::DELETE_ROWS_V1 | code::DELETE_ROWS => self.rows(kind, RowOperation::Delete, body)?,
            code::UPDATE_ROWS_V1 | code::UPDATE_ROWS | code::PARTIAL_UPDATE_ROWS => {
                self.rows(kind, RowOperation::Update, body)?
            }
            code::COMPRESSED_ROWS_FIRST..=code::COMPRESSED_ROWS_LAST => {
                let operations = [RowOperation::Insert, RowOperation::Update, RowOperation::Delete];
                self.rows(
                    kind,
                    operations[usize::from(kind - code::COMPRESSED_ROWS_FIRST) % 3],
                    body,
                )?
            }
            code::TRANSACTION_PAYLOAD => self.payload.begin(body)?,
            _ => {}
        }
        Some(())
    }

    fn begin(&mut self, gtid: Option<Gtid>, state: BinlogTransactionState) {
        if self.mapped.len() > TABLE_MAPS_MAX {
            self.mapped.clear();
        }
        match std::mem::take(&mut self.is_rewound) && self.gtid == gtid {
            true => self.held.begin_again(),
            false => self.held.begin(),
        }
        self.xa.begin();
        self.gtid = gtid;
        self.state = state;
        // The rows of a prepared transaction belong to its commit.
        if !matches!(self.purpose, BinlogPurpose::Prepared { .. }) {
            self.change.transaction = BinlogTransaction {
                start: self.cursor(),
                gtid,
                read_at: Some(Instant::now()),
            };
        }
    }

    fn commit(&mut self) {
        if matches!(&self.purpose, BinlogPurpose::Prepared { id, .. } if !self.xa.prepares(id)) {
            self.held.begin();
        }
        self.state = BinlogTransactionState::Outside;
        self.has_committed = true;
        self.events.push_back(match self.held.end() {
            true => ChangeLogEvent::Boundary,
            false => ChangeLogEvent::NeedsRewind,
        });
    }

    fn is_captured(&self, name: &SourceTableName) -> bool {
        self.tables.iter().any(|table| table.matches(name))
    }

    /// Whether the job needs a table's columns: for its rows, or to see how its changes cascade.
    fn needs_layout(&self, name: &SourceTableName) -> bool {
        self.is_captured(name) || self.cascading_keys.has_parent(name)
    }

    fn map_table(&mut self, id: u64, body: &[u8], may_ask: bool) -> Option<()> {
        let map = TableMapEvent::parse(body)?;
        let name = map.name.clone();
        let mapped = if self.needs_layout(&name) {
            let layout = self.layouts.get(&name);
            let columns = layout.and_then(|layout| map.columns(layout, &self.server));
            if may_ask && columns.is_none() {
                self.unmapped = Some((id, body.to_vec()));
                self.events.push_back(ChangeLogEvent::NeedsColumns(name));
                return Some(());
            }
            match map.resolve(columns, &self.tables) {
                Ok(table) => MappedTable::Read(Rc::new(table)),
                Err(error) => MappedTable::Unreadable(name, error),
            }
        } else {
            MappedTable::Ignored(name)
        };
        self.mapped.insert(id, (body.to_vec(), mapped));
        Some(())
    }

    fn rows(&mut self, kind: u8, operation: RowOperation, mut body: LogBytes<'_>) -> Option<()> {
        let id = body.little(6)?;
        if let Some((_, mapped)) = self.mapped.get(&id) {
            let cascades = self.cascades_of(mapped, kind, operation, body);
            self.hold_cascades(cascades);
        }
        let Some((_, mapped)) = self.mapped.get(&id) else {
            return Some(());
        };
        let name = mapped.name();
        if self.state == BinlogTransactionState::OpenXa {
            self.xa.tables.insert(name.clone());
        }
        let refusal = match (mapped, kind) {
            (MappedTable::Ignored(_), _) => return Some(()),
            (MappedTable::Read(table), _) if table.logged.readers.is_empty() => return Some(()),
            (MappedTable::Unreadable(_, error), _) => ChangeLogEvent::Unreadable(name.clone(), error.clone()),
            (_, code::PARTIAL_UPDATE_ROWS) => {
                unsupported(name, "with binlog_row_value_options = PARTIAL_JSON")
            }
            (_, code::COMPRESSED_ROWS_FIRST..) => unsupported(name, "with log_bin_compress = ON"),
            (MappedTable::Read(table), _) => {
                let body = rows_of(kind, body)?;
                let rows = HeldEvent::Rows {
                    table: table.clone(),
                    operation,
                    event_ms: match self.purpose {
                        BinlogPurpose::Prepared { commit_ms, .. } => commit_ms,
                        _ => self.event_ms,
                    },
                };
                self.held.push(rows, body.0);
                return Some(());
            }
        };
        self.held.push(HeldEvent::UnreadableRows(Box::new(refusal)), &[]);
        Some(())
    }

    fn report(&mut self, event: ChangeLogEvent) {
        self.held.push(HeldEvent::Statement(Box::new(event)), &[]);
    }

    fn report_unlogged(&mut self, table: &SourceTableName, effect: UnloggedEffect, how: &str) {
        self.report(ChangeLogEvent::Unlogged(table.clone(), effect, how.to_owned()));
    }

    fn query(&mut self, event: &QueryEvent<'_>) {
        if self.state == BinlogTransactionState::Outside {
            self.begin(None, BinlogTransactionState::Announced);
        }
        match &*event.sql {
            b"BEGIN" => self.state = BinlogTransactionState::Open,
            b"COMMIT" => self.commit(),
            b"ROLLBACK" => {
                self.held.roll_back();
                self.commit();
            }
            _ if self.state == BinlogTransactionState::UncommittedAlter => self.commit(),
            [b'X', b'A', b' ', rest @ ..] => self.follow_xa(&String::from_utf8_lossy(rest)),
            _ => {
                let database = String::from_utf8_lossy(event.database);
                let statements = statement::parse(&event.text(), &database, self.server.folds_case);
                let cursor = self.cursor();
                match &mut self.purpose {
                    BinlogPurpose::LookAhead(later) => {
                        later.extend(
                            statements
                                .into_iter()
                                .filter_map(|statement| LaterStatement::new(cursor, statement)),
                        );
                    }
                    BinlogPurpose::Prepared { .. } if self.state != BinlogTransactionState::OpenXa => {}
                    _ => {
                        for statement in statements {
                            if let BinlogStatement::Write(table) = &statement {
                                self.cascade_statement(table, &event.text());
                            }
                            self.apply(statement, event.is_strict());
                        }
                    }
                }
                if self.state == BinlogTransactionState::Announced {
                    self.commit();
                }
            }
        }
    }
}
