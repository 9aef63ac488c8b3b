//! What streaming adds to DataFusion's logical plans: tables as sources of scans, window table functions, and the
//! properties that travel with columns (time attributes and window bounds).

use crate::catalog::Table;
use crate::lookup::Columns;
use crate::lower::drawn::Drawing;
use crate::operation::Operation;
use arrow::datatypes::{DataType, Field, SchemaRef, TimeUnit};
use datafusion_common::{Column, DFSchema, DFSchemaRef, DataFusionError, ExprSchema};
use datafusion_expr::logical_plan::{Extension, Projection, UserDefinedLogicalNodeCore};
use datafusion_expr::{Expr, ExprSchemable, LogicalPlan, TableSource};
use holdfast_dataflow::operator::WindowKind;
use holdfast_dataflow::zone::Zone;
use std::cmp::Ordering;
use std::collections::HashSet;
use std::fmt;
use std::sync::Arc;

/// Names of the columns that a window table function appends.
pub(crate) const WINDOW_COLUMNS: [&str; 3] = ["window_start", "window_end", "window_time"];

/// A table under a scan.
#[derive(Debug)]
pub(crate) struct ScanSource(pub Arc<Table>);

impl TableSource for ScanSource {
    fn schema(&self) -> SchemaRef {
        Arc::clone(&self.0.schema)
    }
}

/// The table of a scan.
pub(crate) fn scanned(source: &Arc<dyn TableSource>) -> Option<&Arc<Table>> {
    source.downcast_ref::<ScanSource>().map(|scan| &scan.0)
}

/// Window kinds with the traits that plans need; milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Windows {
    pub shape: Shape,
    /// Distance of two windows' ends: the size for tumbling windows, and 1 for sessions.
    pub slide_ms: i64,
    /// Length: of the longest where they cumulate, and of the shortest session, which is the gap.
    pub size_ms: i64,
    /// Shift of the boundaries.
    pub offset_ms: i64,
    /// Whether the time is a `TIMESTAMP_LTZ`; [`WindowTvf`] finds that out.
    pub over_instants: bool,
    /// Whether the time is `PROCTIME()`. No watermark says when such windows end.
    pub processing_time: bool,
}

/// Where windows begin.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Shape {
    /// Their size before their end: `TUMBLE` and `HOP`.
    Sliding,
    /// At a multiple of their size: `CUMULATE`.
    Cumulating,
    /// With a row, among those of the keys of `PARTITION BY`.
    Sessions,
    /// With a row, among those of the other keys of `GROUP BY SESSION(…)`.
    GroupSessions,
}

impl Windows {
    pub(crate) fn new(shape: Shape, slide_ms: i64, size_ms: i64, offset_ms: i64) -> Self {
        Windows {
            shape,
            slide_ms,
            size_ms,
            offset_ms,
            over_instants: false,
            processing_time: false,
        }
    }

    pub(crate) fn are_sessions(self) -> bool {
        matches!(self.shape, Shape::Sessions | Shape::GroupSessions)
    }

    /// The clocks that the windows go by, in a job of this zone.
    pub(crate) fn zone(self, of_job: Zone) -> Zone {
        if self.over_instants { of_job } else { Zone::UTC }
    }

    /// The form of the job graph.
    pub(crate) fn kind(self) -> WindowKind {
        let Windows {
            slide_ms,
            size_ms,
            offset_ms,
            ..
        } = self;
        match self.shape {
            Shape::Sessions | Shape::GroupSessions => WindowKind::Session { gap_ms: size_ms },
            _ if slide_ms == size_ms => WindowKind::Tumble { size_ms, offset_ms },
            Shape::Sliding => WindowKind::Hop {
                slide_ms,
                size_ms,
                offset_ms,
            },
            Shape::Cumulating => WindowKind::Cumulate {
                step_ms: slide_ms,
                size_ms,
                offset_ms,
            },
        }
    }
}

/// `TABLE(TUMBLE(...))` and its like: the input's columns and the window's three.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct WindowTvf {
    /// The rows.
    pub input: LogicalPlan,
    /// Their time attribute.
    pub time: Column,
    /// `PARTITION BY`, of sessions.
    pub keys: Vec<Column>,
    /// The windows.
    pub windows: Windows,
    /// Of start, end and time.
    names: [String; 3],
    schema: DFSchemaRef,
}

impl WindowTvf {
    /// Where the script names the time attribute.
    pub(crate) fn line(&self) -> u32 {
        let span = self.time.spans.first();
        span.and_then(|span| span.start.line.try_into().ok()).unwrap_or(0)
    }

    /// A plan that appends the window columns.
    pub(crate) fn plan(
        input: LogicalPlan,
        time: Column,
        keys: Vec<Column>,
        windows: Windows,
        names: [String; 3],
    ) -> Result<LogicalPlan, DataFusionError> {
        let node = Self::new(input, time, keys, windows, names)?;
        Ok(LogicalPlan::Extension(Extension { node: Arc::new(node) }))
    }

