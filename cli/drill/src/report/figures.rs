//! The three figures that every drill reports, for a round and for each of its cases. Pure.

use super::DrillReport;

/// What one fault has cost the job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FaultCost {
    pub case: String,
    pub has_hit_job: bool,
    /// Why the fault was not injected.
    pub refusal: Option<String>,
    pub commit_gap_ms: Option<u64>,
    pub recovery_ms: Option<u64>,
    pub restarts: u64,
}

/// A figure that a threshold can limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyFigure {
    CommitGap,
    Recovery,
    Restarts,
}

impl KeyFigure {
    pub const ALL: [Self; 3] = [Self::CommitGap, Self::Recovery, Self::Restarts];

    /// Its name in JSON.
    #[must_use]
    pub fn key(self) -> &'static str {
        match self {
            Self::CommitGap => "longest_commit_gap_ms",
            Self::Recovery => "longest_recovery_ms",
            Self::Restarts => "restarts",
        }
    }

    #[must_use]
    pub fn label(self) -> &'static str {
        match self {
            Self::CommitGap => "longest commit gap",
            Self::Recovery => "longest recovery",
            Self::Restarts => "restarts",
        }
    }

    /// The flag of its threshold.
    #[must_use]
    pub fn flag(self) -> &'static str {
        match self {
            Self::CommitGap => "--max-commit-gap",
            Self::Recovery => "--max-recovery",
            Self::Restarts => "--max-restarts",
        }
    }

    /// A value with its unit, or a dash.
    #[must_use]
    pub fn display(self, value: Option<u64>) -> String {
        match (self, value) {
            (_, None) => "-".to_owned(),
            (Self::Restarts, Some(count)) => count.to_string(),
            (_, Some(millis)) => format!("{millis} ms"),
        }
    }

    #[must_use]
    pub fn of_fault(self, cost: &FaultCost) -> Option<u64> {
        match self {
            Self::CommitGap => cost.commit_gap_ms,
            Self::Recovery => cost.recovery_ms,
            Self::Restarts => Some(cost.restarts),
        }
    }

    /// The longest time, or the sum of the restarts.
    #[must_use]
    pub fn of_faults(self, costs: &[FaultCost]) -> Option<u64> {
        let values = costs.iter().filter_map(|cost| self.of_fault(cost));
        match self {
            Self::Restarts => Some(values.sum()),
            Self::CommitGap | Self::Recovery => values.max(),
        }
    }

    /// The value of the worst round.
    #[must_use]
    pub fn of_report(self, report: &DrillReport) -> Option<u64> {
        report
            .rounds
            .iter()
            .filter_map(|round| self.of_faults(&round.costs()))
            .max()
    }
}

/// The faults of one case.
#[derive(Debug, Clone)]
pub struct CaseCost {
    pub case: String,
    pub faults: Vec<FaultCost>,
}

impl CaseCost {
    /// Groups faults by their case, in the order of the cases' names, which no seed changes.
    #[must_use]
    pub fn group(mut costs: Vec<FaultCost>) -> Vec<Self> {
        costs.sort_by(|a, b| a.case.cmp(&b.case));
        let groups = costs.chunk_by(|a, b| a.case == b.case);
        groups
            .map(|faults| Self {
                case: faults[0].case.clone(),
                faults: faults.to_vec(),
            })
            .collect()
    }

    #[must_use]
    pub fn hits(&self) -> usize {
        self.faults.iter().filter(|fault| fault.has_hit_job).count()
    }

    /// The distinct reasons for which faults were not injected.
    #[must_use]
    pub fn refusals(&self) -> Vec<&str> {
        let mut reasons: Vec<&str> = self
            .faults
            .iter()
            .filter_map(|fault| fault.refusal.as_deref())
            .collect();
        reasons.sort_unstable();
        reasons.dedup();
        reasons
    }

    /// The cells of its line in a table, under [`Self::HEADERS`].
    #[must_use]
    pub fn cells(&self) -> [String; 6] {
        let [gap, recovery, restarts] =
            KeyFigure::ALL.map(|figure| figure.display(figure.of_faults(&self.faults)));
        [
            self.case.clone(),
            self.faults.len().to_string(),
            self.hits().to_string(),
            gap,
            recovery,
            restarts,
        ]
    }

    pub const HEADERS: [&str; 6] = [
        "CASE",
        "FAULTS",
        "HIT THE JOB",
        "COMMIT GAP",
        "RECOVERY",
        "RESTARTS",
    ];
}
