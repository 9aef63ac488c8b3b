//! The labels of `ENUM` and `SET` columns, of which the binlog has only the numbers.
//!
//! The catalog's texts are in utf8mb3, so they have `?` for an emoji.

use super::layout::{BinlogColumn, UNKNOWN_LABEL};
use crate::core::error::CdcResult;
use crate::core::shape::SourceTableName;
use crate::sql::query_if_possible;
use holdfast_sql_client::{SqlDialect, WireConnection};

/// Asks the server for the labels in which the catalog has a `?`.
pub(super) async fn restore(
    connection: &mut WireConnection,
    table: &SourceTableName,
    column: &mut BinlogColumn,
) -> CdcResult<()> {
    let has_emoji = matches!(
        column.charset.as_str(),
        "utf8mb4" | "utf16" | "utf16le" | "utf32" | "gb18030" | "binary"
    );
    let Some(declared) = column.declared.as_mut().filter(|_| has_emoji) else {
        return Ok(());
    };
    let labels = declared.arguments.iter_mut().zip(1u32..);
    let doubtful: Vec<_> = labels.filter(|(label, _)| label.contains('?')).collect();
    if doubtful.is_empty() {
        return Ok(());
    }
    let numbers: Vec<_> = doubtful
        .iter()
        .map(|(_, number)| format!("SELECT {number} AS n"))
        .collect();
    // The first part of a recursive query fixes its types, so the second part's numbers are stored as labels. It needs only
    // SELECT, and reads no row.
    let sql = format!(
        "WITH RECURSIVE labels AS (SELECT 0 AS n, t.{} AS label FROM (SELECT 1) AS one LEFT JOIN {} AS t ON FALSE \
           UNION ALL SELECT asked.n, {} FROM labels, ({}) AS asked WHERE labels.n = 0) \
         SELECT label FROM labels WHERE n > 0 ORDER BY n",
        SqlDialect::MySql.quote(&column.name),
        table.sql(SqlDialect::MySql),
        if declared.base == "set" {
            "1 << (asked.n - 1)"
        } else {
            "asked.n"
        },
        numbers.join(" UNION ALL ")
    );
    // MySQL 5.7 has no such queries, and the column may be gone.
    let mut answers = query_if_possible::<1>(connection, &sql).await?.into_iter();
    for (label, _) in doubtful {
        *label = answers
            .next()
            .map_or_else(|| UNKNOWN_LABEL.to_string(), |[answer]| answer);
    }
    Ok(())
}
