//! Why a call failed, by what the caller can do about it.

/// A failed call. Its text never holds a password.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct Error {
    /// What callers decide by.
    pub cause: Cause,
    text: String,
}

/// The kinds of [`Error`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    /// No connection, no answer in time, or a deadlock. Another try may help; the statement may have been carried out.
    Passing,
    /// The two sides do not agree on TLS.
    Tls,
    /// A table, a column, a constraint or a right is missing.
    Schema,
    /// A value does not fit its column.
    Value,
    /// Two rows of one statement have keys that the database takes for the same.
    SameKey,
    /// A newer attempt of the job writes to the table.
    Superseded,
    /// Anything else that no repetition mends, such as a wrong password.
    Refused,
}

impl Error {
    /// Servers quote values in their messages; control characters among them must not reach a terminal.
    pub(crate) fn new(cause: Cause, text: impl AsRef<str>) -> Self {
        const CHARACTERS_MAX: usize = 2000;
        let characters = text.as_ref().chars().take(CHARACTERS_MAX);
        let text = characters.map(|c| if c.is_control() { ' ' } else { c }).collect();
        Self { cause, text }
    }

    pub(crate) fn about(self, what: &str) -> Self {
        Self::new(self.cause, format!("{what}: {self}"))
    }

    pub(crate) fn of_io(error: &std::io::Error) -> Self {
        match error.get_ref().is_some_and(|inner| inner.is::<rustls::Error>()) {
            true => Self::new(Cause::Tls, format!("no TLS: {error}")),
            false => Self::new(Cause::Passing, error.to_string()),
        }
    }
}
