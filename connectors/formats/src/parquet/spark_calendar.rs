//! Rebases the dates and timestamps that Spark has written in its legacy calendar, which is the Julian one before
//! 15 October 1582. A rebased value has the same year, month and day in the Gregorian calendar, as when Spark reads it.

use arrow::array::{Array, ArrayRef, AsArray, FixedSizeBinaryArray, make_array};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Date32Type, Int64Type, TimeUnit};
use arrow::error::ArrowError;
use arrow::record_batch::{RecordBatch, RecordBatchOptions};
use parquet::file::metadata::FileMetaData;
use std::sync::Arc;

/// 15 October 1582, in days since 1970.
const FIRST_GREGORIAN_DAY: i64 = -141_427;
/// 1 March of the Julian year 0. Years that begin in March end with their leap day.
const JULIAN_YEAR_0: i64 = -719_470;
/// Before this day Spark's calendars also differ in the offsets of time zones.
const FIRST_DAY_OF_1900: i64 = -25_567;
const JULIAN_DAY_OF_1970: i64 = 2_440_588;

/// The days to add to a day of the legacy calendar.
fn shift_days(day: i64) -> i64 {
    if day >= FIRST_GREGORIAN_DAY {
        return 0;
    }
    let year = (4 * (day - JULIAN_YEAR_0) + 3).div_euclid(1461);
    2 - year.div_euclid(100) + year.div_euclid(400)
}

/// What a file's footer says of its calendar.
pub(super) struct SparkCalendar {
    has_legacy_dates: bool,
    has_legacy_int96: bool,
    /// The writer's time zone is known, and its offsets have no history.
    is_utc: bool,
}

impl SparkCalendar {
    /// `None` unless the footer names a release of Spark, and that has used its legacy calendar.
    pub(super) fn of(footer: &FileMetaData) -> Option<Self> {
        let property = |name: &str| {
            let mut entries = footer.key_value_metadata()?.iter();
            let entry = entries.find(|entry| entry.key.strip_prefix("org.apache.spark.") == Some(name))?;
            Some(entry.value.as_deref().unwrap_or_default())
        };
        let mut numbers = property("version")?.split('.').map(str::parse::<u32>);
        let release = (numbers.next()?.ok()?, numbers.next()?.ok()?);
        let calendar = Self {
            has_legacy_dates: release < (3, 0) || property("legacyDateTime").is_some(),
            has_legacy_int96: release < (3, 1) || property("legacyINT96").is_some(),
            is_utc: matches!(property("timeZone"), Some("UTC" | "Etc/UTC" | "GMT" | "Z")),
        };
        (calendar.has_legacy_dates || calendar.has_legacy_int96).then_some(calendar)
    }

    /// The rows in the Gregorian calendar.
    pub(super) fn rebase(&self, rows: &RecordBatch) -> Result<RecordBatch, ArrowError> {
        let columns = rows.columns().iter().map(|column| self.values(column));
        let options = RecordBatchOptions::new().with_row_count(Some(rows.num_rows()));
        RecordBatch::try_new_with_options(rows.schema(), columns.collect::<Result<_, _>>()?, &options)
    }

    fn values(&self, array: &ArrayRef) -> Result<ArrayRef, ArrowError> {
        match array.data_type() {
            DataType::Date32 if self.has_legacy_dates => {
                let rebase = |day: i32| i32::try_from(i64::from(day) + shift_days(day.into())).unwrap_or(day);
                Ok(Arc::new(
                    array.as_primitive::<Date32Type>().unary::<_, Date32Type>(rebase),
                ))
            }
            // Spark never rebases a timestamp without a time zone.
            DataType::Timestamp(unit @ (TimeUnit::Millisecond | TimeUnit::Microsecond), Some(_))
                if self.has_legacy_dates =>
            {
                let per_day = match unit {
                    TimeUnit::Millisecond => 86_400_000,
                    _ => 86_400_000_000_i64,
                };
                let numbers = cast(array, &DataType::Int64)?;
                let numbers = numbers.as_primitive::<Int64Type>();
                self.check_zones(numbers.iter().flatten().map(|number| number.div_euclid(per_day)))?;
                let rebase =
                    |number: i64| number.saturating_add(shift_days(number.div_euclid(per_day)) * per_day);
                cast(&numbers.unary::<_, Int64Type>(rebase), array.data_type())
            }
            // INT96: the nanoseconds of the day, and then the Julian day number.
            DataType::FixedSizeBinary(12) if self.has_legacy_int96 => {
                let stored = array.as_fixed_size_binary();
                // A number that is not positive has overflowed in Spark's writer.
                let day_of = |bytes: &[u8]| {
                    let number = i32::from_le_bytes(*bytes.last_chunk()?);
                    (number > 0).then(|| i64::from(number) - JULIAN_DAY_OF_1970)
                };
                self.check_zones(stored.iter().flatten().filter_map(day_of))?;
                let rebase = |bytes: &[u8]| {
                    let mut rebased = [0; 12];
                    rebased.copy_from_slice(bytes);
                    let number = day_of(bytes).map(|day| day + shift_days(day) + JULIAN_DAY_OF_1970);
                    if let Some(Ok(number)) = number.map(i32::try_from) {
                        rebased[8..].copy_from_slice(&number.to_le_bytes());
                    }
                    rebased
                };
                let rebased = stored.iter().map(|bytes| bytes.map(rebase));
                Ok(Arc::new(FixedSizeBinaryArray::try_from_sparse_iter_with_size(
                    rebased, 12,
                )?))
            }
            DataType::Struct(_) | DataType::List(_) | DataType::Map(..) => {
                let data = array.to_data();
                let mut children = Vec::new();
                for child in data.child_data() {
                    children.push(self.values(&make_array(child.clone()))?.to_data());
                }
                Ok(make_array(data.into_builder().child_data(children).build()?))
            }
            _ => Ok(Arc::clone(array)),
        }
    }

    /// Spark also corrects old timestamps by tables of the JVM's time zones, which a file does not contain.
    fn check_zones(&self, mut days: impl Iterator<Item = i64>) -> Result<(), ArrowError> {
        if self.is_utc || days.all(|day| day >= FIRST_DAY_OF_1900) {
            return Ok(());
        }
        Err(ArrowError::ParquetError(
            "a timestamp before 1900 is in Spark's legacy calendar, and its time depends on the writer's time zone; write the \
             file with spark.sql.parquet.datetimeRebaseModeInWrite and int96RebaseModeInWrite set to CORRECTED"
                .to_owned(),
        ))
    }
}
