//! Exit codes of every command, in one place. Supervisors and scripts read them.

use std::process::ExitCode;

/// What `--help` says of them.
pub const EXIT_CODES_HELP: &str = "Exit codes:
  0    success, or a graceful stop; a followed job FINISHED
  1    failure, a retry may help; a followed job FAILED
  2    invalid usage, configuration or SQL
  3    rejected by the cluster: wrong cluster, or incompatible version or identity
  4    a followed job was CANCELED
  5    this coordinator was removed from the cluster
  6    `checkpoints fsck` found missing or corrupt objects
  7    `checkpoints fsck` found orphaned objects only
  8    `status --check` found errors
  9    `status --check` found warnings only
  130  interrupted while following jobs";

/// How a command ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exit {
    /// It did what it was asked, or was stopped in order. A followed job FINISHED.
    Ok,
    /// It failed; trying again may help. A followed job FAILED.
    Error,
    /// Wrong usage, configuration or SQL: trying again the same way fails in the same way. (clap uses 2 as well.)
    Usage,
    /// The cluster rejects this process: another cluster, a version or identity that does not fit.
    Refused,
    /// A followed job was CANCELED.
    Canceled,
    /// This coordinator was removed from the cluster: its work is done, and it never takes part again.
    Removed,
    /// `checkpoints fsck` found missing or corrupt objects.
    Damaged,
    /// `checkpoints fsck` found orphaned objects, and nothing worse.
    Orphans,
    /// `status --check` found a problem that blocks processing.
    Unhealthy,
    /// `status --check` found warnings, and nothing worse.
    Degraded,
    /// Ctrl-C or SIGTERM while jobs were followed; 128 + SIGINT, as shells count.
    Interrupted,
}

impl Exit {
    /// The number.
    #[must_use]
    pub fn code(self) -> u8 {
        match self {
            Self::Ok => 0,
            Self::Error => 1,
            Self::Usage => 2,
            Self::Refused => 3,
            Self::Canceled => 4,
            Self::Removed => 5,
            Self::Damaged => 6,
            Self::Orphans => 7,
            Self::Unhealthy => 8,
            Self::Degraded => 9,
            Self::Interrupted => 130,
        }
    }

    /// Whether a process that ended with this code would end the same way if it were started again.
    #[must_use]
    pub fn is_permanent(code: i32) -> bool {
        [Self::Usage, Self::Refused, Self::Removed]
            .iter()
            .any(|exit| code == i32::from(exit.code()))
    }
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        ExitCode::from(exit.code())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn help_names_every_code() {
        let all = [
            Exit::Ok,
            Exit::Error,
            Exit::Usage,
            Exit::Refused,
            Exit::Canceled,
            Exit::Removed,
            Exit::Damaged,
            Exit::Orphans,
            Exit::Unhealthy,
            Exit::Degraded,
            Exit::Interrupted,
        ];
        let named: Vec<_> = EXIT_CODES_HELP
            .lines()
            .filter_map(|line| line.split_whitespace().next()?.parse::<u8>().ok())
            .collect();
        assert_eq!(named, all.map(Exit::code));
    }

    #[test]
    fn only_usage_refusal_and_removal_are_permanent() {
        for code in [2, 3, 5] {
            assert!(Exit::is_permanent(code));
        }
        for code in [0, 1, 4, 101, 130, 137] {
            assert!(!Exit::is_permanent(code));
        }
    }
}
