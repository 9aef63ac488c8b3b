//! The types in which a query's result goes to the client. The sink that writes its text knows only Arrow's types: neither the
//! session's time zone, nor what is declared inside a nested type.

use crate::bind::insert::BoundInsert;
use crate::bind::raw;
use crate::catalog::CatalogTable;
use crate::error::{self, Pos, Result};
use crate::members;
use crate::plan::{self, precision};
use crate::types::Length;
use arrow::datatypes::{DataType, Field, FieldRef, Schema};
use datafusion_expr::{Expr, LogicalPlan};
use holdfast_dataflow::connector::COLLECT;
use holdfast_dataflow::graph::TableSpec;
use holdfast_dataflow::text::member::{SHOWN_DIGITS, SHOWN_NAME, SHOWN_ZONE};
use holdfast_dataflow::zone::Zone;
use holdfast_functions::typing::{self, Typed};
use std::collections::HashMap;
use std::sync::Arc;

/// Sends a query's rows to the client. Every TIMESTAMP_LTZ column becomes a TIMESTAMP.
pub(super) fn to_client(plan: LogicalPlan, pos: Pos) -> Result<BoundInsert> {
    collect(plan, pos, |_, ty| match ty {
        DataType::Timestamp(unit, _) => DataType::Timestamp(*unit, None),
        other => other.clone(),
    })
}

/// Marks the members of nested columns with how they are shown.
pub(super) fn mark_members(query: &mut BoundInsert, zone: Zone) -> Result<()> {
    let has_members = query
        .table
        .physical
        .fields()
        .iter()
        .any(|field| field.data_type().is_nested());
    if has_members {
        let lengths = precision::of_columns(&query.plan);
        let shown = |index: usize, ty: &DataType| shown_type(ty, lengths[index].as_ref(), zone);
        let marked = collect(query.plan.clone(), query.pos, shown)?;
        if marked.table.physical != query.table.physical {
            *query = marked;
        }
    }
    Ok(())
}

fn collect(
    plan: LogicalPlan,
    pos: Pos,
    type_of: impl Fn(usize, &DataType) -> DataType,
) -> Result<BoundInsert> {
    let mut outputs = Vec::new();
    let mut fields = Vec::new();
    for (index, (relation, field)) in plan.schema().iter().enumerate() {
        let column = Typed::new(Expr::from((relation, field)), field.data_type().clone(), pos);
        let place = format!("in the result's column '{}'", field.name());
        raw::refuse(&column.ty, &place, pos)?;
        let shown = type_of(index, &column.ty);
        outputs.push(typing::coerce(column, &shown)?.expr.alias(field.name()));
        fields.push(Field::new(field.name(), shown, true));
    }
    let spec = TableSpec {
        name: COLLECT.to_owned(),
        connector: COLLECT.to_owned(),
        schema: Arc::new(Schema::new(fields)),
        ..TableSpec::default()
    };
    Ok(BoundInsert {
        table: Arc::new(CatalogTable::plain(spec, pos)),
        plan: plan::projection(outputs, plan).map_err(error::at(pos))?,
        pos,
        on_conflict: crate::parse::statement::OnConflict::default(),
    })
}

fn shown_type(ty: &DataType, length: Option<&Length>, zone: Zone) -> DataType {
    match ty {
        DataType::List(element) => DataType::List(shown_field(element, length, false, zone)),
        DataType::Map(entries, is_sorted) => {
            DataType::Map(shown_field(entries, length, false, zone), *is_sorted)
        }
        DataType::Struct(fields) => {
            let is_named = members::class(length).is_some();
            let shown = |(index, field): (usize, &FieldRef)| {
                shown_field(field, members::at(length, index), is_named, zone)
            };
            DataType::Struct(fields.iter().enumerate().map(shown).collect())
        }
        other => other.clone(),
    }
}

fn shown_field(field: &Field, length: Option<&Length>, is_named: bool, zone: Zone) -> FieldRef {
    let mut marks: HashMap<String, String> = field.metadata().clone().into();
    marks.extend(is_named.then(|| (SHOWN_NAME.to_owned(), String::new())));
    if let DataType::Timestamp(_, Some(_)) = field.data_type() {
        marks.insert(SHOWN_ZONE.to_owned(), zone.to_string());
    }
    if let (DataType::Timestamp(..) | DataType::Time32(_), Some(Length::Digits(digits))) =
        (field.data_type(), length)
    {
        marks.insert(SHOWN_DIGITS.to_owned(), digits.to_string());
    }
    Arc::new(
        field
            .clone()
            .with_data_type(shown_type(field.data_type(), length, zone))
            .with_metadata(marks),
    )
}
