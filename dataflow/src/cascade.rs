//! Cascades: a foreign key has deleted or updated the rows that refer to a parent, and the database has logged only the
//! parent's change. The job applies the same action to the rows that its state or its sinks have (docs/internals/adr/0108).

use crate::connector::ConnectorError;
use crate::descriptor::SinkKind;
use crate::expr::{ExprRef, Term};
use crate::graph::{JobGraph, TableSpec, Vertex};
use crate::operator::{CalcSpec, OperatorSpec};
use crate::resnapshot::{ResnapshotEffect, SourceConsumer, TruncatedSink, copied_column, snapshot_table};
use crate::rows::{RowBatch, RowKind};
use arrow::array::{AsArray, BooleanArray, Int64Array};
use arrow::compute::{CastOptions, cast, cast_with_options, filter_record_batch};
use arrow::datatypes::{DataType, Int64Type};
use arrow::error::ArrowError;
use arrow::record_batch::RecordBatch;
use std::collections::{BTreeMap, BTreeSet};
use std::mem::discriminant;
use std::sync::Arc;

/// The parents of one batch, which become one `IN` list in a sink.
const BATCH_PARENTS_MAX: usize = 1000;

/// The columns of a foreign key of up to two. A single column stands in both places.
pub type ForeignKeyColumns = [usize; 2];

/// The values of [`ForeignKeyColumns`]. They are integers, because only the database can compare texts by their collation.
pub type ReferencedKey = [i64; 2];

/// What becomes of the rows that refer to a parent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CascadeAction {
    Delete,
    SetNull,
    /// They follow the parent to its new key.
    Set(ReferencedKey),
}

/// The cascade of one parent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RowCascade {
    pub columns: ForeignKeyColumns,
    pub referenced: ReferencedKey,
    pub action: CascadeAction,
}

/// Cascades of one kind through one foreign key. No row is reached by two of them, so they may be applied in any order, and
/// more than once.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CascadeBatch {
    pub columns: ForeignKeyColumns,
    actions: BTreeMap<ReferencedKey, CascadeAction>,
    /// The new keys of [`CascadeAction::Set`].
    assigned: BTreeSet<ReferencedKey>,
}

/// Whether a column of this type can have the values of a [`ReferencedKey`].
#[must_use]
pub fn is_key_type(data_type: &DataType) -> bool {
    data_type.is_integer() || matches!(data_type, DataType::Decimal128(_, 0))
}

/// The parent to which each row refers; `None` if a column is NULL.
///
/// # Errors
/// If a column is not a number.
pub fn referenced_keys(
    rows: &RecordBatch,
    columns: ForeignKeyColumns,
) -> Result<Vec<Option<ReferencedKey>>, ArrowError> {
    let first = cast(rows.column(columns[0]), &DataType::Int64)?;
    let second = cast(rows.column(columns[1]), &DataType::Int64)?;
    let pairs = (first.as_primitive::<Int64Type>().iter()).zip(second.as_primitive::<Int64Type>());
    Ok(pairs.map(|(first, second)| Some([first?, second?])).collect())
}

impl CascadeBatch {
    /// An empty one.
    #[must_use]
    pub fn new(columns: ForeignKeyColumns) -> Self {
        Self {
            columns,
            actions: BTreeMap::new(),
            assigned: BTreeSet::new(),
        }
    }

    /// Returns false if the cascade must follow in another batch. An empty batch accepts every cascade of its columns.
    pub fn try_add(&mut self, cascade: RowCascade) -> bool {
        let new_key = match cascade.action {
            CascadeAction::Set(key) => Some(key),
            CascadeAction::Delete | CascadeAction::SetNull => None,
        };
        let is_alike = |own: &CascadeAction| discriminant(own) == discriminant(&cascade.action);
        let fits = cascade.columns == self.columns
            && self.actions.len() < BATCH_PARENTS_MAX
            && self.actions.values().next().is_none_or(is_alike)
            && !self.actions.contains_key(&cascade.referenced)
            && !self.assigned.contains(&cascade.referenced)
            && new_key.is_none_or(|key| !self.actions.contains_key(&key));
        if fits {
            self.actions.insert(cascade.referenced, cascade.action);
            self.assigned.extend(new_key);
        }
        fits
    }

    pub fn cascades(&self) -> impl Iterator<Item = RowCascade> {
        self.actions.iter().map(|(referenced, action)| RowCascade {
            columns: self.columns,
            referenced: *referenced,
            action: *action,
        })
    }

    /// Whether it deletes rows. Otherwise it updates them.
    #[must_use]
    pub fn deletes(&self) -> bool {
        self.actions.values().next() == Some(&CascadeAction::Delete)
    }

    /// Whether a repetition of an `earlier` batch could reach the rows that this one has updated.
    #[must_use]
    pub fn may_be_undone_by(&self, earlier: &Self) -> bool {
        let shares_column = self.columns.iter().any(|own| earlier.columns.contains(own));
        let is_reached =
            |key: &ReferencedKey| self.columns != earlier.columns || earlier.actions.contains_key(key);
        shares_column && self.assigned.iter().any(is_reached)
    }

