//! The rules of the planner that a job may go without, because its stored state has another shape.
//!
//! There is one planner. Expressions, syntax and results are the same for all jobs, so a correction reaches an old job at its
//! first restart. A correction becomes a rule here only if the job's state could not take it: it adds an operator with state,
//! or changes the types, the columns or the key bytes that an operator stores. A new job has all rules that its cluster can
//! store. An update turns each missing rule on, unless that loses state.
//!
//! A job's settings record its rules in three keys, which [`PlanRules::from_stored`] reads and [`PlanRules::store`] writes:
//!
//! | key | the job goes without |
//! |---|---|
//! | `pipeline.plan-level` | the rules of later feature levels. Release 0.1.0 stored no level. |
//! | `pipeline.plan-rewrites-joins = false` | four rules, which releases 0.4.0 and 0.5.0 could only turn off together |
//! | `pipeline.plan-disabled-rules` | the rules that it names, separated by commas |
//!
//! Release 0.5.0 does not know the third key. While the cluster can be rolled back to it, only the combinations that the first
//! two express can be stored.

use crate::config::options::{PLAN_DISABLED_RULES, PLAN_LEVEL, PLAN_REWRITES_JOINS};
use std::collections::BTreeMap;

/// The keys of a job's settings that record its rules. A script cannot set them.
pub const PLAN_RULE_KEYS: [&str; 3] = [
    PLAN_LEVEL.info.key,
    PLAN_REWRITES_JOINS.info.key,
    PLAN_DISABLED_RULES.info.key,
];

/// The level of the jobs of release 0.1.0, which stored none.
pub const UNRECORDED_LEVEL: u32 = 2;

/// From this level on a job's settings may have `pipeline.plan-disabled-rules`.
const DISABLED_RULES_LEVEL: u32 = 6;

macro_rules! plan_rules {
    ($($variant:ident, $field:ident, $name:literal, since $level:literal: $description:literal;)*) => {
        /// The rules by which a job is planned. The default has all of them.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[allow(clippy::struct_excessive_bools)]
        pub struct PlanRules {
            $(#[doc = concat!("Whether ", $description, ".")] pub $field: bool,)*
        }

        /// One of the [`PlanRules`].
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum PlanRule {
            $(#[doc = concat!("With it, ", $description, ".")] $variant,)*
        }

        impl PlanRule {
            /// All rules, the oldest first.
            pub const ALL: &[Self] = &[$(Self::$variant),*];

            /// The rule's name in settings and messages. It is stored, so it never changes.
            #[must_use]
            pub fn name(self) -> &'static str {
                match self { $(Self::$variant => $name,)* }
            }

            /// What holds in a job with the rule, as a clause for users.
            #[must_use]
            pub fn description(self) -> &'static str {
                match self { $(Self::$variant => $description,)* }
            }

            /// The lowest `pipeline.plan-level` that has the rule.
            fn level(self) -> u32 {
                match self { $(Self::$variant => $level,)* }
            }
        }

        impl PlanRules {
            /// Every rule.
            pub const ALL: Self = Self { $($field: true,)* };

            /// No rule, as in a job of release 0.1.0.
            pub const NONE: Self = Self { $($field: false,)* };

            #[must_use]
            pub fn has(self, rule: PlanRule) -> bool {
                match rule { $(PlanRule::$variant => self.$field,)* }
            }

            /// These rules, with one of them turned on or off.
            #[must_use]
            pub fn with(mut self, rule: PlanRule, is_on: bool) -> Self {
                match rule { $(PlanRule::$variant => self.$field = is_on,)* }
                self
            }
        }
    };
}

