//! Functions over arrays and maps: what they take, and which types their results have.

use super::{Typed, operator};
use crate::error::{PlanError, Pos, Result};
use crate::functions::{Eval, Native, collection as eval};
use crate::types;
use arrow::datatypes::DataType;
use holdfast_dataflow::nested;
use std::cmp::Ordering;

/// What a function takes.
#[derive(Clone, Copy)]
enum Takes {
    ArrayOrMap,
    /// At least and at most so many arrays of one type.
    Arrays(usize, usize),
    /// At most so many maps of one type.
    Maps(usize),
    ArrayAndElement,
    /// An array, and a value that is only compared with its elements.
    ArrayAndWanted,
    /// An array, and at least so many of two more arguments of a type.
    ArrayAnd(usize, &'static DataType),
    KeysAndValues,
}

/// What a function returns.
#[derive(Clone, Copy)]
enum Gives {
    Always(&'static DataType),
    Same,
    Element,
    Keys,
    Values,
    Entries,
    Map,
}

use Gives::{Always, Element, Entries, Keys, Map, Same, Values};
use Takes::{ArrayAnd, ArrayAndElement, ArrayAndWanted, ArrayOrMap, Arrays, KeysAndValues, Maps};

#[rustfmt::skip]
const FUNCTIONS: &[(&str, &str, Takes, Gives, Eval)] = &[
    ("CARDINALITY", "array or map", ArrayOrMap, Always(&DataType::Int32), eval::cardinality),
    ("ELEMENT", "array", Arrays(1, 1), Element, eval::element),
    ("ARRAY_APPEND", "array, element", ArrayAndElement, Same, |c| eval::add(c, true)),
    ("ARRAY_PREPEND", "array, element", ArrayAndElement, Same, |c| eval::add(c, false)),
    ("ARRAY_CONTAINS", "array, element", ArrayAndWanted, Always(&DataType::Boolean), eval::contains),
    ("ARRAY_POSITION", "array, element", ArrayAndWanted, Always(&DataType::Int32), eval::position),
    ("ARRAY_REMOVE", "array, element", ArrayAndElement, Same, eval::remove),
    ("ARRAY_DISTINCT", "array", Arrays(1, 1), Same, eval::distinct),
    ("ARRAY_REVERSE", "array", Arrays(1, 1), Same, eval::reverse),
    ("ARRAY_MAX", "array", Arrays(1, 1), Element, |c| eval::extreme(c, Ordering::Greater)),
    ("ARRAY_MIN", "array", Arrays(1, 1), Element, |c| eval::extreme(c, Ordering::Less)),
    ("ARRAY_CONCAT", "array, ...", Arrays(1, usize::MAX), Same, eval::concat),
    ("ARRAY_UNION", "array, array", Arrays(2, 2), Same, eval::distinct),
    ("ARRAY_EXCEPT", "array, array", Arrays(2, 2), Same, |c| eval::sift(c, false)),
    ("ARRAY_INTERSECT", "array, array", Arrays(2, 2), Same, |c| eval::sift(c, true)),
    ("ARRAY_SLICE", "array, first [, last]", ArrayAnd(1, &DataType::Int32), Same, eval::slice),
    ("ARRAY_SORT", "array [, ascending [, nulls first]]", ArrayAnd(0, &DataType::Boolean), Same, eval::sort),
    ("ARRAY_JOIN", "array, delimiter [, text for NULL]", ArrayAnd(1, &DataType::Utf8), Always(&DataType::Utf8), eval::join),
    ("MAP_KEYS", "map", Maps(1), Keys, |c| eval::map_side(c, 0)),
    ("MAP_VALUES", "map", Maps(1), Values, |c| eval::map_side(c, 1)),
    ("MAP_ENTRIES", "map", Maps(1), Entries, eval::map_entries),
    ("MAP_UNION", "map, ...", Maps(usize::MAX), Same, eval::map_union),
    ("MAP_FROM_ARRAYS", "array of keys, array of values", KeysAndValues, Map, eval::map_from_arrays),
];

pub(crate) fn names() -> impl Iterator<Item = &'static str> {
    FUNCTIONS.iter().map(|function| function.0)
}

fn element(ty: &DataType) -> Option<&DataType> {
    match ty {
        DataType::List(element) => Some(element.data_type()),
        _ => None,
    }
}

impl Takes {
    /// The types to which the arguments are cast, if the function takes them.
    fn wanted(self, given: &[DataType]) -> Option<Vec<DataType>> {
        let common = || {
            given
                .iter()
                .try_fold(DataType::Null, |all, next| types::common(&all, next))
        };
        let count = given.len();
        Some(match (self, given) {
            (ArrayOrMap, [DataType::List(_) | DataType::Map(..)])
            | (KeysAndValues, [DataType::List(_), DataType::List(_)]) => given.to_vec(),
            (Arrays(least, most), _) if (least..=most).contains(&count) => {
                vec![common().filter(|ty| element(ty).is_some())?; count]
            }
            (Maps(most), _) if count <= most => {
                vec![common().filter(|ty| matches!(ty, DataType::Map(..)))?; count]
            }
            (ArrayAndWanted, [array, value]) => {
                let element = types::compared(element(array)?, value)?;
                vec![nested::array(element.clone()), element]
            }
            (ArrayAndElement, [array, value]) => {
                let element = types::common(element(array)?, value)?;
                vec![nested::array(element.clone()), element]
            }
            (ArrayAnd(least, ty), [array @ DataType::List(_), rest @ ..])
                if (least..=2).contains(&rest.len()) && rest.iter().all(|arg| types::implicit(arg, ty)) =>
            {
                // Elements that are joined by a text are texts.
                let array = if *ty == DataType::Utf8 {
                    nested::array(DataType::Utf8)
                } else {
                    array.clone()
                };
                [vec![array], vec![ty.clone(); rest.len()]].concat()
            }
            _ => return None,
        })
    }
}

impl Gives {
    fn result(self, args: &[DataType]) -> Option<DataType> {
        let first = args.first()?;
        let entry = || nested::map_types(first).map(|(key, value)| (key.clone(), value.clone()));
        Some(match self {
            Always(ty) => ty.clone(),
            Same => first.clone(),
            Element => element(first)?.clone(),
            Keys => nested::array(entry()?.0),
            Values => nested::array(entry()?.1),
            Entries => nested::array(nested::row([("key", entry()?.0), ("value", entry()?.1)])),
            Map => nested::map(element(first)?.clone(), element(args.get(1)?)?.clone()),
        })
    }
}

/// Binds a call of one of [`names`].
pub(super) fn bind(name: &str, args: Vec<Typed>, pos: Pos) -> Result<Typed> {
    let Some((name, usage, takes, gives, eval)) = FUNCTIONS.iter().find(|function| function.0 == name) else {
        return Err(PlanError::new(pos, format!("unknown function {name}")));
    };
    let given: Vec<DataType> = args.iter().map(|arg| arg.ty.clone()).collect();
    let Some((result, wanted)) = takes
        .wanted(&given)
        .and_then(|wanted| Some((gives.result(&wanted)?, wanted)))
    else {
        let given = given.iter().map(types::name).collect::<Vec<_>>().join(", ");
        return Err(PlanError::new(
            pos,
            format!("{name} does not take ({given}): {name}({usage})"),
        ));
    };
    types::check_size(&result, pos)?;
    let convert = match takes {
        ArrayAndWanted => operator::comparand,
        _ => operator::coerce,
    };
    let args = args.into_iter().zip(&wanted).map(|(arg, ty)| convert(arg, ty));
    let function = Native::new(name, result, *eval).fallible(matches!(*name, "ELEMENT" | "MAP_FROM_ARRAYS"));
    Ok(Typed::call(function, args.collect::<Result<_>>()?, pos))
}
