//! One table: binds its definition, and says what its connector gets.

use crate::bind::expr::{Place, Scope};
use crate::bind::{Typed, operator};
use crate::error::{self, PlanError, Pos, Result, did_you_mean};
use crate::lookup::{self, Columns};
use crate::lower::precision;
use crate::parse::ddl::{ColumnKind, CreateTable, TableOption, WatermarkDef};
use crate::types;
use arrow::datatypes::{DataType, Field, Fields, Schema, SchemaRef};
use datafusion_common::tree_node::{Transformed, TreeNode};
use datafusion_common::{Column, DFSchema, TableReference};
use datafusion_expr::Expr;
use holdfast_dataflow::connector::{COLLECT, ConnectorError};
use holdfast_dataflow::graph::TableSpec;
use sqlparser::ast::Ident;
use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

/// Metadata of Flink's connectors whose own type is TIMESTAMP_LTZ.
const INSTANTS: [&str; 2] = ["timestamp", "file.modification-time"];

/// A table with everything bound.
#[derive(Debug, Clone)]
pub(crate) struct Table {
    /// Its name.
    pub name: String,
    /// All columns, computed ones included.
    pub schema: SchemaRef,
    /// What the connector reads or writes, metadata included.
    pub physical: SchemaRef,
    /// One expression per column over the physical ones, if any column is computed.
    pub computed: Option<Vec<Expr>>,
    /// The time attribute and its watermark, over all columns.
    pub watermark: Option<(usize, Expr)>,
    /// The declared lengths and precisions that Arrow's types do not carry, by column.
    pub lengths: BTreeMap<String, types::Length>,
    /// Connector and options.
    pub spec: TableSpec,
    /// Place of the WITH clause.
    pub with_pos: Pos,
    /// Place of every option.
    pub option_pos: BTreeMap<String, Pos>,
    /// Place of its CREATE TABLE, which tells it from other tables that have had its name.
    pub declared: Pos,
    /// The options that come from a hint.
    pub(super) hint: Vec<TableOption>,
    /// Places of the VIRTUAL columns among the connector's, in their order.
    read_only: Vec<usize>,
}

impl Table {
    /// A table that has only the connector's columns.
    pub(crate) fn plain(spec: TableSpec, pos: Pos) -> Self {
        Table {
            name: spec.name.clone(),
            schema: Arc::clone(&spec.schema),
            physical: Arc::clone(&spec.schema),
            computed: None,
            watermark: None,
            lengths: BTreeMap::new(),
            spec,
            with_pos: pos,
            option_pos: BTreeMap::new(),
            declared: pos,
            hint: Vec::new(),
            read_only: Vec::new(),
        }
    }

    fn set_options(&mut self, options: &[TableOption]) {
        for TableOption { key, pos, value } in options.iter().cloned() {
            self.option_pos.insert(key.clone(), pos);
            if key == "connector" {
                self.spec.connector = value;
            } else {
                self.spec.options.insert(key, value);
            }
        }
    }

    /// The table with a hint's options over its own.
    pub(super) fn hinted(&self, options: &[TableOption]) -> Self {
        let mut table = self.clone();
        table.set_options(options);
        table.hint = options.to_vec();
        table
    }

    /// Only a table that is used needs a connector: others may be there for LIKE.
    pub(super) fn check_connector(&self) -> Result<()> {
        let reason = match self.spec.connector.as_str() {
            "" => "needs WITH ('connector' = '...', ...)",
            COLLECT => "cannot have the 'connector' 'collect': a SELECT without INSERT INTO shows its rows",
            _ => return Ok(()),
        };
        Err(PlanError::new(
            self.error_pos(reason),
            format!("the table '{}' {reason}", self.name),
        ))
    }