    /// For each row, whether it refers to one of the parents.
    ///
    /// # Errors
    /// As [`referenced_keys`].
    pub fn reached(&self, rows: &RecordBatch) -> Result<Vec<bool>, ArrowError> {
        let keys = referenced_keys(rows, self.columns)?.into_iter();
        Ok(keys
            .map(|key| key.is_some_and(|key| self.actions.contains_key(&key)))
            .collect())
    }

    /// The deletions or the new versions of some of the rows that are [`Self::reached`].
    ///
    /// # Errors
    /// If a new value does not fit its column.
    pub fn changes(&self, rows: &RecordBatch, selected: &[bool]) -> Result<RowBatch, ArrowError> {
        let rows = filter_record_batch(rows, &BooleanArray::from(selected.to_vec()))?;
        let count = rows.num_rows();
        if self.deletes() {
            return Ok(RowBatch::new(rows, vec![RowKind::Delete; count]));
        }
        let old_keys = referenced_keys(&rows, self.columns)?;
        let strict = CastOptions {
            safe: false,
            ..CastOptions::default()
        };
        let mut arrays = rows.columns().to_vec();
        for (place, column) in self.columns.into_iter().enumerate() {
            let new_value = |old: &Option<ReferencedKey>| match self.actions.get(old.as_ref()?)? {
                CascadeAction::Set(new) => Some(new[place]),
                CascadeAction::Delete | CascadeAction::SetNull => None,
            };
            let values: Int64Array = old_keys.iter().map(new_value).collect();
            arrays[column] =
                cast_with_options(&values, rows.schema_ref().field(column).data_type(), &strict)?;
        }
        let updated = RecordBatch::try_new(rows.schema(), arrays)?;
        Ok(RowBatch::new(updated, vec![RowKind::UpdateAfter; count]))
    }
}

/// How the physical columns of a source reach an operator's state or a sink.
#[derive(Debug, Clone)]
pub struct CascadeRoute {
    /// For each column there, the source's column whose values it has.
    origins: Vec<Option<usize>>,
    /// The source's columns that a filter or a computed value reads.
    computed_from: BTreeSet<usize>,
}

impl CascadeRoute {
    /// For a table with this many columns, which arrive as they are.
    #[must_use]
    pub fn unchanged(width: usize) -> Self {
        Self {
            origins: (0..width).map(Some).collect(),
            computed_from: BTreeSet::new(),
        }
    }

    fn pass(&mut self, calc: &CalcSpec) {
        let projection = calc.projection.as_deref();
        let computed = projection.into_iter().flatten();
        let computed = computed.filter(|expression| copied_column(expression).is_none());
        for term in computed
            .chain(&calc.filter)
            .flat_map(|expression| expression.terms())
        {
            if let Term::Column(input) = term {
                self.computed_from.extend(self.origin(input));
            }
        }
        if let Some(projection) = projection {
            let origin = |expression: &ExprRef| self.origin(copied_column(expression)?);
            self.origins = projection.iter().map(origin).collect();
        }
    }

    fn origin(&self, column: usize) -> Option<usize> {
        *self.origins.get(column)?
    }

    fn copy_of(&self, column: usize) -> Option<usize> {
        self.origins.iter().position(|origin| *origin == Some(column))
    }

    /// Where a foreign key's columns arrive. `None` if they do not, or if an update of them changes other values too.
    fn columns(&self, columns: ForeignKeyColumns, is_update: bool) -> Option<ForeignKeyColumns> {
        let copy = |column: usize| {
            let copies = self.origins.iter().filter(|origin| **origin == Some(column));
            let stands_alone = copies.count() == 1 && !self.computed_from.contains(&column);
            self.copy_of(column).filter(|_| stands_alone || !is_update)
        };
        Some([copy(columns[0])?, copy(columns[1])?])
    }

    fn batch(&self, batch: &CascadeBatch) -> Option<CascadeBatch> {
        Some(CascadeBatch {
            columns: self.columns(batch.columns, !batch.deletes())?,
            ..batch.clone()
        })
    }

    /// A source's request in the columns of this sink.
    ///
    /// # Errors
    /// If the route does not carry it.
    pub fn request(&self, request: &SinkCascade) -> Result<SinkCascade, ConnectorError> {
        let is_missing =
            || ConnectorError::definition("a sink lacks the columns of the foreign key".to_owned());
        let hashed = request.hashed.iter().filter_map(|column| self.copy_of(*column));
        Ok(SinkCascade {
            batch: self.batch(&request.batch).ok_or_else(is_missing)?,
            hashed: hashed.collect(),
            rows_max: request.rows_max,
        })
    }
}

/// The routes to all consumers of a source.
#[derive(Debug, Clone, Default)]
pub struct CascadeRoutes {
    /// To the operators that keep the rows by key, and get the source's markers.
    pub state: Vec<CascadeRoute>,
    /// To the sinks that no state precedes.
    pub sinks: Vec<CascadeRoute>,
}

