//! The schema in which a sink has first found its table: the state of a `jdbc` sink. Pure.
//!
//! A name without a schema follows the database user's search path, which can change while the script stays the same.

use holdfast_sql_client::TableLocation;

pub(super) fn encode(location: &TableLocation) -> Vec<u8> {
    format!("{} {}", location.oid, location.schema).into_bytes()
}

pub(super) fn decode(state: &[u8]) -> Option<TableLocation> {
    let (oid, schema) = std::str::from_utf8(state).ok()?.split_once(' ')?;
    Some(TableLocation {
        oid: oid.parse().ok()?,
        schema: schema.to_owned(),
    })
}

/// `ALTER TABLE SET SCHEMA` keeps a table's object id, and the restore of a dump keeps its schema.
pub(super) fn is_same_table(first: &TableLocation, current: &TableLocation) -> bool {
    first.oid == current.oid || first.schema == current.schema
}
