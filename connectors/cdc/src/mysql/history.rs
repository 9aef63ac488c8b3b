//! The server's binlog files: whether they still continue a position, where they were at a time, and what they say
//! about a table's earlier columns.
//!
//! A server that was reset, or restored from a backup, uses the same file names, offsets and GTIDs again. But it begins a new
//! file whenever it starts. So a position of the lost history lies beyond the end of its file, or in a file that was created at
//! another time, however much is written afterwards. Only a server that is restored with its memory keeps writing the same
//! file, so a position also has its last transaction, which the file must still have.

use super::binlog::{BinlogDecoder, BinlogPurpose};
use super::gtid::GtidSet;
use super::layout::BinlogLayout;
use super::look_ahead::{BinlogLookAhead, undo};
use super::server::MySqlSource;
use super::stream::{FIRST_EVENT, GRANT_ADVICE};
use crate::core::error::{CdcError, CdcResult, START_AGAIN};
use crate::position::{BinlogMark, BinlogPosition, file_number};
use crate::sql::with_advice;
use holdfast_sql_client::SqlDialect;

impl MySqlSource {
    /// The ends of the binlog's files, oldest first.
    pub(super) async fn binlog_files(&mut self) -> CdcResult<Vec<BinlogPosition>> {
        let files = self.control.query::<2>("SHOW BINARY LOGS").await;
        let files = files.map_err(|error| with_advice(error, GRANT_ADVICE))?;
        let end = |[file, size]: [String; 2]| self.at(file, size.parse().unwrap_or(u64::MAX));
        Ok(files.into_iter().map(end).collect())
    }

    async fn file_created_s(&mut self, file: &str) -> CdcResult<u64> {
        if let Some(created_s) = self.files_created_s.get(file) {
            return Ok(*created_s);
        }
        let mut reader = self.side_reader(self.at(file.to_owned(), FIRST_EVENT)).await?;
        loop {
            reader.await_boundary().await?;
            if let Some(created_s) = reader.decoder.file_created_s {
                self.files_created_s.insert(file.to_owned(), created_s);
                return Ok(created_s);
            }
        }
    }

    /// Whether a file has this transaction, before its end.
    async fn has_transaction(&mut self, file: &str, mark: BinlogMark) -> CdcResult<bool> {
        if self.verified.contains(&mark) {
            return Ok(true);
        }
        let start = self.at(file.to_owned(), mark.offset);
        let from = start.coordinates();
        let mut reader = self.side_reader(start).await?;
        while reader.decoder.reached <= from {
            match reader.await_boundary().await {
                // No event begins at that offset.
                Err(error) if !error.is_transient() => return Ok(false),
                result => result?,
            }
        }
        let is_same = reader.decoder.position.last_transaction == Some(mark);
        self.verified.extend(is_same.then_some(mark));
        Ok(is_same)
    }

    /// The transactions before the oldest file.
    async fn purged_gtids(&mut self, oldest_file: &str) -> CdcResult<GtidSet> {
        let sql = match self.server.is_mariadb {
            true => format!(
                "SELECT BINLOG_GTID_POS({}, {FIRST_EVENT})",
                SqlDialect::MySql.literal(oldest_file)
            ),
            false => "SELECT @@global.gtid_purged".to_owned(),
        };
        let [text] = self.control.query_row(&sql).await?;
        Ok(GtidSet::parse(&text).unwrap_or_default())
    }

