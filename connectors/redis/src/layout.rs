//! Rows as Redis commands. The columns are the command's arguments, in their order. Pure.

use super::command::{ArgumentRole, RedisCommand, RedisRetraction};
use super::connection::KeyExpiry;
use arrow::array::ArrayRef;
use arrow::compute::cast;
use arrow::datatypes::{DataType, TimeUnit};
use arrow::error::ArrowError;
use arrow::record_batch::RecordBatch;
use holdfast_dataflow::connector::{Changelog, ConnectorError, RowKind};
use holdfast_dataflow::options::Options;
use holdfast_formats::{TextColumn, TextStyle, sql_name};

/// Half of the least that `proto-max-bulk-len` and `client-query-buffer-limit` can be.
const LARGE_BYTES: usize = 512 << 10;

/// One command on its way to the server.
pub(super) struct RedisWrite {
    /// How many rows the writer was given before its row; `None` for an `EXPIRE`, which follows several rows.
    pub ordinal: Option<u64>,
    pub name: &'static str,
    /// The key comes first.
    pub arguments: Vec<Vec<u8>>,
    /// An argument that is NULL and must not be. Such a command is not sent.
    pub missing: Option<ArgumentRole>,
    /// The expiry that its key needs once it has succeeded.
    pub expiry: Option<KeyExpiry>,
    /// Whether the last send also set the key's expiry, through the Lua script or a transaction.
    pub has_set_expiry: bool,
}

impl RedisWrite {
    pub(super) fn key(&self) -> &[u8] {
        &self.arguments[0]
    }

    /// About the memory that it takes.
    pub(super) fn bytes(&self) -> usize {
        size_of::<Self>()
            + size_of_val(self.arguments.as_slice())
            + self.arguments.iter().map(Vec::len).sum::<usize>()
    }

    /// Whether a server may close the connection at it. It is sent alone, so that no other reply is lost with it.
    pub(super) fn is_large(&self) -> bool {
        self.bytes() > LARGE_BYTES
    }

    /// The `EXPIRE` that follows it on a server without scripts. It must not hit another application's key of another type.
    pub(super) fn expire(&self) -> Option<Self> {
        let expiry = self.expiry?;
        let mut arguments = vec![self.key().to_vec(), expiry.seconds.to_string().into_bytes()];
        arguments.extend(expiry.is_kept.then(|| b"NX".to_vec()));
        Some(Self {
            ordinal: None,
            name: "EXPIRE",
            arguments,
            missing: None,
            expiry: None,
            has_set_expiry: false,
        })
    }

    /// The command and its arguments, separated by spaces.
    pub(super) fn text(&self) -> Vec<u8> {
        [self.name.as_bytes(), b" ", &self.arguments.join(&b' ')].concat()
    }
}

/// How the rows of a table become commands.
pub(super) struct CommandLayout {
    pub command: RedisCommand,
    /// That of each argument.
    roles: Vec<ArgumentRole>,
    /// How many of the table's columns are written.
    pub columns: usize,
    /// The last argument is the whole row.
    joins_row: bool,
    if_absent: bool,
    expiry: Option<KeyExpiry>,
}

impl CommandLayout {
    pub(super) fn new(options: &Options<'_>) -> Result<Self, ConnectorError> {
        let mut command = RedisCommand::new(options)?;
        let declared = options.table().schema.fields().len();
        let mut roles = command.roles.to_vec();
        while command.name == "HMSET" && roles.len() < declared {
            roles.extend([ArgumentRole::Field, ArgumentRole::Value]);
        }
        if declared < roles.len() {
            let names: Vec<&str> = roles.iter().map(|role| role.name()).collect();
            let reason = format!(
                "needs the columns ({}), but the table has {declared}",
                names.join(", ")
            );
            return Err(options.invalid("command", &reason));
        }
        let joins_row = options.choice("value.data.structure", &["column", "row"])? == "row";
        if joins_row && !matches!(roles.last(), Some(ArgumentRole::Value | ArgumentRole::Member)) {
            return Err(options.invalid(
                "value.data.structure",
                "needs a command that ends with a value or a member",
            ));
        }
        let if_absent = options.flag("set.if.absent")?;
        match (if_absent, command.name) {
            (false, _) | (true, "SET") => {}
            (true, "HSET") => command.name = "HSETNX",
            (true, _) => return Err(options.invalid("set.if.absent", "needs the command SET or HSET")),
        }
        let ttl_key = if options.text("ttl").is_some() {
            "ttl"
        } else {
            "key.ttl"
        };
        let ttl_seconds: Option<u32> = options.value(ttl_key)?;
        if ttl_seconds == Some(0) {
            return Err(options.invalid(
                ttl_key,
                "would delete every key at once; leave it out to keep the keys",
            ));
        }
        let columns = if joins_row { declared } else { roles.len() };
        check_columns(options, columns)?;
        let is_kept = options.flag("ttl.key.not.absent")?;
        Ok(Self {
            command,
            roles,
            columns,
            joins_row,
            if_absent,
            expiry: ttl_seconds.map(|seconds| KeyExpiry { seconds, is_kept }),
        })
    }

    pub(super) fn changelog(&self) -> Changelog {
        match self.command.retraction {
            _ if self.if_absent => Changelog::Append,
            RedisRetraction::Remove(_) => Changelog::Upsert,
            RedisRetraction::Negate | RedisRetraction::Skip => Changelog::Retract,
        }
    }