impl CascadeRoutes {
    /// Whether all consumers can apply a cascade through these columns. All operators get the same marker.
    #[must_use]
    pub fn carry(&self, columns: ForeignKeyColumns, is_update: bool) -> bool {
        let arrival = |route: &CascadeRoute| route.columns(columns, is_update);
        let in_state: BTreeSet<_> = self.state.iter().map(arrival).collect();
        in_state.len() <= 1
            && self
                .state
                .iter()
                .chain(&self.sinks)
                .all(|route| arrival(route).is_some())
    }

    /// A batch in the columns of the operators' state, if there are such operators.
    #[must_use]
    pub fn for_state(&self, batch: &CascadeBatch) -> Option<CascadeBatch> {
        self.state.first()?.batch(batch)
    }
}

/// What a sink applies to the rows that its table has now.
#[derive(Debug, Clone)]
pub struct SinkCascade {
    pub batch: CascadeBatch,
    /// The columns of [`crate::resnapshot::KeyChecksum`].
    pub hashed: Vec<usize>,
    /// With a job's first cascade, the number of its rows. A table with more has another writer, and must stay unchanged.
    pub rows_max: Option<u64>,
}

/// Calls [`crate::connector::Sink::cascade`] of each of a source's sinks, and returns the answer of one. It blocks.
pub type CascadeSinks = Arc<dyn Fn(&SinkCascade) -> Result<Vec<u64>, ConnectorError> + Send + Sync>;

/// How a source can have cascades applied.
#[derive(Clone)]
pub struct CascadeTargets {
    pub routes: CascadeRoutes,
    pub apply_to_sinks: CascadeSinks,
}

impl JobGraph {
    /// The routes from the source with which a vertex begins, and the sink at the end of each of [`CascadeRoutes::sinks`].
    /// `None` unless the operators' state and those sinks have all of the source's rows.
    #[must_use]
    pub fn cascade_routes<'a>(
        &'a self,
        source: &'a Vertex,
    ) -> Option<(CascadeRoutes, Vec<TruncatedSink<'a>>)> {
        let table = snapshot_table(source)?;
        let mut routes = CascadeRoutes::default();
        let mut sinks = Vec::new();
        for consumer in self.consumers(source) {
            let calcs = self.calcs_before(source, &consumer)?;
            let mut route = CascadeRoute::unchanged(table.schema.fields().len());
            calcs.iter().for_each(|calc| route.pass(calc));
            match (&consumer.node.spec, consumer.effect(table)) {
                (_, ResnapshotEffect::Differences) => routes.state.push(route),
                (OperatorSpec::Sink(sink), _) if sink.descriptor.sink == Some(SinkKind::Discard) => {}
                (OperatorSpec::Sink(sink), ResnapshotEffect::Overwrites) if applies_cascades(table, sink) => {
                    let projections = calcs.iter().filter_map(|calc| calc.projection.as_deref());
                    sinks.push(TruncatedSink::new(table, &projections.collect::<Vec<_>>(), sink));
                    routes.sinks.push(route);
                }
                _ => return None,
            }
        }
        Some((routes, sinks))
    }

    /// The calculations between a source and a consumer, in their order. `None` if there is any other operator.
    fn calcs_before<'a>(
        &'a self,
        source: &'a Vertex,
        consumer: &SourceConsumer<'_>,
    ) -> Option<Vec<&'a CalcSpec>> {
        let mut vertices = vec![source];
        for id in consumer.edges.as_ref()? {
            let edge = self.edges.iter().find(|edge| edge.id == *id)?;
            vertices.push(self.vertex(edge.to)?);
        }
        let nodes = vertices.into_iter().flat_map(|vertex| &vertex.chain);
        let mut calcs = Vec::new();
        for node in nodes.take_while(|node| !std::ptr::eq(*node, consumer.node)) {
            match &node.spec {
                OperatorSpec::Source(source) => calcs.extend(&source.computed),
                OperatorSpec::Calc(calc) => calcs.push(calc),
                _ => return None,
            }
        }
        Some(calcs)
    }
}

/// A sink that holds its changes writes them only some time after their checkpoint.
fn applies_cascades(source: &TableSpec, sink: &TableSpec) -> bool {
    source.retracts_by_key && sink.descriptor.truncates && !sink.guarantee.holds() && !sink.has_other_writer
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_has_no_cascade_that_reaches_the_rows_of_another() {
        let moved = |old, new| RowCascade {
            columns: [1, 1],
            referenced: [old, old],
            action: CascadeAction::Set([new, new]),
        };
        let mut batch = CascadeBatch::new([1, 1]);
        for (cascade, fits) in [
            (moved(1, 2), true),
            (moved(3, 4), true),
            (moved(2, 5), false),
            (moved(5, 1), false),
            (moved(1, 6), false),
        ] {
            assert_eq!(batch.try_add(cascade), fits, "{cascade:?}");
        }
        let mut later = CascadeBatch::new([1, 1]);
        assert!(later.try_add(moved(2, 5)) && !later.may_be_undone_by(&batch));
        assert!(later.try_add(moved(7, 3)) && later.may_be_undone_by(&batch));
    }
}