    /// The table as an INSERT sees it: without computed and VIRTUAL columns.
    pub(crate) fn written(&self) -> Self {
        // A column that stays moves up by the number of VIRTUAL ones before it.
        let moved = |place: &usize| {
            self.read_only
                .binary_search(place)
                .err()
                .map(|before| place - before)
        };
        let fields = self.physical.fields().iter().enumerate();
        let fields: Fields = fields
            .filter_map(|(place, field)| moved(&place).map(|_| Arc::clone(field)))
            .collect();
        let metadata = self.spec.metadata.iter();
        let spec = TableSpec {
            schema: Arc::new(Schema::new(fields)),
            primary_key: self.spec.primary_key.iter().filter_map(moved).collect(),
            partitioned_by: self.spec.partitioned_by.iter().filter_map(moved).collect(),
            metadata: metadata
                .filter_map(|(place, key)| Some((moved(place)?, key.clone())))
                .collect(),
            ..self.spec.clone()
        };
        Table {
            with_pos: self.with_pos,
            option_pos: self.option_pos.clone(),
            lengths: self.lengths.clone(),
            ..Table::plain(spec, self.declared)
        }
    }

    /// The columns of the PRIMARY KEY among all columns.
    pub(crate) fn key(&self) -> Vec<usize> {
        let names = self
            .spec
            .primary_key
            .iter()
            .map(|place| self.physical.field(*place).name().as_str());
        places(&self.schema, &names.collect::<Vec<_>>())
    }

    /// What its connector has refused, at its place in the script.
    pub(crate) fn refused(&self, error: &ConnectorError) -> PlanError {
        PlanError::new(self.error_pos(&error.to_string()), error.to_string())
    }

    /// Where an error of the connector belongs: the first option that its text names, else the WITH clause.
    pub(crate) fn error_pos(&self, message: &str) -> Pos {
        self.option_pos
            .iter()
            .filter(|(key, _)| message.contains(&format!("'{key}'")))
            .max_by_key(|(key, _)| key.len())
            .map_or(self.with_pos, |(_, pos)| *pos)
    }
}

/// Binds a definition. `name` is what plans and errors call the table.
pub(super) fn bind(def: &CreateTable, name: String, pos: Pos) -> Result<Table> {
    check_names(def, pos)?;
    let key = def.primary_key.as_ref().map_or(&[][..], |(_, key)| key);
    let key = physical_names(def, "PRIMARY KEY", key, pos)?;
    let partitions = physical_names(def, "PARTITIONED BY", &def.partitioned_by, pos)?;
    let (mut physical, mut metadata, mut read_only) = (Vec::new(), BTreeMap::new(), Vec::new());
    for column in &def.columns {
        if let ColumnKind::Metadata { key, is_virtual, .. } = &column.kind {
            metadata.insert(physical.len(), key.clone());
            read_only.extend(is_virtual.then_some(physical.len()));
        }
        if let Some(ty) = column.kind.declared() {
            let nullable = ty.nullable && !key.contains(&column.name.value.as_str());
            physical.push(Field::new(&column.name.value, ty.data.clone(), nullable));
        }
    }
    if physical.is_empty() {
        return Err(PlanError::new(
            pos,
            format!("the table '{name}' has no physical column"),
        ));
    }
    let physical = Arc::new(Schema::new(physical));
    let (schema, computed) = columns(def, &def.name.last.value, &physical, pos)?;
    let watermark = match &def.watermark {
        Some(watermark) => Some(bind_watermark(watermark, &def.name.last.value, &schema)?),
        None => None,
    };
    let declared = || {
        def.columns
            .iter()
            .filter_map(|column| Some((&column.name.value, column.kind.declared()?)))
    };
    let lengths = declared().filter_map(|(name, ty)| match (&ty.data, ty.length?) {
        (DataType::Utf8, types::Length::Fixed(length) | types::Length::Max(length)) => {
            Some((name.clone(), length))
        }
        _ => None,
    });
    let spec = TableSpec {
        name,
        lengths: lengths.collect(),
        primary_key: places(&physical, &key),
        partitioned_by: places(&physical, &partitions),
        metadata,
        schema: physical,
        ..TableSpec::default()
    };
    let mut table = Table {
        schema,
        computed,
        watermark,
        lengths: declared()
            .filter_map(|(name, ty)| Some((name.clone(), ty.length?)))
            .collect(),
        with_pos: def.with_pos,
        read_only,
        ..Table::plain(spec, pos)
    };
    table.set_options(&def.options);
    cast_instants(&mut table, pos)?;
    if let Some(exprs) = table.computed.take() {
        let exprs = exprs
            .into_iter()
            .map(|expr| precision::computed(expr, &table, pos));
        table.computed = Some(exprs.collect::<Result<_>>()?);
    }
    Ok(table)
}

