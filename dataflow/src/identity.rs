//! Operator uids. A uid names an operator's state in checkpoints and its output in files, so every version must compute the
//! same one. It is a digest of [`crate::operator::OperatorProperties::text`] and of the types as this file spells them. That
//! text never changes, and contains no name of a Rust type or field.
//! `sql/golden/uids.txt` holds it to that.
//!
//! Where another version plans a script differently, operators have other uids all the same: [`crate::adopt`].

use crate::graph::{JobGraph, OperatorNode, Vertex};
use crate::operator::{OperatorSpec, list};
use arrow::datatypes::{DataType, Schema, SchemaRef, TimeUnit};
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::fmt::Write;

/// The value of [`OperatorIdentity::state`] for a stateless operator.
pub const STATELESS: &str = "none";

/// An operator as checkpoints know it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct OperatorIdentity {
    /// The name of its state.
    pub uid: String,
    /// What its state is: operators with equal texts read each other's. Empty if that is not known, as of checkpoints of the
    /// first release; [`STATELESS`] if there is none.
    pub state: String,
    /// The names of its columns, which distinguish operators with equal state.
    pub about: String,
}

impl OperatorIdentity {
    /// One that only the uid is known of.
    #[must_use]
    pub fn unknown(uid: &str) -> Self {
        Self {
            uid: uid.to_owned(),
            ..Self::default()
        }
    }

    /// The kind of operator: `source`, `sink` and so on.
    #[must_use]
    pub fn kind(&self) -> &str {
        self.uid.rsplit_once('-').map_or(&self.uid, |(kind, _)| kind)
    }
}

/// Gives the operators of one graph their uids, inputs before their consumers.
#[derive(Debug, Default)]
pub struct UidGenerator {
    seen: BTreeMap<String, usize>,
}

impl UidGenerator {
    /// The uid of the next operator. It depends on what the operator does and on what comes before it, not on its position in
    /// the script; of equal operators the first comes first.
    pub fn next(&mut self, spec: &OperatorSpec, schema: &Schema, inputs: &[&str]) -> String {
        let mut recipe = UidRecipe::first(spec, schema);
        let seen = self.seen.entry(recipe.text_with(inputs)).or_insert(0);
        recipe.ordinal = *seen;
        *seen += 1;
        recipe.uid(inputs)
    }
}

/// All that a uid is made of, except the uids of the operator's inputs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct UidRecipe {
    kind: &'static str,
    text: String,
    /// How many equal operators come before it.
    ordinal: usize,
}

impl UidRecipe {
    fn first(spec: &OperatorSpec, schema: &Schema) -> Self {
        let kind = spec.properties().kind();
        Self {
            kind,
            text: format!("{kind}|{}|{}", spec.properties().text(), schema_text(schema)),
            ordinal: 0,
        }
    }

    /// The recipe that gives one of `operator_count` operators its uid; `None` if the operator has adopted another.
    pub(crate) fn of(node: &OperatorNode, inputs: &[&str], operator_count: usize) -> Option<Self> {
        let first = Self::first(&node.spec, &node.schema);
        let mut recipes = (0..operator_count).map(|ordinal| Self {
            ordinal,
            ..first.clone()
        });
        recipes.find(|recipe| recipe.uid(inputs) == node.uid)
    }

    fn text_with(&self, inputs: &[&str]) -> String {
        format!("{}|{}", self.text, inputs.join(","))
    }

    pub(crate) fn uid(&self, inputs: &[&str]) -> String {
        let digest = Sha256::digest(format!("{}|{}", self.text_with(inputs), self.ordinal).as_bytes());
        let mut uid = format!("{}-", self.kind);
        for byte in digest.iter().take(6) {
            let _ = write!(uid, "{byte:02x}");
        }
        uid
    }
}

#[must_use]
pub fn schema_text(schema: &Schema) -> String {
    let field = |f: &arrow::datatypes::FieldRef| {
        format!("{} {} {}", f.name(), type_text(f.data_type()), f.is_nullable())
    };
    list(schema.fields(), field)
}

/// The types that SQL has; Arrow's own text, which another version of it may word differently, for all others.
pub(crate) fn type_text(data: &DataType) -> String {
    let unit = |unit: &TimeUnit| match unit {
        TimeUnit::Second => "s",
        TimeUnit::Millisecond => "ms",
        TimeUnit::Microsecond => "µs",
        TimeUnit::Nanosecond => "ns",
    };
    let word = match data {
        DataType::Null => "Null",
        DataType::Boolean => "Boolean",
        DataType::Int8 => "Int8",
        DataType::Int16 => "Int16",
        DataType::Int32 => "Int32",
        DataType::Int64 => "Int64",
        DataType::Float32 => "Float32",
        DataType::Float64 => "Float64",
        DataType::Utf8 => "Utf8",
        DataType::Binary => "Binary",
        DataType::Date32 => "Date32",
        DataType::Time32(u) => return format!("Time32({})", unit(u)),
        DataType::Timestamp(u, None) => return format!("Timestamp({})", unit(u)),
        DataType::Timestamp(u, Some(zone)) => return format!("Timestamp({}, \"{zone}\")", unit(u)),
        DataType::Decimal128(digits, scale) => return format!("Decimal128({digits}, {scale})"),
        DataType::List(element) => return format!("Array({})", type_text(element.data_type())),
        DataType::Map(entries, _) => return format!("Map({})", type_text(entries.data_type())),
        DataType::Struct(fields) => return format!("Row({})", schema_text(&Schema::new(fields.clone()))),
        other => return other.to_string(),
    };
    word.to_owned()
}

impl JobGraph {
    /// Every operator, vertex by vertex and first to last.
    #[must_use]
    pub fn identities(&self) -> Vec<OperatorIdentity> {
        self.vertices.iter().flat_map(|v| self.identities_of(v)).collect()
    }

    /// Every operator of a vertex, first to last.
    #[must_use]
    pub fn identities_of(&self, vertex: &Vertex) -> Vec<OperatorIdentity> {
        let identity = |(node, inputs): (&OperatorNode, Vec<SchemaRef>)| {
            let (state, about) = match node.spec.properties().state_signature(&inputs) {
                Some(signature) => (signature.state, signature.about),
                None => (STATELESS.to_owned(), String::new()),
            };
            let uid = node.uid.clone();
            OperatorIdentity { uid, state, about }
        };
        self.operators(vertex).map(identity).collect()
    }
}