plan_rules! {
    NormalizedSources, normalized_sources, "normalized-sources", since 3:
        "a changelog source with a primary key is normalized where a retraction could miss its row";
    RecalledLookups, recalled_lookups, "recalled-lookups", since 3:
        "a lookup join by primary key keeps the row that it found for the retraction";
    NullJoinKeys, null_join_keys, "null-join-keys", since 3:
        "an outer join over updating input stores its rows with a NULL key";
    ResultTypes, result_types, "result-types", since 3:
        "`MOD`, `ELT`, `TO_TIMESTAMP_LTZ`, zero intervals and combined decimals have Flink's result types";
    FloatKeys, float_keys, "float-keys", since 3:
        "keys have one zero and one NaN, also inside rows, arrays and maps";
    DeferredColumns, deferred_columns, "deferred-columns", since 3:
        "a computed column that can fail is evaluated where the query reads it, not in the source";
    WindowFiring, window_firing, "window-firing", since 3:
        "`table.exec.emit.*` makes windows fire early and late";
    BatchMode, batch_mode, "batch-mode", since 3:
        "`execution.runtime-mode` takes effect";
    JoinRewrites, join_rewrites, "join-rewrites", since 4:
        "joins are reordered, and get the keys and filters that their conditions imply";
    RoundedKeys, rounded_keys, "rounded-keys", since 4:
        "a sink whose key is rounded by a `CAST` gets an upsert materializer";
    FilteredVersions, filtered_versions, "filtered-versions", since 4:
        "an update that fails the `WHERE` of a non-deterministic versioned view ends the version before it";
    LocalPlacement, local_placement, "local-placement", since 4:
        "the job takes few workers, and its narrow vertices begin in different slots";
    CollectedLookups, collected_lookups, "collected-lookups", since 5:
        "a lookup join that can find several rows keeps them for the retraction";
    BoundedSubqueries, bounded_subqueries, "bounded-subqueries", since 5:
        "a time condition bounds the state of `IN` and `EXISTS`";
    ViewGuards, view_guards, "view-guards", since 5:
        "a condition guards the function calls in the views below it";
    UpdatingViewGuards, updating_view_guards, "updating-view-guards", since 6:
        "a condition also guards the views below a non-deterministic call if they call a non-deterministic function, or have \
        updating rows in a job with a join";
    AppendOnlySinks, append_only_sinks, "append-only-sinks", since 6:
        "a sink that cannot apply retractions is append-only";
    BoundedRanks, bounded_ranks, "bounded-ranks", since 6:
        "a bound on `RANK` or `DENSE_RANK` bounds its state and work";
    SharedViews, shared_views, "shared-views", since 6:
        "queries that read different columns or rows of one view share its operators";
    SharedArguments, shared_arguments, "shared-arguments", since 6:
        "a large argument of a function, or a large column of a view, is planned once however often it is read";
    BatchPlans, batch_plans, "batch-plans", since 6:
        "a batch job emits each group once, filters rows before its joins, and reads a Parquet table again for a join with \
        itself";
    EmptySubqueries, empty_subqueries, "empty-subqueries", since 6:
        "an uncorrelated scalar subquery that aggregates no rows has its value, such as a `COUNT` of 0";
}

impl PlanRule {
    /// Whether `pipeline.plan-rewrites-joins = false` turns the rule off.
    fn follows_join_rewrites(self) -> bool {
        matches!(
            self,
            Self::JoinRewrites | Self::CollectedLookups | Self::BoundedSubqueries | Self::ViewGuards
        )
    }
}

impl Default for PlanRules {
    fn default() -> Self {
        Self::ALL
    }
}

/// The release that `pipeline.plan-level` stands for. It tells readers how a job's state and its description were written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum PlanRelease {
    /// Release 0.1.0.
    V0_1,
    /// Release 0.3.0.
    V0_3,
    /// Release 0.4.0.
    V0_4,
    /// Release 0.5.0 or a later one.
    V0_5,
}

impl PlanRelease {
    /// The release of a stored `pipeline.plan-level`.
    #[must_use]
    pub fn from_stored(level: Option<u32>) -> Self {
        match level.unwrap_or(UNRECORDED_LEVEL) {
            ..=2 => Self::V0_1,
            3 => Self::V0_3,
            4 => Self::V0_4,
            _ => Self::V0_5,
        }
    }

    /// The release of a stored job or of its graph, by its settings.
    #[must_use]
    pub fn of_job(settings: &BTreeMap<String, String>) -> Self {
        Self::from_stored(
            settings
                .get(PLAN_LEVEL.info.key)
                .and_then(|level| level.parse().ok()),
        )
    }
}

/// The cluster's feature level cannot store a combination of rules.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the previous release cannot plan a job with these plan rules; run `holdfast features enable` first")]
pub struct UnstorableRules;

impl PlanRules {
    /// The rules that the values of the three keys stand for. `level` is `None` for a job of release 0.1.0.
    #[must_use]
    pub fn from_stored(level: Option<u32>, rewrites_joins: bool, disabled: &str) -> Self {
        let level = level.unwrap_or(UNRECORDED_LEVEL);
        PlanRule::ALL.iter().fold(Self::NONE, |rules, &rule| {
            let is_on = rule.level() <= level
                && (rewrites_joins || !rule.follows_join_rewrites())
                && !disabled.split(',').any(|name| name.trim() == rule.name());
            rules.with(rule, is_on)
        })
    }

    /// The rules of a stored job or of its graph, by its settings.
    #[must_use]
    pub fn of_job(settings: &BTreeMap<String, String>) -> Self {
        let [level, rewrites_joins, disabled] = PLAN_RULE_KEYS.map(|key| settings.get(key));
        Self::from_stored(
            level.and_then(|level| level.parse().ok()),
            !rewrites_joins.is_some_and(|value| value.eq_ignore_ascii_case("false")),
            disabled.map_or("", String::as_str),
        )
    }

    #[must_use]
    pub fn of_new_job(cluster_level: u32) -> Self {
        Self::from_stored(Some(cluster_level), true, "")
    }

    /// The rules that the job goes without, the oldest first.
    pub fn missing(self) -> impl Iterator<Item = PlanRule> {
        PlanRule::ALL.iter().copied().filter(move |rule| !self.has(*rule))
    }

    /// The names of the rules that `all` has and the job goes without, as `pipeline.plan-disabled-rules` lists them.
    #[must_use]
    pub fn names_missing_from(self, all: Self) -> String {
        let names = self.missing().filter(|rule| all.has(*rule)).map(PlanRule::name);
        names.collect::<Vec<_>>().join(",")
    }

