//! Scalar functions of Flink that are not supported. They are declared so that the error says so.

use crate::registry::{Category, FunctionBody, FunctionDef, declare};

const fn unsupported(name: &'static str) -> FunctionDef {
    declare(name, "", FunctionBody::Unsupported)
}

pub(crate) const CATEGORY: Category = Category {
    title: "Unsupported functions",
    functions: &[unsupported("SOURCE_WATERMARK")],
};
