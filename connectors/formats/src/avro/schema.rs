//! An Avro schema as a table of types, which may be recursive. Pure.

use crate::cdc::connect::ValueEncoding;
use crate::error::SchemaError;
use arrow::datatypes::TimeUnit;
use serde_json::Value;
use std::collections::HashMap;
use std::sync::Arc;

/// A type's index in [`AvroSchema`].
pub(super) type TypeId = usize;

#[derive(Debug, Clone)]
pub(super) enum Type {
    Null,
    Boolean,
    Int(Logical),
    Long(Logical),
    Float,
    Double,
    /// `fixed` if it has a size.
    Bytes(Option<usize>, Logical),
    String,
    Enum(Arc<[String]>),
    Record(Arc<[RecordField]>),
    Array(TypeId),
    Map(TypeId),
    Union(Vec<TypeId>),
}

/// The logical type of a number or of bytes. Unknown logical types are ignored, as the specification requires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Logical {
    Plain,
    Date,
    Time(TimeUnit),
    Timestamp(TimeUnit),
    Decimal { precision: u8, scale: i8 },
}

#[derive(Debug)]
pub(super) struct RecordField {
    pub name: String,
    pub aliases: Vec<String>,
    pub ty: TypeId,
    pub default: Option<Value>,
}

#[derive(Debug, Default)]
pub(super) struct AvroSchema {
    /// Each with the name that it has as a branch of a union.
    types: Vec<(String, Type)>,
    named: HashMap<String, TypeId>,
    /// What `connect.name` says. Only readers use it.
    encodings: HashMap<TypeId, ValueEncoding>,
    pub root: TypeId,
}

impl std::ops::Index<TypeId> for AvroSchema {
    type Output = Type;

    fn index(&self, id: TypeId) -> &Type {
        &self.types[id].1
    }
}

impl AvroSchema {
    /// The last text is the schema. Those before it define names that it uses.
    pub(super) fn parse(texts: &[impl AsRef<str>]) -> Result<Arc<Self>, SchemaError> {
        let mut types = Self::default();
        for text in texts {
            // The parser of JSON limits the depth.
            let json = serde_json::from_str(text.as_ref())?;
            types.root = types.add(&json, "")?;
        }
        Ok(Arc::new(types))
    }

    pub(super) fn name(&self, id: TypeId) -> &str {
        &self.types[id].0
    }

    pub(super) fn encoding(&self, id: TypeId) -> Option<ValueEncoding> {
        self.encodings.get(&id).copied()
    }

    /// The other branch of a union with `null`; any other type as it is.
    pub(super) fn without_null(&self, id: TypeId) -> TypeId {
        let Type::Union(branches) = &self[id] else {
            return id;
        };
        match branches[..] {
            [null, other] | [other, null] if matches!(self[null], Type::Null) => other,
            _ => id,
        }
    }

    fn push(&mut self, name: &str, ty: Type) -> TypeId {
        self.types.push((name.to_owned(), ty));
        self.types.len() - 1
    }

    fn add(&mut self, json: &Value, namespace: &str) -> Result<TypeId, SchemaError> {
        let id = self.add_type(json, namespace)?;
        let name = json["connect.name"].as_str().unwrap_or(self.name(id));
        if let Some(encoding) = ValueEncoding::named(name, json["connect.parameters"]["scale"].as_str()) {
            self.encodings.insert(id, encoding);
        }
        Ok(id)
    }

    fn add_type(&mut self, json: &Value, namespace: &str) -> Result<TypeId, SchemaError> {
        let kind = match (json, &json["type"]) {
            (Value::String(kind), _) | (_, Value::String(kind)) => kind.as_str(),
            (Value::Array(branches), _) => return self.add_union(branches, namespace),
            (Value::Object(_), inner) => return self.add(inner, namespace),
            _ => return Err(SchemaError::Invalid(format!("expected a type, found {json}"))),
        };
        let ty = match kind {
            "null" => Type::Null,
            "boolean" => Type::Boolean,
            "int" => Type::Int(logical(json)),
            "long" => Type::Long(logical(json)),
            "float" => Type::Float,
            "double" => Type::Double,
            "bytes" => Type::Bytes(None, logical(json)),
            "string" => Type::String,
            "array" if json.is_object() => Type::Array(self.add(&json["items"], namespace)?),
            "map" if json.is_object() => Type::Map(self.add(&json["values"], namespace)?),
            "record" | "error" | "enum" | "fixed" if json.is_object() => {
                return self.add_named(kind, json, namespace);
            }
            name => {
                let found = self
                    .named
                    .get(&full_name(name, namespace))
                    .or_else(|| self.named.get(name));
                return found
                    .copied()
                    .ok_or_else(|| SchemaError::Invalid(format!("the type '{name}' is not defined")));
            }
        };
        Ok(self.push(kind, ty))
    }