    /// The columns that name the entry which a row replaces; none if every row counts.
    pub(super) fn key(&self) -> Vec<usize> {
        if self.changelog() != Changelog::Upsert {
            return Vec::new();
        }
        if self.joins_row && self.roles.last() == Some(&ArgumentRole::Member) {
            return (0..self.columns).collect();
        }
        (0..self.roles.len())
            .filter(|index| self.roles[*index].identifies())
            .collect()
    }

    /// One command for each row, but for retractions that cannot be applied. `kinds` is empty for inserts.
    pub(super) fn writes(
        &self,
        rows: &RecordBatch,
        kinds: &[RowKind],
        first_ordinal: u64,
    ) -> Result<Vec<RedisWrite>, ConnectorError> {
        let arrays: Result<Vec<_>, _> = rows.columns()[..self.columns]
            .iter()
            .map(times_as_numbers)
            .collect();
        let arrays = arrays.map_err(|error| ConnectorError::data(error.to_string()).caused_by(error))?;
        let columns = arrays
            .iter()
            .map(TextColumn::new)
            .collect::<Result<Vec<_>, _>>()?;
        let write = |row: usize| {
            let retracts = kinds.get(row).is_some_and(|kind| !kind.is_accumulate());
            self.write(&columns, row, retracts, first_ordinal + row as u64)
        };
        Ok((0..rows.num_rows()).filter_map(write).collect())
    }

    fn write(
        &self,
        columns: &[TextColumn<'_>],
        row: usize,
        retracts: bool,
        ordinal: u64,
    ) -> Option<RedisWrite> {
        let removal = match self.command.retraction {
            RedisRetraction::Skip if retracts => return None,
            RedisRetraction::Remove(name) if retracts => Some(name),
            _ => None,
        };
        let mut arguments = Vec::with_capacity(self.roles.len());
        let mut missing = None;
        for (index, role) in self.roles.iter().enumerate() {
            if removal.is_some() && !role.identifies() {
                continue;
            }
            let argument = match self.joins_row && index + 1 == self.roles.len() {
                true => Some(joined(columns, row)),
                false => text(&columns[index], row),
            };
            if argument.is_none() && *role != ArgumentRole::Value {
                missing.get_or_insert(*role);
            }
            let negates = retracts && *role == ArgumentRole::Number;
            arguments.push(
                argument
                    .map(|text| if negates { negated(&text) } else { text })
                    .unwrap_or_default(),
            );
        }
        let name = removal.unwrap_or(self.command.name);
        if name == "SET" {
            arguments.extend(self.if_absent.then(|| b"NX".to_vec()));
            if let Some(KeyExpiry { seconds, .. }) = self.expiry {
                arguments.extend([b"EX".to_vec(), seconds.to_string().into_bytes()]);
            }
        }
        Some(RedisWrite {
            ordinal: Some(ordinal),
            name,
            arguments,
            missing,
            expiry: self.expiry_after(name),
            has_set_expiry: false,
        })
    }

    /// The expiry that a command does not set by itself, if it can leave a key behind.
    pub(super) fn expiry_after(&self, command: &str) -> Option<KeyExpiry> {
        self.expiry
            .filter(|_| !matches!(command, "SET" | "DEL" | "PUBLISH"))
    }
}

fn check_columns(options: &Options<'_>, count: usize) -> Result<(), ConnectorError> {
    let table = options.table();
    if let Some(index) = table.metadata.keys().next() {
        return Err(options.invalid_column(
            table.schema.field(*index).name(),
            "is METADATA, and connector 'redis' has none",
        ));
    }
    for field in table.schema.fields().iter().take(count) {
        let advice = match field.data_type() {
            DataType::Timestamp(TimeUnit::Microsecond | TimeUnit::Nanosecond, _) => {
                "declare it with precision 3, or as STRING"
            }
            DataType::Interval(_) | DataType::Duration(_) => "declare it as STRING, and CAST the value",
            nested if nested.is_nested() => "declare it as STRING, and write JSON_STRING(...) to it",
            _ => continue,
        };
        let reason = format!(
            "has type {}, which cannot be written to Redis; {advice}",
            sql_name(field.data_type())
        );
        return Err(options.invalid_column(field.name(), &reason));
    }
    Ok(())
}

/// Flink's connector writes its internal values: days for a date, and milliseconds for the others.
fn times_as_numbers(array: &ArrayRef) -> Result<ArrayRef, ArrowError> {
    match array.data_type() {
        DataType::Date32 | DataType::Time32(_) => cast(array, &DataType::Int32),
        DataType::Timestamp(_, zone) => {
            let millis = cast(array, &DataType::Timestamp(TimeUnit::Millisecond, zone.clone()))?;
            cast(&millis, &DataType::Int64)
        }
        _ => Ok(array.clone()),
    }
}

fn text(column: &TextColumn<'_>, row: usize) -> Option<Vec<u8>> {
    (!column.is_null(row)).then(|| {
        let mut text = Vec::new();
        column.write(&mut text, row, TextStyle::Sql);
        text
    })
}

fn joined(columns: &[TextColumn<'_>], row: usize) -> Vec<u8> {
    let texts = columns
        .iter()
        .map(|column| text(column, row).unwrap_or_else(|| b"null".to_vec()));
    texts.collect::<Vec<_>>().join(&b'\x01')
}

fn negated(number: &[u8]) -> Vec<u8> {
    match number {
        // `-0` is not an integer to Redis.
        b"0" => number.to_vec(),
        [b'-', digits @ ..] => digits.to_vec(),
        [b'+', digits @ ..] | digits => [b"-", digits].concat(),
    }
}
