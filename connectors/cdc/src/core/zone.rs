//! The time zone in which a database's instants become local times, and its local times instants.

use holdfast_dataflow::zone::Zone;
use std::rc::Rc;

/// From this instant until the next period, clocks are so many seconds ahead of UTC.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct OffsetPeriod {
    pub start_s: i64,
    /// `None` where the server converts no times.
    pub offset_s: Option<i64>,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct SourceZone {
    /// What the server has reported, in ascending order.
    pub periods: Rc<[OffsetPeriod]>,
    /// The rules for all other times, if the zone's name is known.
    pub rules: Option<Zone>,
}

impl From<Zone> for SourceZone {
    fn from(zone: Zone) -> Self {
        Self {
            periods: Rc::default(),
            rules: Some(zone),
        }
    }
}

impl SourceZone {
    pub(super) fn is_utc(&self) -> bool {
        self.periods.is_empty() && self.rules.is_some_and(Zone::is_utc)
    }

    /// As [`Zone::offset_at_instant_s`]; `None` if the offset is not known.
    pub(crate) fn offset_at_instant_s(&self, instant_s: i64) -> Option<i64> {
        let begun = self.periods.partition_point(|period| period.start_s <= instant_s);
        let reported = begun.checked_sub(1).and_then(|last| self.periods[last].offset_s);
        reported.or_else(|| Some(self.rules?.offset_at_instant_s(instant_s)))
    }

    /// As [`Zone::offset_at_local_s`]; `None` if the offset is not known.
    pub(crate) fn offset_at_local_s(&self, local_s: i64) -> Option<i64> {
        const DAY_S: i64 = 86_400;
        let mut begun = self
            .periods
            .partition_point(|period| period.start_s <= local_s - DAY_S);
        let mut reported = begun.checked_sub(1).and_then(|last| self.periods[last].offset_s);
        // The earlier period has the times that clocks skip or show twice.
        while let Some(next) = self.periods.get(begun)
            && next.start_s + reported.max(next.offset_s).unwrap_or_default() <= local_s
        {
            reported = next.offset_s;
            begun += 1;
        }
        reported.or_else(|| Some(self.rules?.offset_at_local_s(local_s)))
    }
}
