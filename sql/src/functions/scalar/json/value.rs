//! JSON in strings. A document is checked once, and then parsed only along the requested path. Numbers keep
//! their digits, and objects are written with sorted keys, as in Flink.

use super::write;
use crate::functions::FunctionError;
use serde::Deserialize;
use serde_json::value::RawValue;
use std::collections::BTreeMap;

/// Levels of a document that are written or searched: each is a call on a worker's stack, and reads all below it again.
const DEPTH_MAX: usize = 200;

pub(super) fn deeper(depth: usize) -> Result<usize, FunctionError> {
    if depth >= DEPTH_MAX {
        return Err(FunctionError::LimitExceeded(format!(
            "the JSON is nested more than {DEPTH_MAX} levels deep"
        )));
    }
    Ok(depth + 1)
}

/// The text of one valid value, without surrounding whitespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Json<'a>(pub &'a str);

impl<'a> Json<'a> {
    /// The value with which a text begins. Flink ignores what follows an object, an array, a string or whitespace.
    pub(super) fn parse(text: &'a str) -> Result<Self, FunctionError> {
        let raw = <&RawValue>::deserialize(&mut serde_json::Deserializer::from_str(text));
        let value = raw?.get();
        let rest = text.trim_start().get(value.len()..).unwrap_or_default();
        if !value.ends_with(['}', ']', '"']) && rest.starts_with(|c: char| !c.is_whitespace()) {
            return Err(FunctionError::InvalidArgument(
                "invalid JSON: unexpected characters after the value".into(),
            ));
        }
        Ok(Json(value))
    }

    pub(super) fn is_null(self) -> bool {
        self.0 == "null"
    }

    pub(super) fn is_array(self) -> bool {
        self.0.starts_with('[')
    }

    pub(super) fn is_object(self) -> bool {
        self.0.starts_with('{')
    }

    pub(super) fn is_scalar(self) -> bool {
        !self.is_array() && !self.is_object()
    }

    /// The members of an object; of equal keys the last.
    pub(super) fn members(self) -> Option<BTreeMap<String, &'a RawValue>> {
        self.is_object().then(|| serde_json::from_str(self.0).ok())?
    }

    /// Elements, or the values of members, in the order of the text.
    pub(super) fn children(self) -> Vec<Json<'a>> {
        let mut all: Vec<&RawValue> = match self.members() {
            Some(members) => members.into_values().collect(),
            None if self.is_array() => serde_json::from_str(self.0).unwrap_or_default(),
            None => Vec::new(),
        };
        all.sort_by_key(|child| child.get().as_ptr());
        all.into_iter().map(|child| Json(child.get())).collect()
    }

    /// The content of a string; any other value as JSON.
    pub(super) fn text(self) -> Result<String, FunctionError> {
        match self.0.starts_with('"') {
            true => serde_json::from_str(self.0).map_err(FunctionError::from),
            false => self.written(0),
        }
    }

    /// The value as Flink writes it.
    pub(super) fn written(self, depth: usize) -> Result<String, FunctionError> {
        let inner = |child: Json<'_>| child.written(deeper(depth)?);
        if let Some(members) = self.members() {
            let members = members
                .iter()
                .map(|(key, value)| Ok((key.as_str(), inner(Json(value.get()))?)));
            return Ok(write::braces(members.collect::<Result<_, FunctionError>>()?));
        }
        Ok(match self.0.chars().next() {
            Some('[') => write::brackets(
                &self
                    .children()
                    .into_iter()
                    .map(inner)
                    .collect::<Result<Vec<_>, _>>()?,
            ),
            Some('"') => write::quoted(&self.text()?),
            Some('-' | '0'..='9') => write::number(self.0),
            _ => self.0.to_owned(),
        })
    }
}
