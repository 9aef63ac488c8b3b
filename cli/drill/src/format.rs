//! How times are written in the terminal and in the HTML report.

/// Milliseconds for display, with one decimal below 100.
#[must_use]
pub fn ms(value: Option<f64>) -> String {
    match value {
        None => "-".to_owned(),
        Some(value) if value < 99.95 => format!("{value:.1}"),
        Some(value) => format!("{value:.0}"),
    }
}
