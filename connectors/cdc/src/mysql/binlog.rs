//! Follows the events of a binlog: its transactions, its position, and the statements that alter tables. Pure.

use super::gtid::Gtid;
use super::layout::{self, BinlogColumn, BinlogLayouts, ColumnAlteration};
use super::query_event::{self, QueryEvent};
use super::rows_event::{BinlogTable, RowsEventCursor, TableMapEvent};
use super::statement::{self, BinlogStatement, IGNORED_ROWS};
use super::transaction::{HeldEvent, HeldTransaction};
use crate::bytes::LogBytes;
use crate::database::{ChangeLogEvent, LoggedChange, LoggedTransaction, RowOperation, UnloggedEffect};
use crate::declared::reformatted_column;
use crate::error::{CdcError, CdcResult, START_AGAIN};
use crate::position::{BinlogPosition, file_number};
use crate::shape::SourceTableName;
use crate::table::CdcTable;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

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

/// What a transaction does to the position's prepared XA transactions.
enum XaStep {
    Prepared(String),
    Ended(String),
}

/// What a table id stands for.
enum MappedTable {
    Ignored(SourceTableName),
    Read(Rc<BinlogTable>),
    Unreadable(SourceTableName, CdcError),
}

/// What a binlog means depends on its server.
#[derive(Clone, Default)]
pub(super) struct BinlogServer {
    /// MySQL's UUID, or MariaDB's id.
    pub id: String,
    pub is_mariadb: bool,
    pub has_checksums: bool,
    pub folds_case: bool,
}