/// Metadata that is an instant and is declared as TIMESTAMP shows the job's local time. A connector knows no time zone, so
/// it gets a TIMESTAMP_LTZ, and the table casts.
fn cast_instants(table: &mut Table, pos: Pos) -> Result<()> {
    let column = |field: &Field| Expr::Column(Column::new_unqualified(field.name()));
    let (mut fields, mut casts) = (table.physical.fields().to_vec(), BTreeMap::new());
    for (place, key) in &table.spec.metadata {
        let declared = table.physical.field(*place);
        if let DataType::Timestamp(unit, None) = declared.data_type()
            && INSTANTS.contains(&key.as_str())
        {
            let instant = DataType::Timestamp(*unit, Some(types::UTC.into()));
            fields[*place] = Arc::new(declared.clone().with_data_type(instant.clone()));
            let cast = operator::coerce(Typed::new(column(declared), instant, pos), declared.data_type())?;
            casts.insert(declared.name().clone(), cast.expr);
        }
    }
    if casts.is_empty() {
        return Ok(());
    }
    let all = || table.schema.fields().iter().map(|field| column(field)).collect();
    for expr in table.computed.get_or_insert_with(all) {
        let cast = expr.clone().transform_up(|e| {
            Ok(match e.try_as_col().and_then(|column| casts.get(&column.name)) {
                Some(cast) => Transformed::yes(cast.clone()),
                None => Transformed::no(e),
            })
        });
        *expr = cast.map_err(error::at(pos))?.data;
    }
    table.physical = Arc::new(Schema::new(fields));
    table.spec.schema = Arc::clone(&table.physical);
    Ok(())
}

/// Where columns stand in a schema.
fn places(schema: &Schema, names: &[&str]) -> Vec<usize> {
    let places = lookup::places(schema);
    names
        .iter()
        .filter_map(|name| places.get(name).copied())
        .collect()
}

fn check_names(def: &CreateTable, pos: Pos) -> Result<()> {
    let (mut seen, mut metadata) = (HashSet::new(), HashSet::new());
    for column in &def.columns {
        if let ColumnKind::Metadata { key, .. } = &column.kind
            && !metadata.insert(key)
        {
            return Err(PlanError::new(
                pos.ident(&column.name),
                format!("two columns have the metadata '{key}': compute the second one from the first"),
            ));
        }
        if !seen.insert(&column.name.value) {
            return Err(PlanError::new(
                pos.ident(&column.name),
                format!("the column '{}' is defined twice", column.name.value),
            ));
        }
    }
    Ok(())
}

/// The names in a clause that takes only physical columns.
fn physical_names<'a>(
    def: &CreateTable,
    clause: &str,
    columns: &'a [Ident],
    pos: Pos,
) -> Result<Vec<&'a str>> {
    for column in columns {
        let physical = def
            .columns
            .iter()
            .any(|c| c.name.value == column.value && matches!(c.kind, ColumnKind::Physical(_)));
        if !physical {
            return Err(PlanError::new(
                pos.ident(column),
                format!("{clause}: the table has no physical column '{}'", column.value),
            ));
        }
    }
    let mut seen = HashSet::new();
    Ok(columns
        .iter()
        .map(|c| c.value.as_str())
        .filter(|name| seen.insert(*name))
        .collect())
}

