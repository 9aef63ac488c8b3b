//! State compatibility: whether a script can restore the state of another script, for updates and restores.
//!
//! A checkpoint stores a [`JobDescription`]. [`compare`] compares a new plan with it, and returns a [`StateMapping`] for the
//! workers and a [`StateReport`] for users. All three are stored as JSON, whose fields are only ever added to.
//!
//! | file | job |
//! |---|---|
//! | `table.rs` | which tables and table columns are the same |
//! | `search_path.rs` | which table a name means behind a JDBC URL |
//! | `servers.rs` | whether an update replaces a server |
//! | `values.rs` | the lineage of one expression |
//! | `lineage.rs` | traces rows and columns from one stateful operator to the next |
//! | `fit.rs` | compares one operator with one stored operator |
//! | `matching.rs` | decides for all operators, from the sources on |
//! | `decision.rs` | what is decided for one operator |
//! | `backfill.rs` | decides for the operators that keep no state |
//! | `reach.rs` | which sinks an operator's rows reach |
//! | `losses.rs` | which edits give wrong rows from state that can be read |
//! | `sinks.rs` | decides for the sinks |
//! | `outcome.rs` | turns the decisions into the mapping and the report |
//! | `returning.rs` | what keeps upsert tables right if an update fails |
//! | `steps.rs` | what the user resets, and the other steps around a comparison |
//! | `source_edits.rs` | what edited options do to a source that keeps its positions |
//! | `reopened_inputs.rs` | which edits need state that was not stored after the end of an input |
//! | `resnapshots.rs` | which sources read their snapshot again |
//! | `takeover.rs` | what may happen to a job that is muted for a takeover |
//! | `replanning.rs` | which plan rules a job gets, and what other rules change |
//! | `rewinding.rs` | what a restore of older state does to the sinks |
//! | `later_keys.rs` | which operators delete the keys that a table has got since |
//! | `user_code.rs` | which functions have new code, and which state their old code has computed |
//! | `history.rs` | what an operator remembers of earlier edits |
//! | `update_history.rs` | what a comparison remembers of them |

mod backfill;
mod column_type;
mod decision;
mod description;
mod fit;
mod history;
mod later_keys;
pub(crate) mod lineage;
mod losses;
mod mapping;
mod matching;
mod outcome;
mod reach;
mod reopened_inputs;
pub(crate) mod replanning;
mod report;
mod resnapshots;
mod returning;
mod rewinding;
mod search_path;
mod servers;
mod sinks;
mod source_edits;
mod steps;
pub(crate) mod table;
mod takeover;
mod update_history;
mod user_code;
pub(crate) mod values;

pub use column_type::{ColumnType, UnknownColumnType, widens};
pub use description::{
    AggregateDescription, CanonicalLineage, InputDescription, JobDescription, OperatorDescription,
    PathDescription, StateDescription, StatePart,
};
pub use history::{StateHistory, expired_by_ttl};
pub use later_keys::{LaterKeys, ReplacedState};
pub use mapping::{
    LaterMapping, OperatorMapping, PartsMapping, Recomputation, ReplacedLocation, StateMapping,
};
pub use matching::{Comparison, compare};
pub use replanning::{RuleSearch, has_other_plan, held_filters, with_held_filters};
pub use report::{ChangedSetting, StateEntry, StateOutcome, StateReport};
pub use rewinding::{LaterOutput, keeps_rows, on_fallback, rewind, rewind_again, shared_sinks};
pub use servers::replaces_server;
pub use source_edits::SourceEdits;
pub use steps::{CompareOptions, compare_with};
pub use table::{TableIdentity, may_share_data, may_share_server};
pub use takeover::backfillable_sinks;
pub use update_history::UpdateHistory;
pub use user_code::FunctionCode;
pub use values::digest;