    /// Another server is judged by its GTIDs, which name the server that has written each transaction.
    pub(super) async fn check_history(&mut self, position: &BinlogPosition) -> CdcResult<()> {
        if position.server != self.server.id || position.file.is_empty() {
            return Ok(());
        }
        let files = self.binlog_files().await?;
        let reset =
            "the binlog was reset, or the server was restored from a backup or lost writes in a crash";
        let cause = match files.iter().find(|end| end.file == position.file) {
            Some(end) if end.offset < position.offset => format!("the file ends at {}: {reset}", end.offset),
            Some(end) => match (position.file_created_s, position.last_transaction) {
                (Some(created_s), _) if self.file_created_s(&end.file).await? != created_s => {
                    format!("another file has taken that name: {reset}")
                }
                (_, Some(mark)) if !self.has_transaction(&end.file, mark).await? => {
                    format!("the file has other transactions than the job has read: {reset}")
                }
                _ => return Ok(()),
            },
            None => {
                // The position of an idle job stays in the file of the last transaction. The server checks that nothing later
                // is purged.
                if let (Some(own), Some(oldest)) = (&position.gtids, files.first())
                    && self.purged_gtids(&oldest.file).await?.includes(own)
                {
                    return Ok(());
                }
                format!(
                    "the file is gone: the binlog was purged (see binlog_expire_logs_seconds), or {reset}"
                )
            }
        };
        Err(CdcError::permanent(format!(
            "the server's binlog does not continue from the job's position {}:{}; {cause}; {START_AGAIN}",
            position.file, position.offset
        )))
    }

    /// The position before the first transaction of this time or later. It reads only the file that was current then.
    pub(super) async fn position_at(&mut self, epoch_ms: i64) -> CdcResult<BinlogPosition> {
        let end = self.binlog_end().await?;
        let mut found = end.clone();
        for file in self.binlog_files().await?.into_iter().rev() {
            found = self.at(file.file, FIRST_EVENT);
            let mut reader = self.side_reader(found.clone()).await?;
            let mut is_older = false;
            while reader.decoder.reached < end.coordinates() {
                reader.await_boundary().await?;
                if reader.decoder.event_ms >= epoch_ms {
                    break;
                }
                if reader.decoder.event_ms > 0 {
                    is_older = true;
                    found = reader.decoder.position.clone();
                }
            }
            if is_older {
                return Ok(found);
            }
        }
        let oldest_ms = self.file_created_s(&found.file).await?.cast_signed() * 1000;
        if oldest_ms > epoch_ms {
            let gap = format!(
                "'scan.startup.timestamp-millis' is {epoch_ms}, but the binlog begins at {oldest_ms} with the file {}",
                found.file
            );
            if file_number(&found.file) > 1 {
                return Err(CdcError::permanent(format!(
                    "{gap}; the binlog was purged before it; set a later time, or 'scan.startup.mode' = 'earliest-offset' \
                     to start with what is left, or 'initial' to take a snapshot"
                )));
            }
            // The server may be younger than that time.
            self.start_gap = Some(gap);
        }
        Ok(found)
    }

    /// Turns a layout that was just read from the catalog into that at the decoder's cursor.
    pub(super) async fn undo_later_statements(
        &mut self,
        layout: &mut BinlogLayout,
        decoder: &BinlogDecoder,
    ) -> CdcResult<()> {
        undo(
            layout,
            &self.read_ahead(decoder).await?.statements,
            decoder.cursor(),
        );
        Ok(())
    }

    /// Reads the binlog from the decoder's cursor to its end, unless that is done.
    pub(super) async fn read_ahead(&mut self, decoder: &BinlogDecoder) -> CdcResult<&BinlogLookAhead> {
        let cursor = decoder.cursor();
        let end = self.binlog_end().await?.coordinates();
        let covering = self
            .look_ahead
            .take()
            .filter(|ahead| (ahead.start..=ahead.end).contains(&cursor));
        let mut ahead = covering.unwrap_or_else(|| BinlogLookAhead {
            start: cursor,
            end: cursor,
            next: decoder.last_boundary(),
            statements: Vec::new(),
        });
        if ahead.end < end {
            let mut reader = self.side_reader(ahead.next.clone()).await?;
            reader.decoder.purpose = BinlogPurpose::LookAhead(Vec::new());
            while reader.decoder.reached < end {
                reader.await_boundary().await?;
            }
            ahead.end = reader.decoder.reached;
            ahead.next = reader.decoder.last_boundary();
            if let BinlogPurpose::LookAhead(statements) = &mut reader.decoder.purpose {
                ahead.statements.append(statements);
            }
        }
        Ok(self.look_ahead.insert(ahead))
    }
}