fn scope_schema(table: &str, schema: &Schema) -> Result<DFSchema> {
    DFSchema::try_from_qualified_schema(TableReference::bare(table), schema)
        .map_err(error::at(Pos::default()))
}

/// All columns in order, and their expressions over the physical ones if any is computed.
fn columns(
    def: &CreateTable,
    name: &str,
    physical: &SchemaRef,
    pos: Pos,
) -> Result<(SchemaRef, Option<Vec<Expr>>)> {
    if physical.fields().len() == def.columns.len() {
        return Ok((Arc::clone(physical), None));
    }
    let over = scope_schema(name, physical)?;
    let over = Columns::new(&over);
    let places = lookup::places(physical);
    let mut fields = Vec::with_capacity(def.columns.len());
    let mut exprs = Vec::with_capacity(def.columns.len());
    for column in &def.columns {
        match &column.kind {
            ColumnKind::Physical(_) | ColumnKind::Metadata { .. } => {
                let index = places.get(column.name.value.as_str());
                let index = index.ok_or_else(|| PlanError::new(pos, "a physical column is missing"))?;
                fields.push(physical.field(*index).clone());
                exprs.push(Expr::Column(Column::new_unqualified(&column.name.value)));
            }
            ColumnKind::Computed { expression, .. } => {
                let scope = Scope {
                    columns: &over,
                    place: Place::Table,
                    pending: None,
                    pos: pos.ident(&column.name),
                };
                let bound = scope.bind(expression)?;
                if matches!(bound.ty, DataType::Null | DataType::Interval(_)) {
                    return Err(PlanError::new(
                        bound.pos,
                        format!(
                            "a column cannot have the type {}: write a CAST",
                            types::name(&bound.ty)
                        ),
                    ));
                }
                fields.push(Field::new(&column.name.value, bound.ty, true));
                exprs.push(unqualified(bound.expr)?);
            }
        }
    }
    Ok((Arc::new(Schema::new(fields)), Some(exprs)))
}

/// Column references without their table, as the operators use them.
fn unqualified(expr: Expr) -> Result<Expr> {
    expr.transform(|e| {
        Ok(match e {
            Expr::Column(column) => Transformed::yes(Expr::Column(Column::new_unqualified(column.name))),
            other => Transformed::no(other),
        })
    })
    .map(|t| t.data)
    .map_err(error::at(Pos::default()))
}

fn bind_watermark(def: &WatermarkDef, table: &str, schema: &SchemaRef) -> Result<(usize, Expr)> {
    let pos = def.pos.ident(&def.column);
    let Ok(index) = schema.index_of(&def.column.value) else {
        let names = schema.fields().iter().map(|f| f.name().as_str());
        return Err(PlanError::new(
            pos,
            format!(
                "WATERMARK: unknown column '{}'{}",
                def.column.value,
                did_you_mean(&def.column.value, names)
            ),
        ));
    };
    let ty = schema.field(index).data_type();
    if !matches!(ty, DataType::Timestamp(..)) {
        return Err(PlanError::new(
            pos,
            format!(
                "the column '{}' of a WATERMARK is TIMESTAMP(3) or TIMESTAMP_LTZ(3), not {}",
                def.column.value,
                types::name(ty)
            ),
        ));
    }
    let over = scope_schema(table, schema)?;
    let scope = Scope {
        columns: &Columns::new(&over),
        place: Place::Table,
        pending: None,
        pos: def.pos,
    };
    let bound = scope.bind(&def.expression)?;
    let fits = matches!((&bound.ty, ty), (DataType::Timestamp(_, a), DataType::Timestamp(_, b)) if a == b);
    if !fits {
        return Err(PlanError::new(
            bound.pos,
            format!(
                "a watermark on {} must be {}, not {}",
                def.column.value,
                types::name(ty),
                types::name(&bound.ty)
            ),
        ));
    }
    let bound = operator::coerce(bound, ty)?;
    Ok((index, unqualified(bound.expr)?))
}
