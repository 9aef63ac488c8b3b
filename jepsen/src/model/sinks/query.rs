//! Random queries, composed of steps. Each has one right result, in whatever order its input arrives.

use super::input::{APPENDED, LOOKUP_KEYS, LookupTable, ORDERS, STOCK, TOPICS, WEIGHT};
use holdfast_drill::seed::Stream;

/// The only parts of a query that PostgreSQL does not know.
const PROCESSING_TIME: &str = ", PROCTIME() AS pt";
const AS_OF: &str = " FOR SYSTEM_TIME AS OF l.pt";
const ZERO: &str = "CAST(0 AS BIGINT)";

/// A step of a query.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum QueryStep {
    /// Passes its input on.
    Copy,
    /// A `WHERE` on a value that can change.
    Filter,
    /// A plain `GROUP BY`.
    Group,
    /// A `GROUP BY` whose groups enter and leave the result.
    Having,
    /// The first rows of each `k`, with or without their ranks.
    TopN,
    /// An inner join.
    InnerJoin,
    /// A left, right or full join.
    OuterJoin,
    /// The rows without a partner.
    AntiJoin,
    /// A lookup in a table that never changes.
    LookupJoin,
    /// An inner or outer interval join. It needs event time, so it is always a query's first step.
    IntervalJoin,
}

impl QueryStep {
    /// All steps.
    pub const ALL: [Self; 10] = [
        Self::Copy,
        Self::Filter,
        Self::Group,
        Self::Having,
        Self::TopN,
        Self::InnerJoin,
        Self::OuterJoin,
        Self::AntiJoin,
        Self::LookupJoin,
        Self::IntervalJoin,
    ];
}

/// A query with the columns `id`, `sub`, `k` and `v`, none of which is ever NULL.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RandomQuery {
    /// Its text for Holdfast.
    pub sql: String,
    /// Its source and steps, for reports.
    pub shape: String,
    /// Whether its key is `id` and `sub`, and not `id` alone.
    pub has_two_keys: bool,
    /// For a query over a changing lookup table: the query of its [sums by `id`](super::sums_by_id), which are the same
    /// whatever was looked up.
    pub invariant: Option<String>,
}

fn choose<T: Copy>(random: &mut Stream, choices: &[T]) -> T {
    choices[random.below(choices.len() as u64) as usize]
}

impl RandomQuery {
    /// A query with `step`, and `further` random steps before or after it.
    pub fn draw(step: QueryStep, further: u64, random: &mut Stream) -> Self {
        let composable = &QueryStep::ALL[1..QueryStep::ALL.len() - 1];
        let mut steps = vec![step];
        steps.extend((0..further).map(|_| choose(random, composable)));
        if step != QueryStep::IntervalJoin {
            random.shuffle(&mut steps);
        }
        let source = Self::source(choose(random, &TOPICS));
        steps
            .into_iter()
            .fold(source, |query, step| query.then(step, random))
    }

    /// The query by which PostgreSQL computes the expected rows.
    #[must_use]
    pub fn reference(&self) -> String {
        let sql = self.invariant.as_ref().unwrap_or(&self.sql);
        sql.replace(PROCESSING_TIME, "").replace(AS_OF, "")
    }