    fn new(
        input: LogicalPlan,
        time: Column,
        keys: Vec<Column>,
        mut windows: Windows,
        names: [String; 3],
    ) -> Result<Self, DataFusionError> {
        let time_type = input.schema().field_from_column(&time)?.data_type().clone();
        windows.over_instants = matches!(time_type, DataType::Timestamp(_, Some(_)));
        let mut fields: Vec<_> = input
            .schema()
            .iter()
            .map(|(relation, field)| (relation.cloned(), Arc::clone(field)))
            .collect();
        for (name, ty) in names.iter().zip(window_types(&time_type)) {
            fields.push((None, Arc::new(Field::new(name, ty, true))));
        }
        let schema = DFSchema::new_with_metadata(fields, Default::default())?;
        Ok(WindowTvf {
            input,
            time,
            keys,
            windows,
            names,
            schema: Arc::new(schema),
        })
    }
}

/// Types of window_start, window_end and window_time for a time attribute of a type.
pub(crate) fn window_types(time: &DataType) -> [DataType; 3] {
    let plain = DataType::Timestamp(TimeUnit::Millisecond, None);
    let zone = match time {
        DataType::Timestamp(_, zone) => zone.clone(),
        _ => None,
    };
    [
        plain.clone(),
        plain,
        DataType::Timestamp(TimeUnit::Millisecond, zone),
    ]
}

impl PartialOrd for WindowTvf {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        (self == other).then_some(Ordering::Equal)
    }
}

impl UserDefinedLogicalNodeCore for WindowTvf {
    fn name(&self) -> &str {
        "WindowTvf"
    }

    fn inputs(&self) -> Vec<&LogicalPlan> {
        vec![&self.input]
    }

    fn schema(&self) -> &DFSchemaRef {
        &self.schema
    }

    fn expressions(&self) -> Vec<Expr> {
        std::iter::once(&self.time)
            .chain(&self.keys)
            .cloned()
            .map(Expr::Column)
            .collect()
    }

    fn prevent_predicate_push_down_columns(&self) -> HashSet<String> {
        if self.windows.are_sessions() {
            // A row that is left out may have joined two sessions.
            return self
                .schema
                .fields()
                .iter()
                .map(|field| field.name().clone())
                .collect();
        }
        self.names.iter().cloned().collect()
    }

    fn fmt_for_explain(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "WindowTvf: {:?} on {}", self.windows, self.time)
    }

    fn with_exprs_and_inputs(
        &self,
        exprs: Vec<Expr>,
        inputs: Vec<LogicalPlan>,
    ) -> Result<Self, DataFusionError> {
        let column =
            |at: usize, former: &Column| exprs.get(at).and_then(Expr::try_as_col).unwrap_or(former).clone();
        let keys = (1..).zip(&self.keys).map(|(at, key)| column(at, key)).collect();
        let input = inputs
            .into_iter()
            .next()
            .ok_or_else(|| DataFusionError::Internal("a window table function has one input".into()))?;
        Self::new(
            input,
            column(0, &self.time),
            keys,
            self.windows,
            self.names.clone(),
        )
    }

    fn necessary_children_exprs(&self, output_columns: &[usize]) -> Option<Vec<Vec<usize>>> {
        let width = self.input.schema().fields().len();
        let own = std::iter::once(&self.time).chain(&self.keys);
        let own: Option<Vec<usize>> = own
            .map(|column| self.input.schema().maybe_index_of_column(column))
            .collect();
        let mut needed: Vec<usize> = output_columns
            .iter()
            .copied()
            .filter(|i| *i < width)
            .chain(own?)
            .collect();
        needed.sort_unstable();
        needed.dedup();
        Some(vec![needed])
    }
}

/// The column that an expression is, under whatever name.
pub(crate) fn plain_column(expr: &Expr) -> Option<&Column> {
    match expr {
        Expr::Column(column) => Some(column),
        Expr::Alias(alias) => plain_column(&alias.expr),
        _ => plain_column(crate::functions::cast::widened_value(expr)?),
    }
}

/// A projection. DataFusion would look for each column among all of the input.
pub(crate) fn projection(exprs: Vec<Expr>, input: LogicalPlan) -> Result<LogicalPlan, DataFusionError> {
    let columns = Columns::new(input.schema());
    let field = |expr: &Expr| match (
        expr,
        plain_column(expr).and_then(|column| columns.index_of(column)),
    ) {
        (Expr::Alias(alias), Some(index)) => {
            let field = input.schema().field(index).as_ref().clone();
            Ok((alias.relation.clone(), Arc::new(field.with_name(&alias.name))))
        }
        _ => expr.to_field(input.schema()),
    };
    let fields = exprs.iter().map(field).collect::<Result<Vec<_>, _>>()?;
    let schema = DFSchema::new_with_metadata(fields, Default::default())?;
    Projection::try_new_with_schema(exprs, Arc::new(input), Arc::new(schema)).map(LogicalPlan::Projection)
}

/// What is known of a plan's columns.
#[derive(Debug, Clone, Default)]
pub(crate) struct Props {
    /// Whether the column is a time attribute.
    pub rowtime: Vec<bool>,
    /// The window that every row is attached to.
    pub window: Option<Attached>,
}

