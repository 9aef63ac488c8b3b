//! Statements as they are written, before any name is looked up.

use super::ddl::{CreateTable, TableOption};
use super::function::{CreateFunction, FunctionLifetime};
use super::hints::Hints;
use super::name::QualifiedName;
use crate::error::Pos;
use sqlparser::ast::{Expr, Ident, Query};

#[derive(Debug)]
pub(crate) struct Statement {
    /// The first word's position; of an EXPLAIN, that of the statement which it explains.
    pub pos: Pos,
    /// The text from there, with a semicolon at its end.
    pub text: String,
    /// EXPLAIN precedes it.
    pub explained: bool,
    pub hints: Hints,
    pub kind: StatementKind,
}

#[derive(Debug)]
pub(crate) enum StatementKind {
    Define(Box<Definition>),
    /// `CREATE OR REPLACE` of a table, a view or a function: the statement without those words.
    OrReplace(Box<StatementKind>),
    /// `ALTER VIEW … AS query`
    AlterView(Box<CreateView>),
    /// One INSERT, or those of a statement set.
    Inserts(Vec<Insert>),
    /// `CREATE TABLE … AS query`
    CreateTableAs(Box<CreateTable>, Box<Query>),
    /// A query outside of an INSERT.
    Query(Box<Query>),
    Show(Box<ShowStatement>),
    ShowJobs,
    DescribeJob(String),
    StopJob(String, StopMode),
    /// A statement that has nothing to do here, by its name.
    NoEffect(&'static str),
    Help,
    Clear,
    Quit,
}

/// A statement that changes what later ones mean.
#[derive(Debug)]
pub(crate) enum Definition {
    Set {
        key: String,
        key_pos: Pos,
        value: String,
    },
    /// Of one key, or of all.
    Reset(Option<(String, Pos)>),
    CreateTable(Box<CreateTable>),
    CreateView(Box<CreateView>),
    /// `DROP TABLE` or `DROP VIEW`
    Drop {
        name: QualifiedName,
        is_view: bool,
        temporary: bool,
        if_exists: bool,
    },
    Alter {
        name: QualifiedName,
        if_exists: bool,
        change: Alteration,
    },
    CreateDatabase {
        name: QualifiedName,
        if_not_exists: bool,
    },
    DropDatabase {
        name: QualifiedName,
        if_exists: bool,
        cascade: bool,
    },
    UseDatabase(QualifiedName),
    CreateCatalog {
        name: Ident,
        if_not_exists: bool,
        comment: Option<String>,
        options: Vec<TableOption>,
    },
    DropCatalog {
        name: Ident,
        if_exists: bool,
    },
    UseCatalog(Ident),
    /// With the jar's location.
    AddJar(String),
    RemoveJar(String),
    /// `CREATE FUNCTION` or `ALTER FUNCTION`
    CreateFunction(Box<CreateFunction>),
    DropFunction {
        name: QualifiedName,
        lifetime: FunctionLifetime,
        if_exists: bool,
    },
}

#[derive(Debug)]
pub(crate) enum Alteration {
    Rename(QualifiedName),
    Set(Vec<TableOption>),
    Reset(Vec<String>),
    Schema(super::alter::SchemaChange),
}

#[derive(Debug)]
pub(crate) enum ShowStatement {
    List(ShowListing, Option<ShowPattern>),
    CurrentCatalog,
    CurrentDatabase,
    Create(QualifiedName),
    CreateCatalog(Ident),
    DescribeCatalog { name: Ident, is_extended: bool },
    Settings,
}

/// What SHOW lists, and from where.
#[derive(Debug)]
pub(crate) enum ShowListing {
    Catalogs,
    Databases(Option<Ident>),
    Tables(Option<QualifiedName>),
    Views(Option<QualifiedName>),
    Columns(QualifiedName),
    Functions(Option<QualifiedName>),
    UserFunctions(Option<QualifiedName>),
    Jars,
    Modules,
}

/// `[NOT] LIKE 'text'`, or ILIKE.
#[derive(Debug)]
pub(crate) struct ShowPattern {
    pub text: String,
    pub negated: bool,
    pub ignores_case: bool,
}

#[derive(Debug)]
pub(crate) struct CreateView {
    pub name: QualifiedName,
    pub temporary: bool,
    pub if_not_exists: bool,
    pub columns: Vec<Ident>,
    pub query: Query,
    pub query_text: String,
}

#[derive(Debug)]
pub(crate) struct Insert {
    pub pos: Pos,
    pub table: QualifiedName,
    /// `PARTITION (column = constant, …)`
    pub partition: Vec<(Ident, Expr)>,
    pub columns: Vec<Ident>,
    pub query: Query,
    pub on_conflict: OnConflict,
}

/// `ON CONFLICT DO …`: what becomes of several rows with one primary key.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum OnConflict {
    /// The last one counts.
    #[default]
    Deduplicate,
    /// The first one counts.
    Nothing,
    /// Flink fails the job. Here the query must rule them out.
    Error,
}

/// How `STOP JOB` ends a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StopMode {
    /// Without a savepoint.
    Cancel,
    Savepoint,
    /// With a savepoint, after its windows have closed.
    Drain,
}