pub(super) struct BinlogDecoder {
    server: BinlogServer,
    tables: Vec<Arc<CdcTable>>,
    /// That of the last boundary.
    pub position: BinlogPosition,
    /// The file number and offset of the last boundary. With GTIDs the server skips ahead from the start of a file, so this may
    /// be before the position.
    pub reached: (u64, u64),
    file: String,
    file_number: u64,
    /// After the last event.
    offset: u64,
    /// Of the last event that has one.
    pub event_ms: i64,
    checksum_bytes: usize,
    state: BinlogTransactionState,
    gtid: Option<Gtid>,
    /// Whether a transaction has ended whose boundary is not returned yet.
    has_committed: bool,
    layouts: Arc<BinlogLayouts>,
    /// By table id, each with the event that it was made from.
    mapped: BTreeMap<u64, (Vec<u8>, MappedTable)>,
    /// A table map that waits for the catalog.
    unmapped: Option<(u64, Vec<u8>)>,
    rows: RowsEventCursor,
    held: HeldTransaction,
    /// Whether the server sends the held transaction once more.
    is_rewound: bool,
    xa_step: Option<XaStep>,
    /// The tables that the open XA transaction changes. A table that is not captured may be by the time of its commit.
    xa_tables: BTreeSet<SourceTableName>,
    /// The events of a compressed transaction, and where the next one begins.
    payload: (Vec<u8>, usize),
    events: VecDeque<ChangeLogEvent>,
    pub change: LoggedChange,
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
            reached,
            file: position.file.clone(),
            file_number: reached.0,
            offset: reached.1,
            event_ms: 0,
            state: BinlogTransactionState::Outside,
            gtid: None,
            has_committed: false,
            layouts: position.layouts.clone(),
            position,
            mapped: BTreeMap::new(),
            unmapped: None,
            rows: RowsEventCursor::default(),
            held: HeldTransaction::default(),
            is_rewound: false,
            xa_step: None,
            xa_tables: BTreeSet::new(),
            payload: (Vec::new(), 0),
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
            ..Self::new(self.server.clone(), self.tables.clone(), self.position.clone())
        };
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
            if self.payload.0.is_empty() {
                return Ok(None);
            }
            let (payload, start) = std::mem::take(&mut self.payload);
            let length = payload
                .get(start + 9..)
                .and_then(|rest| LogBytes(rest).little(4)?.try_into().ok());
            let end = start
                + length
                    .filter(|length: &usize| *length >= HEADER_BYTES)
                    .ok_or_else(malformed)?;
            self.dispatch(payload.get(start..end).ok_or_else(malformed)?)?;
            if end < payload.len() {
                self.payload = (payload, end);
            }
        }
    }

    fn pass_boundary(&mut self) {
        let has_committed = std::mem::take(&mut self.has_committed);
        if has_committed {
            match (&mut self.position.gtids, self.gtid) {
                (Some(gtids), Some(gtid)) => gtids.add(gtid),
                _ => self.position.gtids = None,
            }
            let prepared = &mut self.position.prepared;
            match self.xa_step.take() {
                Some(XaStep::Prepared(id)) => drop(prepared.insert(id, std::mem::take(&mut self.xa_tables))),
                Some(XaStep::Ended(id)) => drop(prepared.remove(&id)),
                None => {}
            }
        }
        if has_committed || self.position.gtids.is_none() {
            self.position.server.clone_from(&self.server.id);
            self.position.file.clone_from(&self.file);
            self.position.offset = self.offset;
        }
        self.position.layouts = self.layouts.clone();
        self.reached = (self.file_number, self.offset);
    }

    fn set_file(&mut self, name: &[u8], offset: u64) {
        self.file = String::from_utf8_lossy(name).into_owned();
        self.file_number = file_number(&self.file);
        self.offset = offset;
    }

    /// Takes the server's next event.
    pub(super) fn decode(&mut self, event: &[u8]) -> CdcResult<()> {
        let kind = *event.get(4).ok_or_else(malformed)?;
        if kind == code::FORMAT_DESCRIPTION {
            let algorithm = event.iter().nth_back(CHECKSUM_BYTES);
            self.checksum_bytes = if algorithm == Some(&1) { CHECKSUM_BYTES } else { 0 };
        }
        let event = &event[..event.len() - self.checksum_bytes];
        let (header, body) = event.split_at_checked(HEADER_BYTES).ok_or_else(malformed)?;
        let mut end = LogBytes(&header[13..]).little(4).unwrap_or_default();
        let was_outside = self.state == BinlogTransactionState::Outside;
        self.dispatch(event)?;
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
        if event[4] == code::INCIDENT {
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
            code::GTID => {
                body.byte()?;
                let server = u128::from_be_bytes(body.take(16)?.try_into().ok()?);
                self.begin(
                    Some(Gtid::MySql {
                        server,
                        number: body.little(8)?,
                    }),
                    BinlogTransactionState::Announced,
                );
            }
            code::ANONYMOUS_GTID | code::TAGGED_GTID => self.begin(None, BinlogTransactionState::Announced),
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
            code::XA_PREPARE => {
                let is_one_phase = body.byte()? != 0;
                match is_one_phase {
                    true => self.xa_step = None,
                    false => self.held.roll_back(),
                }
                self.commit();
            }
            code::TABLE_MAP => {
                let id = body.little(8)? & 0xffff_ffff_ffff;
                if self.mapped.get(&id).is_none_or(|(known, _)| known != body.0) {
                    self.map_table(id, body.0, true)?;
                }
            }
            code::WRITE_ROWS_V1 | code::WRITE_ROWS => self.rows(kind, RowOperation::Insert, body)?,
            code::DELETE_ROWS_V1 | code::DELETE_ROWS => self.rows(kind, RowOperation::Delete, body)?,
            code::UPDATE_ROWS_V1
            | code::UPDATE_ROWS
            | code::PARTIAL_UPDATE_ROWS
            | code::COMPRESSED_ROWS_FIRST..=code::COMPRESSED_ROWS_LAST => {
                self.rows(kind, RowOperation::Update, body)?
            }
            code::TRANSACTION_PAYLOAD => {
                // Fields of a type, a length and a value. Type 2 is the compression, in which 255 is none.
                let mut is_compressed = true;
                while let Some(field) = body.packed().filter(|field| *field != 0) {
                    let value = LogBytes(body.packed_bytes()?).packed();
                    is_compressed &= (field, value) != (2, Some(255));
                }
                self.payload = (
                    if is_compressed {
                        zstd::decode_all(body.0).ok()?
                    } else {
                        body.0.to_vec()
                    },
                    0,
                );
            }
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
        self.xa_step = None;
        self.xa_tables.clear();
        self.gtid = gtid;
        self.state = state;
        let start = (self.file_number, self.offset);
        self.change.transaction = LoggedTransaction::Binlog {
            start,
            gtid,
            read_at: Instant::now(),
        };
    }

    fn commit(&mut self) {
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

    fn map_table(&mut self, id: u64, body: &[u8], may_ask: bool) -> Option<()> {
        let map = TableMapEvent::parse(body)?;
        let name = map.name.clone();
        let layout = self.layouts.get(&name);
        let mapped = if !self.is_captured(&name) {
            MappedTable::Ignored(name)
        } else if may_ask && layout.is_none() {
            self.unmapped = Some((id, body.to_vec()));
            self.events.push_back(ChangeLogEvent::NeedsColumns(name));
            return Some(());
        } else {
            match map.resolve(layout.map(Vec::as_slice).unwrap_or_default(), &self.tables) {
                Ok(table) => MappedTable::Read(Rc::new(table)),
                Err(error) => MappedTable::Unreadable(name, error),
            }
        };
        self.mapped.insert(id, (body.to_vec(), mapped));
        Some(())
    }

    /// Answers [`ChangeLogEvent::NeedsColumns`].
    pub(super) fn explain(&mut self, name: &SourceTableName, current: &[BinlogColumn]) -> CdcResult<()> {
        if !current.is_empty() {
            Arc::make_mut(&mut self.layouts).complete(name, current);
        }
        match self.unmapped.take() {
            Some((id, body)) => self.map_table(id, &body, false).ok_or_else(malformed),
            None => Ok(()),
        }
    }

    fn rows(&mut self, kind: u8, operation: RowOperation, mut body: LogBytes<'_>) -> Option<()> {
        let Some((_, mapped)) = self.mapped.get(&body.little(6)?) else {
            return Some(());
        };
        let name = match mapped {
            MappedTable::Read(table) => &table.logged.name,
            MappedTable::Ignored(name) | MappedTable::Unreadable(name, _) => name,
        };
        if self.state == BinlogTransactionState::OpenXa {
            self.xa_tables.insert(name.clone());
        }
        let refusal = match (mapped, kind) {
            (MappedTable::Ignored(_), _) => return Some(()),
            (MappedTable::Unreadable(_, error), _) => ChangeLogEvent::Unreadable(name.clone(), error.clone()),
            (_, code::PARTIAL_UPDATE_ROWS) => {
                unsupported(name, "with binlog_row_value_options = PARTIAL_JSON")
            }
            (_, code::COMPRESSED_ROWS_FIRST..) => unsupported(name, "with log_bin_compress = ON"),
            (MappedTable::Read(table), _) => {
                body.take(2)?;
                if kind >= code::WRITE_ROWS {
                    let extra_bytes = usize::try_from(body.little(2)?).ok()?;
                    body.take(extra_bytes.checked_sub(2)?)?;
                }
                let rows = HeldEvent::Rows {
                    table: table.clone(),
                    operation,
                    event_ms: self.event_ms,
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
                for statement in statement::parse(&event.text(), &database, self.server.folds_case) {
                    self.apply(statement, event.is_strict());
                }
                if self.state == BinlogTransactionState::Announced {
                    self.commit();
                }
            }
        }
    }

    /// The rows of an XA transaction are logged when it is prepared, and its outcome as a later transaction.
    fn follow_xa(&mut self, statement: &str) {
        let (verb, id) = statement.split_once(' ').unwrap_or_default();
        match verb {
            "START" => self.state = BinlogTransactionState::OpenXa,
            "END" => self.xa_step = Some(XaStep::Prepared(id.to_owned())),
            _ => {
                match verb {
                    "ROLLBACK" => self.held.roll_back(),
                    _ if self.state == BinlogTransactionState::Announced => self.commit_prepared(id),
                    _ => {}
                }
                self.xa_step = Some(XaStep::Ended(id.to_owned()));
                self.commit();
            }
        }
    }

    fn commit_prepared(&mut self, id: &str) {
        if let Some(tables) = self.position.prepared.get(id).cloned() {
            for table in tables {
                self.report(unsupported(&table, "in an XA transaction with two phases"));
            }
            return;
        }
        let how = format!(
            "may have been changed by the XA transaction {id}, which was prepared before the job began"
        );
        for table in self.layouts.clone().tables() {
            self.report_unlogged(table, UnloggedEffect::CommittedEarlierRows, &how);
        }
    }

    fn set_layout(&mut self, name: SourceTableName, columns: Option<Vec<BinlogColumn>>) {
        let layouts = Arc::make_mut(&mut self.layouts);
        layouts.remove(&name);
        if let Some(columns) = columns {
            layouts.insert(&name, columns);
        }
        self.mapped.clear();
        self.events.push_back(ChangeLogEvent::NeedsColumns(name));
    }

    fn drop_table(&mut self, name: SourceTableName, how: &'static str) {
        if self.layouts.get(&name).is_some() {
            Arc::make_mut(&mut self.layouts).remove(&name);
            self.mapped.clear();
            self.report_unlogged(&name, UnloggedEffect::RemovedRows, how);
        }
    }

    fn alter_table(
        &mut self,
        table: SourceTableName,
        alterations: &[ColumnAlteration],
        has_ignore: bool,
        is_strict: bool,
    ) {
        let Some(before) = self.layouts.get(&table).cloned() else {
            return;
        };
        let (is_strict, is_mariadb) = (is_strict && !has_ignore, self.server.is_mariadb);
        for column in &before {
            let name = &column.name;
            let is_rewritten = alterations
                .iter()
                .any(|alteration| alteration.rewrites(column, is_strict, is_mariadb));
            if is_rewritten && has_ignore {
                self.report_unlogged(&table, UnloggedEffect::RemovedRows, IGNORED_ROWS);
            }
            let how = if alterations.iter().any(|alteration| alteration.removes(column)) {
                format!(
                    "had its column '{name}' dropped or renamed (change the script in the same way with `holdfast update`)"
                )
            } else if is_rewritten {
                format!("had the values of its column '{name}' rewritten by ALTER TABLE")
            } else {
                if alterations.iter().any(|alteration| alteration.reformats(column)) {
                    self.report_unlogged(
                        &table,
                        UnloggedEffect::ChangedText(name.clone()),
                        &reformatted_column(name),
                    );
                }
                continue;
            };
            self.report_unlogged(&table, UnloggedEffect::ChangedValues(name.clone()), &how);
        }
        self.set_layout(table, Some(layout::alter(&before, alterations)));
    }

    fn apply(&mut self, statement: BinlogStatement, is_strict: bool) {
        match statement {
            BinlogStatement::Create {
                table,
                columns,
                if_not_exists,
            } => {
                if self.is_captured(&table) && !(if_not_exists && self.layouts.get(&table).is_some()) {
                    self.set_layout(table, columns);
                }
            }
            BinlogStatement::Alter {
                table,
                alterations,
                has_ignore,
            } => self.alter_table(table, &alterations, has_ignore, is_strict),
            // Online schema changes end by swapping the table with its altered copy.
            BinlogStatement::Rename(pairs) => {
                for (index, (old, new)) in pairs.iter().enumerate() {
                    if !pairs[index..].iter().any(|(_, later)| later == old) {
                        self.drop_table(old.clone(), "was renamed");
                    }
                    if self.is_captured(new) {
                        self.report(ChangeLogEvent::Replaced(new.clone()));
                        self.set_layout(new.clone(), None);
                    }
                }
            }
            BinlogStatement::Drop(table) => self.drop_table(table, "was dropped"),
            BinlogStatement::DropDatabase(database) => {
                let tables: Vec<_> = self
                    .layouts
                    .tables()
                    .filter(|name| name.schema == database)
                    .cloned()
                    .collect();
                for table in tables {
                    self.drop_table(table, "was dropped");
                }
            }
            BinlogStatement::Empty(table, how) => {
                self.report_unlogged(&table, UnloggedEffect::RemovedRows, how)
            }
            BinlogStatement::Truncate(table) => {
                self.report_unlogged(&table, UnloggedEffect::Truncated, "was emptied by TRUNCATE")
            }
            BinlogStatement::Fill(table, how) => self.report_unlogged(&table, UnloggedEffect::AddedRows, how),
            BinlogStatement::Write(table) => {
                if self.is_captured(&table) {
                    self.report(unsupported(&table, "by a session whose binlog_format is not ROW"));
                }
            }
            BinlogStatement::Savepoint(name) => self.held.set_savepoint(&name),
            // The server also ignores accents when it compares the names.
            BinlogStatement::RollbackTo(name) => {
                if !self.held.roll_back_to(&name) {
                    self.held.roll_back();
                    let how =
                        format!("may have been changed before a rollback to the unknown savepoint '{name}'");
                    for table in self.layouts.clone().tables() {
                        self.report_unlogged(table, UnloggedEffect::AddedRows, &how);
                    }
                }
            }
        }
    }
}