    fn add_union(&mut self, branches: &[Value], namespace: &str) -> Result<TypeId, SchemaError> {
        let branches = branches.iter().map(|branch| self.add(branch, namespace));
        let branches: Vec<TypeId> = branches.collect::<Result<_, _>>()?;
        if branches
            .iter()
            .any(|branch| matches!(self[*branch], Type::Union(_)))
        {
            return Err(SchemaError::Invalid(
                "a union must not directly contain another union".to_owned(),
            ));
        }
        Ok(self.push("union", Type::Union(branches)))
    }

    fn add_named(&mut self, kind: &str, json: &Value, namespace: &str) -> Result<TypeId, SchemaError> {
        let name = json["name"]
            .as_str()
            .ok_or_else(|| SchemaError::Invalid(format!("a {kind} has no name")))?;
        let name = full_name(name, json["namespace"].as_str().unwrap_or(namespace));
        let namespace = name.rsplit_once('.').map_or("", |(namespace, _)| namespace);
        let lacks = |what: &str| SchemaError::Invalid(format!("the {kind} '{name}' has no {what}"));
        // The name comes first, since a record's fields may use it.
        let id = self.push(&name, Type::Null);
        self.named.insert(name.clone(), id);
        self.types[id].1 = match kind {
            "enum" => Type::Enum(texts(&json["symbols"]).ok_or_else(|| lacks("symbols"))?.into()),
            "fixed" => {
                let size = json["size"].as_u64().and_then(|size| usize::try_from(size).ok());
                Type::Bytes(Some(size.ok_or_else(|| lacks("size"))?), logical(json))
            }
            _ => {
                let fields = json["fields"].as_array().ok_or_else(|| lacks("fields"))?;
                let fields = fields.iter().map(|field| {
                    Ok(RecordField {
                        name: field["name"]
                            .as_str()
                            .ok_or_else(|| lacks("name for a field"))?
                            .to_owned(),
                        aliases: texts(&field["aliases"]).unwrap_or_default(),
                        ty: self.add(&field["type"], namespace)?,
                        default: field.get("default").cloned(),
                    })
                });
                Type::Record(fields.collect::<Result<_, SchemaError>>()?)
            }
        };
        Ok(id)
    }
}

fn full_name(name: &str, namespace: &str) -> String {
    match name.contains('.') || namespace.is_empty() {
        true => name.to_owned(),
        false => format!("{namespace}.{name}"),
    }
}

fn texts(json: &Value) -> Option<Vec<String>> {
    json.as_array()?
        .iter()
        .map(|text| text.as_str().map(str::to_owned))
        .collect()
}

fn logical(json: &Value) -> Logical {
    let name = json["logicalType"].as_str().unwrap_or_default();
    let number = |key: &str| json[key].as_u64().unwrap_or(0);
    match name.trim_start_matches("local-") {
        "date" => Logical::Date,
        "time-millis" => Logical::Time(TimeUnit::Millisecond),
        "time-micros" => Logical::Time(TimeUnit::Microsecond),
        "timestamp-millis" => Logical::Timestamp(TimeUnit::Millisecond),
        "timestamp-micros" => Logical::Timestamp(TimeUnit::Microsecond),
        "timestamp-nanos" => Logical::Timestamp(TimeUnit::Nanosecond),
        "decimal" => Logical::Decimal {
            precision: number("precision").try_into().unwrap_or(u8::MAX),
            scale: number("scale").try_into().unwrap_or(i8::MAX),
        },
        _ => Logical::Plain,
    }
}
