//! The kernels of operators, where DataFusion's own differ from Flink's.

pub mod choice;
pub mod compare;
pub mod decimal;
pub(crate) mod integer;
pub mod interval;
pub mod interval_value;
pub mod like;
pub mod logic;
pub mod short_circuit;
pub mod text_equality;
