//! Scalar functions of Flink that are not supported. They are declared so that the error says so.

use crate::functions::registry::{Category, FunctionBody, FunctionDef, declare};

const fn unsupported(name: &'static str) -> FunctionDef {
    declare(name, "", FunctionBody::Unsupported)
}

pub(crate) const CATEGORY: Category = Category {
    title: "Unsupported functions",
    functions: &[
        unsupported("CURRENT_WATERMARK"),
        unsupported("CURRENT_DATABASE"),
        unsupported("SOURCE_WATERMARK"),
        unsupported("TYPEOF"),
        unsupported("PARSE_JSON"),
        unsupported("TRY_PARSE_JSON"),
        unsupported("OBJECT_OF"),
        unsupported("OBJECT_UPDATE"),
        unsupported("GROUP_ID"),
    ],
};
