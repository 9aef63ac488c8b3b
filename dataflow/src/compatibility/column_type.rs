//! Column types as the descriptions in checkpoints store them.

use crate::identity::type_text;
use crate::nested;
use arrow::datatypes::DataType;
use serde::{Deserialize, Serialize};

/// The type of a stored column, in a form that serializes to JSON.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum ColumnType {
    /// A type without inner ones, as uids spell it.
    Scalar(String),
    /// `ARRAY`.
    Array {
        /// Of its elements.
        element: Box<ColumnType>,
    },
    /// `MAP`.
    Map {
        /// Of its keys.
        key: Box<ColumnType>,
        /// Of its values.
        value: Box<ColumnType>,
    },
    /// `ROW`.
    Row {
        /// With their names.
        fields: Vec<(String, ColumnType)>,
    },
}

impl Default for ColumnType {
    fn default() -> Self {
        Self::of(&DataType::Null)
    }
}

/// A checkpoint describes a column with a type that this build does not know.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("unknown column type '{name}'")]
pub struct UnknownColumnType {
    /// The type as the checkpoint spells it.
    pub name: String,
}

impl ColumnType {
    /// The stored form of a type.
    #[must_use]
    pub fn of(ty: &DataType) -> Self {
        let boxed = |ty| Box::new(Self::of(ty));
        match (ty, nested::map_types(ty)) {
            (_, Some((key, value))) => Self::Map {
                key: boxed(key),
                value: boxed(value),
            },
            (DataType::List(element), _) => Self::Array {
                element: boxed(element.data_type()),
            },
            (DataType::Struct(fields), _) => Self::Row {
                fields: (fields
                    .iter()
                    .map(|field| (field.name().clone(), Self::of(field.data_type()))))
                .collect(),
            },
            _ => Self::Scalar(type_text(ty)),
        }
    }

    /// The reverse.
    ///
    /// # Errors
    /// If this build does not know the type.
    pub fn data_type(&self) -> Result<DataType, UnknownColumnType> {
        Ok(match self {
            Self::Scalar(text) => text
                .parse()
                .map_err(|_| UnknownColumnType { name: text.clone() })?,
            Self::Array { element } => nested::array(element.data_type()?),
            Self::Map { key, value } => nested::map(key.data_type()?, value.data_type()?),
            Self::Row { fields } => {
                let fields = fields.iter().map(|(name, ty)| Ok((name, ty.data_type()?)));
                nested::row(fields.collect::<Result<Vec<_>, UnknownColumnType>>()?)
            }
        })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use arrow::datatypes::TimeUnit;

    #[test]
    fn every_sql_type_is_read_back() {
        let mut types = vec![
            DataType::Null,
            DataType::Boolean,
            DataType::Int8,
            DataType::Int64,
            DataType::Float32,
            DataType::Utf8,
            DataType::Binary,
            DataType::Date32,
            DataType::Time32(TimeUnit::Millisecond),
            DataType::Timestamp(TimeUnit::Microsecond, None),
            DataType::Timestamp(TimeUnit::Millisecond, Some("+00:00".into())),
            DataType::Decimal128(38, 2),
        ];
        let row = nested::row(
            types
                .iter()
                .enumerate()
                .map(|(at, ty)| (format!("a {at}"), ty.clone())),
        );
        types.push(nested::map(DataType::Utf8, nested::array(row)));
        for ty in types {
            let json = serde_json::to_string(&ColumnType::of(&ty)).unwrap();
            assert_eq!(
                serde_json::from_str::<ColumnType>(&json).unwrap().data_type(),
                Ok(ty)
            );
        }
    }
}
