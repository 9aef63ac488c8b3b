//! The job graph and the traits that its parts implement: what SQL planning produces, what workers execute, and what
//! connectors provide. Knows neither DataFusion nor tokio nor any process.

pub mod adopt;
pub mod buffer_limit;
pub mod cascade;
pub mod catalog;
pub mod compatibility;
pub mod connector;
mod connector_error;
pub mod corrected_expressions;
pub mod dead_letter;
pub mod descriptor;
pub mod expr;
pub mod failed_rows;
pub mod graph;
pub mod guarantee;
pub mod identity;
pub mod ineffective_options;
pub mod loss;
pub mod nested;
pub mod operator;
pub mod option_table;
pub mod options;
pub mod outdated_state;
pub mod partition_filter;
pub mod rejection;
pub mod replay;
pub mod resnapshot;
pub mod retractions;
pub mod rows;
mod source_lag;
pub mod table_check;
pub mod table_reload;
pub mod takeover;
pub mod text;
pub mod truncate_events;
pub mod udf;
pub mod unknown_retractions;
pub mod variant;
mod wake;
pub mod warnings;
pub mod watermark_alignment;
pub mod write_budget;
pub mod write_lease;
pub mod zone;

pub use arrow;
