//! A report as JSON: the summary of `--output json`, and all measurements of `--details`. Pure.

use super::figures::{CaseCost, FaultCost, KeyFigure};
use super::{DrillReport, DrillRound, NamedSettings, RoundMeasurement, compare, criteria};
use crate::result;
use crate::verdict::SinkVerdict;
use serde_json::{Map, Value, json};

/// The summary shows this many missing rows of a sink, and as many unexpected ones.
const SUMMARY_ROWS_MAX: usize = 100;

/// What `--output json` prints.
#[must_use]
pub fn summary(report: &DrillReport) -> Value {
    document(report, |round| match &round.measured {
        RoundMeasurement::BuiltInJob { cases, .. } => result::json_of(cases),
        RoundMeasurement::OwnJob { .. } | RoundMeasurement::RealCluster { .. } => {
            planned(round, SUMMARY_ROWS_MAX)
        }
    })
}

/// What `--details` writes.
#[must_use]
pub fn details(report: &DrillReport) -> Value {
    let mut object = document(report, |round| match &round.measured {
        RoundMeasurement::BuiltInJob { cases, .. } => json!({ "cases": cases }),
        RoundMeasurement::OwnJob { timeline, .. } | RoundMeasurement::RealCluster { timeline } => {
            let mut object = planned(round, usize::MAX);
            object["timeline"] = json!(timeline);
            object
        }
    });
    if let Some(plan) = &report.plan {
        object["plan"] = json!(plan);
    }
    object
}

/// The keys of a single round are at the top, and those of a comparison's rounds are in `rounds`.
fn document(report: &DrillReport, of_round: impl Fn(&DrillRound) -> Value) -> Value {
    let round = |round: &DrillRound| {
        let mut object = of_round(round);
        object["verdict"] = round.verdict().name().into();
        add_figures(&mut object, &round.costs());
        object
    };
    let mut object = match report.rounds.first() {
        Some(only) if !report.is_comparison() => {
            let mut object = round(only);
            object["settings"] = report.settings.first().map(settings).into();
            object
        }
        _ => {
            let with_side = |one: &DrillRound| {
                let mut object = round(one);
                object["side"] = if one.side == 0 { "a" } else { "b" }.into();
                object
            };
            let side = |named: &NamedSettings| json!({ "file": named.name, "settings": settings(named) });
            json!({
                "a": report.settings.first().map(side),
                "b": report.settings.get(1).map(side),
                "ratios": compare::ratios(report),
                "rounds": report.rounds.iter().map(with_side).collect::<Vec<_>>(),
            })
        }
    };
    let failures = criteria::failures(report);
    object["passed"] = failures.is_empty().into();
    object["failures"] = failures.iter().map(ToString::to_string).collect();
    object["verdict"] = report.verdict().name().into();
    for figure in KeyFigure::ALL {
        object[figure.key()] = figure.of_report(report).into();
    }
    object["version"] = report.version.as_str().into();
    object["command"] = report.command.as_str().into();
    if let Some(plan) = &report.plan {
        object["seed"] = plan.seed.into();
    }
    object
}

/// A round that has followed a plan.
fn planned(round: &DrillRound, rows_max: usize) -> Value {
    let case = |cost: &CaseCost| {
        let mut object = json!({ "case": cost.case, "refusals": cost.refusals() });
        add_figures(&mut object, &cost.faults);
        object
    };
    json!({
        "cases": CaseCost::group(round.costs()).iter().map(case).collect::<Vec<_>>(),
        "sinks": round.sinks().iter().map(|one| sink(one, rows_max)).collect::<Vec<_>>(),
    })
}

fn sink(sink: &SinkVerdict, rows_max: usize) -> Value {
    let missing = &sink.difference.missing;
    let unexpected = &sink.difference.unexpected;
    json!({
        "table": sink.table,
        "verdict": sink.verdict.name(),
        "guarantee": sink.guarantee,
        "reason": sink.reason,
        "rows": sink.rows,
        "columns": sink.columns,
        "rows_missing": missing.len(),
        "rows_unexpected": unexpected.len(),
        "missing": missing.iter().take(rows_max).collect::<Vec<_>>(),
        "unexpected": unexpected.iter().take(rows_max).collect::<Vec<_>>(),
    })
}

fn add_figures(object: &mut Value, costs: &[FaultCost]) {
    object["faults"] = costs.len().into();
    object["faults_that_hit"] = costs.iter().filter(|cost| cost.has_hit_job).count().into();
    for figure in KeyFigure::ALL {
        object[figure.key()] = figure.of_faults(costs).into();
    }
}

fn settings(named: &NamedSettings) -> Value {
    let shown = named
        .values
        .shown()
        .map(|(key, value)| (key.to_owned(), Value::from(value)));
    shown.collect::<Map<_, _>>().into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::fixture;
    use crate::verdict::RowVerdict;

    #[test]
    fn the_built_in_job_keeps_its_keys_beside_the_verdict() {
        let report = fixture::built_in();
        let json = summary(&report);
        let released = result::json_of(report.rounds[0].built_in_cases());
        for (key, value) in released.as_object().into_iter().flatten() {
            assert_eq!(json[key], *value, "{key}");
        }
        assert_eq!(json["case"], "leader");
        assert_eq!(json["verdict"], "exact");
        assert_eq!(json["longest_recovery_ms"], 930);
        assert_eq!(details(&report)["cases"][0]["failures"][1]["write_gap_ms"], 222.0);
    }

    #[test]
    fn a_wrong_drill_has_its_rows_its_seed_and_no_secret() {
        let report = fixture::own_job(RowVerdict::Wrong);
        let json = summary(&report);
        assert_eq!(json["passed"], false);
        assert_eq!(json["seed"], 7);
        assert_eq!(json["sinks"][0]["missing"], json!([["<b>", null]]));
        assert_eq!(json["cases"][1]["restarts"], 3);
        assert_eq!(json["settings"]["heartbeat.timeout"], "5 s");
        let all = details(&report);
        assert_eq!(all["timeline"]["faults"][1]["case"], "worker");
        assert!(!all.to_string().contains(fixture::SECRET));
    }

    #[test]
    fn a_comparison_has_its_ratios_and_rounds() {
        let json = summary(&fixture::comparison());
        assert_eq!(
            json["ratios"][0]["ratio"],
            json!({"min": 2.0, "median": 3.0, "max": 4.0})
        );
        assert_eq!(json["rounds"][2]["side"], "b");
        assert_eq!(json["b"]["file"], "b.yaml");
        assert_eq!(json["longest_commit_gap_ms"], 9600);
    }
}