/// Which columns are the bounds of the row's window.
#[derive(Debug, Clone)]
pub(crate) struct Attached {
    /// The windows.
    pub windows: Windows,
    /// Per column: 0 start, 1 end, 2 time.
    pub roles: Vec<Option<usize>>,
}

impl Props {
    pub(crate) fn nothing(width: usize) -> Self {
        Props {
            rowtime: vec![false; width],
            window: None,
        }
    }

    /// Whether rows have a window that a watermark ends.
    pub(crate) fn ends_by_watermark(&self) -> bool {
        self.window
            .as_ref()
            .is_some_and(|window| !window.windows.processing_time)
    }

    /// The role of a column: 0 window_start, 1 window_end, 2 window_time.
    pub(crate) fn role(&self, column: usize) -> Option<usize> {
        self.window
            .as_ref()
            .and_then(|w| w.roles.get(column).copied().flatten())
    }
}

/// The properties of a plan's columns.
pub(crate) fn props(plan: &LogicalPlan) -> Props {
    let width = plan.schema().fields().len();
    match plan {
        LogicalPlan::TableScan(scan) => scan_props(scan, width),
        LogicalPlan::Filter(filter) => props(&filter.input),
        LogicalPlan::SubqueryAlias(alias) => props(&alias.input),
        LogicalPlan::Projection(p) => carried(&props(&p.input), p.input.schema(), &p.expr),
        LogicalPlan::Aggregate(a) => {
            let mut out = carried(&props(&a.input), a.input.schema(), &a.group_expr);
            let extra = width - a.group_expr.len();
            let is_rowtime = |i| out.role(i) == Some(2) && out.ends_by_watermark();
            out.rowtime = (0..a.group_expr.len()).map(is_rowtime).collect();
            out.rowtime.extend(std::iter::repeat_n(false, extra));
            if let Some(window) = &mut out.window {
                window.roles.extend(std::iter::repeat_n(None, extra));
            }
            out
        }
        LogicalPlan::Union(union) => union_props(&union.inputs, width),
        LogicalPlan::Extension(extension) if let Some(drawing) = Drawing::of(extension) => {
            let columns: Vec<Expr> = plan.schema().columns().into_iter().map(Expr::Column).collect();
            carried(&props(&drawing.input), drawing.input.schema(), &columns)
        }
        LogicalPlan::Extension(_) if let Some(operation) = Operation::of(plan) => operation.props(),
        LogicalPlan::Extension(extension) => match window_tvf(extension) {
            Some(tvf) => {
                let mut out = Props::nothing(width);
                out.rowtime[width - 1] = !tvf.windows.processing_time;
                let mut roles = vec![None; width - 3];
                roles.extend([Some(0), Some(1), Some(2)]);
                out.window = Some(Attached {
                    windows: tvf.windows,
                    roles,
                });
                out
            }
            None => Props::nothing(width),
        },
        _ => Props::nothing(width),
    }
}

/// The node of an extension, if it is a window table function.
pub(crate) fn window_tvf(extension: &Extension) -> Option<&WindowTvf> {
    extension.node.as_any().downcast_ref::<WindowTvf>()
}

fn scan_props(scan: &datafusion_expr::TableScan, width: usize) -> Props {
    let mut out = Props::nothing(width);
    let Some(table) = scanned(&scan.source) else {
        return out;
    };
    if let Some((column, _)) = &table.watermark {
        let position = match &scan.projection {
            Some(columns) => columns.iter().position(|c| c == column),
            None => Some(*column),
        };
        if let Some(position) = position {
            out.rowtime[position] = true;
        }
    }
    out
}

/// Properties of columns that are passed on unchanged.
fn carried(input: &Props, schema: &DFSchema, exprs: &[Expr]) -> Props {
    let columns = Columns::new(schema);
    let source = |expr: &Expr| columns.index_of(plain_column(expr)?);
    let sources: Vec<Option<usize>> = exprs.iter().map(source).collect();
    Props {
        rowtime: sources
            .iter()
            .map(|s| s.is_some_and(|s| input.rowtime[s]))
            .collect(),
        window: input.window.as_ref().map(|window| Attached {
            windows: window.windows,
            roles: sources.iter().map(|s| s.and_then(|s| window.roles[s])).collect(),
        }),
    }
}

/// A union's column is what it is in every input.
fn union_props(inputs: &[Arc<LogicalPlan>], width: usize) -> Props {
    let mut all = inputs.iter().map(|input| props(input));
    let Some(mut out) = all.next() else {
        return Props::nothing(width);
    };
    for other in all {
        for (mine, theirs) in out.rowtime.iter_mut().zip(other.rowtime) {
            *mine &= theirs;
        }
        out.window = match (out.window, other.window) {
            (Some(a), Some(b)) if a.windows == b.windows => Some(Attached {
                windows: a.windows,
                roles: a
                    .roles
                    .iter()
                    .zip(b.roles)
                    .map(|(a, b)| if *a == b { *a } else { None })
                    .collect(),
            }),
            _ => None,
        };
    }
    out
}
