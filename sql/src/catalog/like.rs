//! `CREATE TABLE … LIKE`: one definition out of two, by Flink's rules.

use crate::error::{PlanError, Pos, Result};
use crate::parse::ddl::{ColumnDef, ColumnKind, CreateTable, LikeClause, MergingStrategy};
use crate::parse::position::Locate;
use std::collections::{HashMap, HashSet};

/// The definition `own` with what it takes over from `base`.
pub(super) fn merge(base: &CreateTable, own: &CreateTable, like: &LikeClause) -> Result<CreateTable> {
    let takes = |part: &str| like.merging(part) != MergingStrategy::Excluding;
    let mut merged = own.clone();
    merged.like = None;
    merged.columns = columns(base, own, like)?;
    if takes("WATERMARKS") && base.watermark.is_some() {
        match &own.watermark {
            Some(watermark) => overwrite(like, "WATERMARKS", "a WATERMARK", watermark.pos)?,
            None => merged.watermark.clone_from(&base.watermark),
        }
    }
    if takes("CONSTRAINTS") && base.primary_key.is_some() {
        match &own.primary_key {
            Some((pos, _)) => overwrite(like, "CONSTRAINTS", "a PRIMARY KEY", *pos)?,
            None => merged.primary_key.clone_from(&base.primary_key),
        }
    }
    if takes("DISTRIBUTION") && base.distribution.is_some() {
        match &own.distribution {
            Some(distribution) => overwrite(like, "DISTRIBUTION", "a distribution", distribution.pos)?,
            None => merged.distribution.clone_from(&base.distribution),
        }
    }
    if takes("PARTITIONS") && !base.partitioned_by.is_empty() {
        match own.partitioned_by.first() {
            Some(column) => overwrite(like, "PARTITIONS", "partitions", own.name.pos.ident(column))?,
            None => merged.partitioned_by.clone_from(&base.partitioned_by),
        }
    }
    if takes("OPTIONS") {
        let known: HashSet<&String> = base.options.iter().map(|option| &option.key).collect();
        if let Some(option) = own.options.iter().find(|option| known.contains(&option.key)) {
            overwrite(
                like,
                "OPTIONS",
                &format!("the option '{}'", option.key),
                option.pos,
            )?;
        }
        merged.options.clone_from(&base.options);
        merged.set_options(&own.options);
    }
    Ok(merged)
}

/// Rejects what both tables define, unless the new one may overwrite it.
fn overwrite(like: &LikeClause, part: &str, what: &str, pos: Pos) -> Result<()> {
    if like.merging(part) == MergingStrategy::Overwriting {
        return Ok(());
    }
    let how = if LikeClause::can_overwrite(part) {
        "OVERWRITING"
    } else {
        "EXCLUDING"
    };
    let base = &like.base;
    Err(PlanError::new(
        pos,
        format!("the table '{base}' already has {what}: write LIKE {base} ({how} {part})"),
    ))
}

/// The base's columns, then the new ones. One that overwrites another replaces it.
fn columns(base: &CreateTable, own: &CreateTable, like: &LikeClause) -> Result<Vec<ColumnDef>> {
    let part = |column: &ColumnDef| match column.kind {
        ColumnKind::Physical(_) => None,
        ColumnKind::Metadata { .. } => Some("METADATA"),
        ColumnKind::Computed { .. } => Some("GENERATED"),
    };
    let mut columns = base.columns.clone();
    columns.retain(|column| part(column).is_none_or(|part| like.merging(part) != MergingStrategy::Excluding));
    let mut indexes: HashMap<String, usize> = columns.iter().map(|c| c.name.value.clone()).zip(0..).collect();
    for column in &own.columns {
        match (indexes.remove(&column.name.value), part(column)) {
            (Some(index), Some(kind)) if part(&columns[index]) == Some(kind) => {
                let what = format!("the column '{}'", column.name.value);
                overwrite(like, kind, &what, own.name.pos.ident(&column.name))?;
                columns[index] = column.clone();
            }
            // Binding rejects a name that is there twice.
            _ => columns.push(column.clone()),
        }
    }
    Ok(columns)
}
