//! PostgreSQL and MySQL/MariaDB behind JDBC URLs. All contact with their clients ends here.
//!
//! Values cross this crate as the text that the database reads and writes, so the server converts between neighbouring
//! types. They are always parameters of a statement. The crate knows neither Arrow nor a script's options.

mod connection;
mod dialect;
mod error;
mod fence;
mod lookup;
mod mysql;
mod postgres;
mod rows;
mod scan;
mod sql;
mod stored;
mod table;
mod tls;
mod url;
mod write;

pub use dialect::Dialect;
pub use error::{Cause, Error};
pub use fence::Seat;
pub use lookup::{Finder, Respell};
pub use rows::Rows;
pub use scan::{Range, Scanner};
pub use table::{Column, Kind, Table};
pub use url::Database;
pub use write::{Changes, Reporter, Warning, Writer};