    /// The rules that both have.
    #[must_use]
    pub fn shared_with(self, other: Self) -> Self {
        other.missing().fold(self, |rules, rule| rules.with(rule, false))
    }

    /// Every combination of rules that the previous release can plan, by descending level. Each comes with its values of
    /// `pipeline.plan-level` and `pipeline.plan-rewrites-joins`.
    fn released(cluster_level: u32) -> impl Iterator<Item = (Self, u32, bool)> {
        let levels = (UNRECORDED_LEVEL..=cluster_level).rev();
        levels.flat_map(|level| {
            [true, false].map(|rewrites| (Self::from_stored(Some(level), rewrites, ""), level, rewrites))
        })
    }

    /// Whether [`Self::store`] succeeds in a cluster at this level.
    #[must_use]
    pub fn can_be_stored(self, cluster_level: u32) -> bool {
        self.store(&mut BTreeMap::new(), cluster_level).is_ok()
    }

    /// Records the rules in a job's settings, in place of those that the settings have.
    ///
    /// # Errors
    /// If a process of a cluster at this level could read other rules. The settings are then unchanged.
    pub fn store(
        self,
        settings: &mut BTreeMap<String, String>,
        cluster_level: u32,
    ) -> Result<(), UnstorableRules> {
        let values = if cluster_level >= DISABLED_RULES_LEVEL {
            let disabled = Some(self.names_missing_from(Self::ALL)).filter(|names| !names.is_empty());
            [Some(cluster_level.to_string()), None, disabled]
        } else {
            let (_, level, rewrites) = Self::released(cluster_level)
                .find(|(rules, ..)| *rules == self)
                .ok_or(UnstorableRules)?;
            [
                Some(level.to_string()),
                (!rewrites).then(|| false.to_string()),
                None,
            ]
        };
        for (key, value) in PLAN_RULE_KEYS.into_iter().zip(values) {
            match value {
                Some(value) => settings.insert(key.to_owned(), value),
                None => settings.remove(key),
            };
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::features::{FEATURE_LEVEL, LEVEL_MIN};

    fn settings(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
        let owned = |(key, value): &(&str, &str)| (format!("pipeline.plan-{key}"), (*value).to_owned());
        pairs.iter().map(owned).collect()
    }

    fn missing(pairs: &[(&str, &str)]) -> String {
        let rules = PlanRules::of_job(&settings(pairs));
        rules.missing().map(PlanRule::name).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn jobs_of_each_release_go_without_the_later_rules() {
        assert_eq!(PlanRules::of_job(&settings(&[])), PlanRules::NONE);
        assert_eq!(
            missing(&[("level", "3")]),
            "join-rewrites rounded-keys filtered-versions local-placement collected-lookups bounded-subqueries \
             view-guards updating-view-guards append-only-sinks bounded-ranks shared-views shared-arguments batch-plans \
             empty-subqueries"
        );
        assert_eq!(
            missing(&[("level", "4")]),
            "collected-lookups bounded-subqueries view-guards updating-view-guards append-only-sinks bounded-ranks shared-views \
             shared-arguments batch-plans empty-subqueries"
        );
        assert_eq!(
            missing(&[("level", "5")]),
            "updating-view-guards append-only-sinks bounded-ranks shared-views shared-arguments batch-plans \
             empty-subqueries"
        );
        assert_eq!(
            missing(&[("level", "5"), ("rewrites-joins", "false")]),
            "join-rewrites collected-lookups bounded-subqueries view-guards updating-view-guards append-only-sinks \
             bounded-ranks shared-views shared-arguments batch-plans empty-subqueries"
        );
        assert_eq!(PlanRules::of_new_job(FEATURE_LEVEL), PlanRules::ALL);
    }

    #[test]
    fn each_rule_is_stored_separately() {
        for &rule in PlanRule::ALL {
            for rules in [PlanRules::ALL.with(rule, false), PlanRules::NONE.with(rule, true)] {
                let mut stored = settings(&[("level", "4"), ("rewrites-joins", "false")]);
                assert_eq!(rules.store(&mut stored, FEATURE_LEVEL), Ok(()));
                assert_eq!(PlanRules::of_job(&stored), rules, "{stored:?}");
            }
        }
    }

    #[test]
    fn a_rolling_upgrade_stores_only_what_the_previous_release_reads() {
        for (former, written) in [
            (&[][..], &[("level", "2")][..]),
            (&[("level", "3")], &[("level", "3")]),
            (&[("level", "4")], &[("level", "4")]),
            (&[("level", "5")], &[("level", "5")]),
            (
                &[("level", "4"), ("rewrites-joins", "false")],
                &[("level", "5"), ("rewrites-joins", "false")],
            ),
        ] {
            let mut stored = settings(former);
            assert_eq!(PlanRules::of_job(&stored).store(&mut stored, LEVEL_MIN), Ok(()));
            assert_eq!(stored, settings(written));
        }
        let newest = PlanRules::of_new_job(LEVEL_MIN);
        for rules in [PlanRules::ALL, newest.with(PlanRule::ViewGuards, false)] {
            assert!(!rules.can_be_stored(LEVEL_MIN), "{rules:?}");
        }
    }
}