    /// The columns of its key.
    #[must_use]
    pub fn key(&self) -> &'static str {
        if self.has_two_keys { "id, sub" } else { "id" }
    }

    fn source(topic: &str) -> Self {
        Self {
            sql: format!("SELECT id, {ZERO} AS sub, k, v FROM {topic}"),
            shape: topic.to_owned(),
            has_two_keys: false,
            invariant: None,
        }
    }

    fn then(mut self, step: QueryStep, random: &mut Stream) -> Self {
        self.shape += &format!(" > {step:?}");
        match step {
            QueryStep::Copy => {}
            QueryStep::Filter => {
                self.sql = format!("SELECT * FROM (\n{}) AS l WHERE MOD(v, 3) <> 0", self.sql);
            }
            QueryStep::Group => self.group("", random),
            QueryStep::Having => {
                let conditions = [
                    " HAVING MOD(SUM(v), 3) <> 0",
                    " HAVING COUNT(*) < 4",
                    " HAVING SUM(v) > 90",
                ];
                self.group(choose(random, &conditions), random);
            }
            QueryStep::TopN => self.top_n(random),
            QueryStep::InnerJoin => self.join("INNER", random),
            QueryStep::OuterJoin => self.join(choose(random, &["LEFT", "RIGHT", "FULL"]), random),
            QueryStep::AntiJoin => self.anti_join(random),
            QueryStep::LookupJoin => self.lookup_join(random),
            QueryStep::IntervalJoin => self.interval_join(random),
        }
        self
    }

    fn group(&mut self, having: &str, random: &mut Stream) {
        let aggregate = choose(
            random,
            &["SUM(v)", "COUNT(*)", "MAX(v)", "MIN(v)", "COUNT(DISTINCT v)"],
        );
        self.sql = format!(
            "SELECT l.k AS id, {ZERO} AS sub, l.k - MOD(l.k, 16) AS k, {aggregate} AS v FROM (\n{}) AS l GROUP BY l.k{having}",
            self.sql
        );
        self.has_two_keys = false;
    }

    fn top_n(&mut self, random: &mut Stream) {
        let is_keyed_by_rank = random.per_mille(300);
        self.has_two_keys |= is_keyed_by_rank;
        let key = if is_keyed_by_rank {
            "k AS id, place AS sub"
        } else {
            "id, sub"
        };
        self.sql = format!(
            "SELECT {key}, k, v FROM (SELECT *, ROW_NUMBER() OVER (PARTITION BY k ORDER BY v DESC, id, sub) AS place FROM (\n{}) AS l) AS l WHERE place <= {}",
            self.sql,
            random.between(1, 3)
        );
    }

    /// The other side of a join, whose key is `id`.
    fn draw_partner(&mut self, random: &mut Stream) -> String {
        let step = choose(random, &[QueryStep::Copy, QueryStep::Copy, QueryStep::Group]);
        let partner = Self::source(choose(random, &TOPICS)).then(step, random);
        self.shape += &format!("({})", partner.shape);
        partner.sql
    }

    fn join(&mut self, kind: &str, random: &mut Stream) {
        let left = format!("(\n{}) AS l", self.sql);
        let right = format!("(\n{}) AS r", self.draw_partner(random));
        let or_zero = |column: &str| match kind {
            "INNER" => column.to_owned(),
            _ => format!("COALESCE({column}, 0)"),
        };
        let (columns, condition) = if kind == "FULL" {
            let columns = "COALESCE(l.id, r.id) AS id, COALESCE(l.sub, 0) AS sub, COALESCE(r.k, l.k) AS k";
            (columns.to_owned(), "l.id = r.id")
        } else if !self.has_two_keys && random.per_mille(400) {
            self.has_two_keys = true;
            let columns = format!("l.id, {} AS sub, l.k", or_zero("r.id"));
            (columns, "l.k = r.k AND l.v < r.v")
        } else {
            ("l.id, l.sub, COALESCE(r.k, l.k) AS k".to_owned(), "l.k = r.id")
        };
        let tables = match kind {
            "RIGHT" => format!("{right} RIGHT JOIN {left}"),
            _ => format!("{left} {kind} JOIN {right}"),
        };
        let sum = ["l.v", "r.v"].map(or_zero).join(" + ");
        self.sql = format!("SELECT {columns}, {sum} AS v FROM {tables} ON {condition}");
    }

    fn anti_join(&mut self, random: &mut Stream) {
        let right = format!("(\n{}) AS r", self.draw_partner(random));
        let condition = choose(random, &["l.id = r.k", "l.k = r.k AND l.v < r.v"]);
        let unmatched = if random.per_mille(500) {
            format!("WHERE NOT EXISTS (SELECT 1 FROM {right} WHERE {condition})")
        } else {
            format!("LEFT JOIN {right} ON {condition} WHERE r.id IS NULL")
        };
        self.sql = format!(
            "SELECT l.id, l.sub, l.k, l.v FROM (\n{}) AS l {unmatched}",
            self.sql
        );
    }

    fn interval_join(&mut self, random: &mut Stream) {
        let [left, right] = APPENDED;
        let kind = choose(random, &["INNER", "LEFT", "RIGHT", "FULL"]);
        self.shape = format!("{left} > IntervalJoin({right})");
        self.has_two_keys = true;
        self.sql = format!(
            "SELECT COALESCE(l.id, 0) AS id, COALESCE(r.id, 0) AS sub, COALESCE(l.k, r.k) AS k, COALESCE(l.v, 0) + COALESCE(r.v, 0) AS v
FROM {left} AS l {kind} JOIN {right} AS r ON l.k = r.k AND r.ts BETWEEN l.ts - INTERVAL '1' SECOND AND l.ts + INTERVAL '2' SECOND"
        );
    }

    /// A `FROM` clause that looks up `d` by one of the first `keys` keys.
    fn looking_up(&self, kind: &str, table: &str, keys: u64) -> String {
        format!(
            "FROM (SELECT *, CAST(MOD(v, {keys}) AS BIGINT) AS pick{PROCESSING_TIME} FROM (\n{}) AS l) AS l {kind} JOIN {table}{AS_OF} AS d ON l.pick = d.pick",
            self.sql
        )
    }

    fn lookup_join(&mut self, random: &mut Stream) {
        let table = LookupTable {
            is_changing: false,
            has_several_matches: !self.has_two_keys && random.per_mille(400),
        };
        let name = declared_name(table, random.per_mille(500));
        let from = self.looking_up(choose(random, &["INNER", "LEFT"]), &name, LOOKUP_KEYS);
        let sub = if table.has_several_matches {
            "COALESCE(d.region, 0)"
        } else {
            "l.sub"
        };
        self.shape += &format!("({name})");
        self.has_two_keys |= table.has_several_matches;
        self.sql = format!("SELECT l.id, {sub} AS sub, l.k, l.v + COALESCE(d.region, 0) AS v {from}");
    }

    /// A query that spreads each value over the regions that it finds in a changing table, by their weights. The sum over
    /// all regions is then known, and a key whose rows are all deleted has no row in any region.
    pub fn draw_changing_lookup(has_several_matches: bool, declares_key: bool, random: &mut Stream) -> Self {
        let table = LookupTable {
            is_changing: true,
            has_several_matches,
        };
        let name = declared_name(table, declares_key);
        let source = Self::source(choose(random, &[ORDERS, ORDERS, STOCK, APPENDED[0]]));
        let (kind, keys) = choose(random, &[("INNER", LOOKUP_KEYS / 2), ("LEFT", LOOKUP_KEYS)]);
        let from = source.looking_up(kind, &name, keys);
        let region = "COALESCE(d.region, 0)";
        let share = format!("l.v * COALESCE(d.weight, {WEIGHT})");
        let is_grouped = random.per_mille(600);
        let (id, sql) = if is_grouped {
            let columns = format!("l.k AS id, {region} AS sub, {ZERO} AS k, SUM({share}) AS v");
            ("k", format!("SELECT {columns} {from} GROUP BY l.k, {region}"))
        } else {
            (
                "id",
                format!("SELECT l.id, {region} AS sub, l.k, {share} AS v {from}"),
            )
        };
        let grouping = if is_grouped { " > Group" } else { "" };
        Self {
            sql,
            shape: format!("{} > LookupJoin({name}){grouping}", source.shape),
            has_two_keys: is_grouped || has_several_matches || random.per_mille(500),
            invariant: Some(format!(
                "SELECT {id}, 0, 0, {WEIGHT} * SUM(v) FROM ({}) AS l GROUP BY {id}",
                source.sql
            )),
        }
    }
}

/// A lookup table's name in a script. PostgreSQL has a view of the name that declares the key.
#[must_use]
pub fn declared_name(table: LookupTable, declares_key: bool) -> String {
    table.name() + if declares_key { "_keyed" } else { "" }
}
