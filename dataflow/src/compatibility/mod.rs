//! Whether a script can go on from the state of another one, for updates and restores.
//!
//! A checkpoint stores a [`JobDescription`]. [`compare`] holds a new plan against it, and gives a [`StateMapping`] for the
//! workers and a [`StateReport`] for people. All three are stored as JSON, whose fields are only ever added to.
//!
//! | file | job |
//! |---|---|
//! | `shape.rs` | what each kind of operator keeps |
//! | `table.rs` | which tables and table columns are the same |
//! | `lineage.rs` | follows rows and columns from one stateful operator to the next |
//! | `fit.rs` | holds one operator against one stored operator |
//! | `matching.rs` | decides for all operators, from the sources on |
//! | `sinks.rs` | decides for the sinks |
//! | `outcome.rs` | turns the decisions into the mapping and the report |
//! | `returning.rs` | what the former script fills again if an update fails |
//! | `history.rs` | what an operator remembers of earlier edits |

mod column_type;
mod description;
mod fit;
mod history;
mod lineage;
mod mapping;
mod matching;
mod outcome;
mod report;
mod returning;
mod shape;
mod sinks;
mod table;

pub use column_type::{ColumnType, UnknownColumnType};
pub use description::{
    AggregateDescription, InputDescription, JobDescription, OperatorDescription, PathDescription,
    StateDescription, StatePart,
};
pub use history::StateHistory;
pub use mapping::{OperatorMapping, PartsMapping, StateMapping};
pub use matching::{Comparison, compare};
pub use report::{ChangedSetting, StateEntry, StateOutcome, StateReport};
pub use returning::on_return;
pub use table::TableIdentity;
