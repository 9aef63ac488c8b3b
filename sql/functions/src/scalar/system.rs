//! Functions whose value the planner knows.

use crate::registry::{Category, FunctionBody, SyntaxFunction, declare};

#[rustfmt::skip]
pub(crate) const CATEGORY: Category = Category {
    title: "System functions",
    functions: &[
        declare("TYPEOF", "TYPEOF(value [, force_serializable BOOLEAN])", FunctionBody::Syntax(SyntaxFunction::TypeOf))
            .doc("Returns the name of the value's type. Only literals and casts have a length, and the result of a function is \
                  never `NOT NULL`.")
            .example("TYPEOF(1.5)", "DECIMAL(2, 1) NOT NULL"),
        declare("CURRENT_DATABASE", "CURRENT_DATABASE()", FunctionBody::Syntax(SyntaxFunction::CurrentDatabase))
            .doc("Returns the name of the current database.")
            .example("CURRENT_DATABASE()", "default_database"),
    ],
};
