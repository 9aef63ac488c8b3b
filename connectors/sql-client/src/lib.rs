//! A client for PostgreSQL, MySQL and MariaDB, addressed by JDBC URLs. No other crate uses their drivers.
//!
//! Values cross this crate as the text that the database reads and writes, so the server converts between similar types. The
//! values of a job's rows are always statement parameters. The crate knows neither Arrow nor table options.

mod cascade;
mod catalog;
mod check;
mod comparable;
mod connection;
mod dialect;
mod error;
mod fence;
mod location;
mod lookup;
mod mysql;
mod postgres;
mod rows;
mod scan;
mod sql;
mod stored;
mod table;
mod tls;
mod truncate;
mod url;
mod wire;
mod write;

pub use cascade::{CascadeStatement, TableCascade};
pub use catalog::{CatalogClient, DescribedColumn};
pub use check::TableDefects;
pub use comparable::{ComparableColumn, ComparableType};
pub use dialect::SqlDialect;
pub use error::{Error, JdbcErrorKind, TableLoss};
pub use fence::WriterFence;
pub use location::TableLocation;
pub use lookup::{LookupClient, NormalizeKey};
pub use rows::TextRows;
pub use scan::{KeyBound, Range, ScanCondition, ScanRows, TableScanner};
pub use table::{ColumnDefinition, DeclaredType, TableDefinition};
pub use truncate::{ExpectedRows, TableSharing};
pub use url::{DatabaseUrl, JdbcUrlError};
pub use wire::{RowPoll, WireConnection, WireWriter};
pub use write::{ChangeBuffer, KeyStyles, TableWarning, TableWriter, WriterContext};
