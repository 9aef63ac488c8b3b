//! Projection pushdown into sources. A connector need not parse the columns that the job does not read, so an invalid value in
//! one of them cannot fail the job.

use crate::catalog::{CatalogTable, scanned_table};
use crate::error::{self, Pos, Result};
use datafusion_common::tree_node::{TreeNode, TreeNodeRecursion};
use datafusion_expr::{Expr, LogicalPlan};
use std::collections::{BTreeMap, BTreeSet};

/// The columns that the job reads of each table, computed ones included.
pub(super) type ReadColumns = BTreeMap<String, BTreeSet<usize>>;

/// Adds the columns that a plan reads.
pub(super) fn collect_reads(reads: &mut ReadColumns, plan: &LogicalPlan, pos: Pos) -> Result<()> {
    let add_line = |plan: &LogicalPlan| {
        if let LogicalPlan::TableScan(scan) = plan
            && let Some(table) = scanned_table(&scan.source)
        {
            let read = reads.entry(table.name.clone()).or_default();
            match &scan.projection {
                Some(columns) => read.extend(columns),
                None => read.extend(0..table.schema.fields().len()),
            }
        }
        Ok(TreeNodeRecursion::Continue)
    };
    plan.apply(add_line).map(drop).map_err(error::at(pos))
}

/// Physical columns of a table that are neither among those read, nor needed for them or for the watermark.
pub(super) fn unread(table: &CatalogTable, read: &BTreeSet<usize>) -> Vec<usize> {
    let mut names: BTreeSet<&str> = BTreeSet::new();
    // The watermark may itself be made of computed columns.
    let mark = table.watermark.iter().flat_map(|(_, expr)| expr.column_refs());
    let mark: BTreeSet<&str> = mark.map(|column| column.name.as_str()).collect();
    let time = table.watermark.as_ref().map(|(column, _)| *column);
    for (index, field) in table.schema.fields().iter().enumerate() {
        let is_read = read.contains(&index) || time == Some(index) || mark.contains(field.name().as_str());
        match table.computed.as_ref().map(|exprs| &exprs[index]) {
            Some(Expr::Column(column)) if is_read => drop(names.insert(&column.name)),
            None if is_read => drop(names.insert(field.name())),
            Some(Expr::Column(_)) | None => {}
            // It is computed whether or not it is read.
            Some(expr) => names.extend(expr.column_refs().iter().map(|column| column.name.as_str())),
        }
    }
    let fields = table.physical.fields().iter().enumerate();
    let unread = fields.filter(|(_, field)| field.is_nullable() && !names.contains(field.name().as_str()));
    unread.map(|(index, _)| index).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use crate::tests::plan_after;
    use holdfast_dataflow::operator::OperatorSpec;

    const TABLES: &str = "CREATE TABLE t (
  a BIGINT, b STRING, c INT NOT NULL, ts TIMESTAMP(3), late TIMESTAMP(3), e INT, twice AS e * 2, f AS b,
  WATERMARK FOR ts AS ts - INTERVAL '1' SECOND
) WITH ('connector' = 'x');
CREATE TABLE o (n BIGINT) WITH ('connector' = 'x');
CREATE TABLE p (s STRING) WITH ('connector' = 'x');";

    /// Indexes of the columns that the only source need not read.
    fn unread(sql: &str) -> Vec<usize> {
        let graph = plan_after(TABLES, sql).unwrap();
        let chain = graph.vertices.iter().flat_map(|vertex| &vertex.chain);
        let sources = chain.filter_map(|node| match &node.spec {
            OperatorSpec::Source(source) => Some(source.table.unread.clone()),
            _ => None,
        });
        let sources: Vec<Vec<usize>> = sources.collect();
        assert_eq!(sources.len(), 1, "{sources:?}");
        sources[0].clone()
    }

    #[test]
    fn only_unused_columns_are_skipped() {
        // Time and what computed columns need are read in any case; a column that is never NULL has to have a value.
        assert_eq!(unread("INSERT INTO o SELECT a FROM t"), [1, 4]);
        assert_eq!(unread("INSERT INTO o SELECT a FROM t WHERE b = 'x'"), [4]);
        assert_eq!(unread("INSERT INTO p SELECT f FROM t"), [0, 4]);
        let window = "INSERT INTO o SELECT COUNT(late) FROM TABLE(TUMBLE(TABLE t, DESCRIPTOR(ts), INTERVAL '1' SECOND)) \
                      GROUP BY window_start, window_end";
        assert_eq!(unread(window), [0, 1]);
        let alias = TABLES
            .replace("f AS b", "f AS late")
            .replace("AS ts - INTERVAL", "AS f - INTERVAL");
        let graph = plan_after(&alias, "INSERT INTO o SELECT a FROM t").unwrap();
        let OperatorSpec::Source(source) = &graph.vertices[0].chain[0].spec else {
            panic!("{graph:?}");
        };
        assert_eq!(source.table.unread, [1], "the watermark needs 'late' through 'f'");
        let both =
            "EXECUTE STATEMENT SET BEGIN INSERT INTO o SELECT a FROM t; INSERT INTO p SELECT b FROM t; END";
        assert_eq!(unread(both), [4]);
    }
}
