//! The client's errors, classified by what the caller can do about them.

/// A failed call. Its text never holds a password.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct Error {
    pub kind: JdbcErrorKind,
    text: String,
    /// The database's name of the NOT NULL column that got a NULL.
    pub(crate) null_column: Option<String>,
    /// Of a [`crate::WireConnection`]: PostgreSQL's SQLSTATE, or MySQL's error number.
    pub server_code: Option<Box<str>>,
}

/// A statement that would make a table wrong. The caller decides whether it runs.
#[derive(Debug, Clone)]
pub struct TableLoss {
    /// A plural that a number can follow.
    pub kind: &'static str,
    /// Distinguishes it from the table's other losses of this kind.
    pub occurrence: String,
    pub message: String,
}

/// The kinds of [`Error`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JdbcErrorKind {
    /// No connection, or no answer in time. Another try may help; the statement may have been carried out.
    Transient,
    /// The server stayed away for as long as the table's options allow.
    Unreachable,
    /// The transaction was rolled back for the sake of another one. Another try may help.
    Deadlock,
    /// The two sides do not agree on TLS.
    Tls,
    /// A table, a column, a constraint or a right is missing.
    Schema,
    /// A value does not fit its column.
    Value,
    /// A constraint, a policy or a trigger refuses a row.
    Constraint,
    /// A unique index or a foreign key refuses a change because of another row.
    Conflict,
    /// A constraint refuses the commit. Later changes in the same transaction could satisfy it.
    DeferredConstraint,
    /// The database takes two different keys for the same.
    SameKey,
    /// A newer attempt of the job writes to the table.
    Superseded,
    /// No user has accepted a [`TableLoss`].
    Loss,
    /// Any other permanent error, such as a wrong password.
    Refused,
}

impl JdbcErrorKind {
    /// Whether repeating the call at once may succeed.
    #[must_use]
    pub fn is_retriable(self) -> bool {
        matches!(self, Self::Transient | Self::Deadlock)
    }

    /// Whether the same call keeps failing until the data, the database or the script changes.
    #[must_use]
    pub fn is_permanent(self) -> bool {
        !self.is_retriable() && !matches!(self, Self::Unreachable | Self::Superseded | Self::Loss)
    }

    /// Whether other rows than the one that failed may be accepted.
    #[must_use]
    pub fn is_of_row(self) -> bool {
        matches!(self, Self::Value | Self::Constraint) || self.depends_on_other_rows()
    }

    /// Whether the same change may be accepted when other rows are different.
    #[must_use]
    pub fn depends_on_other_rows(self) -> bool {
        matches!(self, Self::Conflict | Self::DeferredConstraint | Self::SameKey)
    }
}

impl Error {
    /// Servers quote values in their messages; control characters among them must not reach a terminal.
    pub(crate) fn new(kind: JdbcErrorKind, text: impl AsRef<str>) -> Self {
        const CHARACTERS_MAX: usize = 2000;
        let characters = text.as_ref().chars().take(CHARACTERS_MAX);
        let text = characters.map(|c| if c.is_control() { ' ' } else { c }).collect();
        Self {
            kind,
            text,
            null_column: None,
            server_code: None,
        }
    }

    /// The caller's refusal of a [`TableLoss`].
    #[must_use]
    pub fn loss(text: &str) -> Self {
        Self::new(JdbcErrorKind::Loss, text)
    }

    pub(crate) fn about(self, what: &str) -> Self {
        Self::new(self.kind, format!("{what}: {self}"))
    }

    pub(crate) fn with_kind(self, kind: JdbcErrorKind) -> Self {
        Self { kind, ..self }
    }

    pub(crate) fn of_io(error: &std::io::Error) -> Self {
        match error.get_ref().and_then(|inner| inner.downcast_ref()) {
            Some(tls) => Self::new(
                JdbcErrorKind::Tls,
                format!("TLS handshake failed: {error}{}", crate::tls::advice(tls)),
            ),
            None => Self::new(JdbcErrorKind::Transient, error.to_string()),
        }
    }
}
