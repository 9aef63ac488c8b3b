//! How the members of nested values are shown in a query's result. The planner puts what Arrow's types lack into the metadata
//! of their inner fields.

use super::time::{self, Separator};
use crate::zone::Zone;
use arrow::datatypes::{DataType, Field, TimeUnit};

/// Metadata: the declared precision of a time or timestamp.
pub const SHOWN_DIGITS: &str = "digits";

/// Metadata: the field belongs to a structured type, and is shown as `name=value`.
pub const SHOWN_NAME: &str = "named";

/// Metadata: the time zone in which a `TIMESTAMP_LTZ` is shown.
pub const SHOWN_ZONE: &str = "zone";

/// The text of a member, from the text that it would have as a column.
#[must_use]
pub fn shown(field: &Field, text: Option<String>) -> String {
    let digits = field
        .metadata()
        .get(SHOWN_DIGITS)
        .and_then(|digits| digits.parse::<usize>().ok());
    let text = match (text, digits) {
        (None, _) => "NULL".to_owned(),
        (Some(text), None | Some(0)) => text,
        (Some(text), Some(digits)) => {
            // Flink pads a TIME to one digit only.
            let is_time = matches!(field.data_type(), DataType::Time32(_));
            let width = if is_time { 1 } else { digits };
            let (seconds, fraction) = text.split_once('.').unwrap_or((&text, ""));
            format!("{seconds}.{:0<width$}", fraction.trim_end_matches('0'))
        }
    };
    match field.metadata().contains_key(SHOWN_NAME) {
        true => format!("{}={text}", field.name()),
        false => text,
    }
}

/// The local time of an instant such as `2024-01-02 03:04:05.600Z`; `None` for other text.
#[must_use]
pub fn local_time(instant: &str, zone: Zone) -> Option<String> {
    let instant = instant.trim_end_matches('Z');
    let (whole, fraction) = instant.split_at(instant.find('.').unwrap_or(instant.len()));
    let (seconds, _) = time::parse_timestamp(whole.as_bytes(), Separator::Space, false)?;
    let mut local = Vec::new();
    time::write_timestamp(
        &mut local,
        seconds + zone.offset_at_instant_s(seconds),
        TimeUnit::Second,
        b' ',
    );
    Some(String::from_utf8(local).ok()? + fraction)
}
