//! The kinds of windows, for the operators that have some.

use super::length;
use crate::zone::Zone;

/// Window kinds, all in milliseconds of event time since the epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WindowKind {
    /// `TUMBLE(size, offset)`.
    Tumble {
        /// Length.
        size_ms: i64,
        /// Shift of the boundaries.
        offset_ms: i64,
    },
    /// `HOP(slide, size, offset)`; size is a multiple of slide.
    Hop {
        /// Distance of two windows' starts.
        slide_ms: i64,
        /// Length.
        size_ms: i64,
        /// Shift of the boundaries.
        offset_ms: i64,
    },
}

/// Windows in an operator's text.
pub(super) fn text(kind: WindowKind, zone: Zone) -> String {
    let text = match kind {
        WindowKind::Tumble { size_ms, offset_ms } => {
            format!("Tumble {{ size_ms: {size_ms}, offset_ms: {offset_ms} }}")
        }
        WindowKind::Hop {
            slide_ms,
            size_ms,
            offset_ms,
        } => format!("Hop {{ slide_ms: {slide_ms}, size_ms: {size_ms}, offset_ms: {offset_ms} }}"),
    };
    if zone.is_utc() {
        text
    } else {
        format!("{text} in {zone}")
    }
}

/// Windows over the column `time`, for people.
pub(super) fn explain(kind: WindowKind, zone: Zone, time: &str) -> String {
    let time = if zone.is_utc() {
        time.to_owned()
    } else {
        format!("{time} in {zone}")
    };
    let shift = |offset: i64| {
        if offset == 0 {
            String::new()
        } else {
            format!(", offset {}", length(offset))
        }
    };
    match kind {
        WindowKind::Tumble { size_ms, offset_ms } => {
            format!("TUMBLE({time}, size {}{})", length(size_ms), shift(offset_ms))
        }
        WindowKind::Hop {
            slide_ms,
            size_ms,
            offset_ms,
        } => format!(
            "HOP({time}, slide {}, size {}{})",
            length(slide_ms),
            length(size_ms),
            shift(offset_ms)
        ),
    }
}
