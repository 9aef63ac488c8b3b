//! Recognises a `before` image that has only the key. JSON and Avro share this rule. Pure.
//!
//! With PostgreSQL's default replica identity, Debezium fills the other columns with NULL, or with zero or the default if they
//! are `NOT NULL`. No field says so, and a real row can look the same. So the evidence depends on the message's writer.

/// What an image has in one field.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FieldContent {
    Absent,
    Null,
    /// The number 0.
    Zero,
    /// An empty text or collection, `false`, or another type's zero.
    Empty,
    Value,
}

/// The program that has written a message, as far as it decides what stands for a column that was not logged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ImageWriter {
    /// Debezium for PostgreSQL.
    Postgres,
    /// It may write NULL.
    WritesNulls,
    /// It omits the field. Flink and Holdfast always have the whole row, so their NULLs are real.
    OmitsFields,
}

/// The fields of an image outside the declared key, including those that the query does not read.
#[derive(Debug, Default)]
pub(crate) struct ImageFields {
    count: usize,
    absent: usize,
    nulls: usize,
    zeros: usize,
}

impl ImageFields {
    /// Without a declared key, one of the `fields` is taken for the key.
    pub(crate) fn of(fields: impl Iterator<Item = FieldContent>, has_key: bool) -> Self {
        let mut counted = Self::default();
        for (index, field) in fields.enumerate() {
            counted.count += 1;
            match field {
                FieldContent::Absent => counted.absent += 1,
                FieldContent::Null => counted.nulls += 1,
                // The first column is mostly the key, and 0 is an ordinary id.
                FieldContent::Zero if index == 0 && !has_key => {}
                FieldContent::Zero | FieldContent::Empty => counted.zeros += 1,
                FieldContent::Value => {}
            }
        }
        counted.count = counted.count.saturating_sub(usize::from(!has_key));
        counted
    }

    fn blanks(&self, writer: ImageWriter) -> usize {
        match writer {
            ImageWriter::Postgres => self.absent + self.nulls + self.zeros,
            ImageWriter::WritesNulls => self.absent + self.nulls,
            ImageWriter::OmitsFields => self.absent,
        }
    }

    /// Whether no field has a value.
    pub(crate) fn are_all_blank(&self, writer: ImageWriter) -> bool {
        self.blanks(writer) >= self.count.max(1)
    }

    /// Whether the fields that have values are so few that they may be PostgreSQL's defaults, or its replica identity.
    pub(crate) fn are_mostly_blank(&self, writer: ImageWriter) -> bool {
        writer == ImageWriter::Postgres && (self.count / 2 + 1..self.count).contains(&self.blanks(writer))
    }
}
