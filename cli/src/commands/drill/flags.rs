//! What the flags of `drill` mean together: the kind of drill, the flags that it refuses, its plan and its settings.

use crate::args::DrillArgs;
use crate::error::CliError;
use crate::setup::config;
use holdfast_common::clock::Random;
use holdfast_common::config::Configuration;
use holdfast_common::config::file::ParsedFile;
use holdfast_common::config::load::assemble;
use holdfast_drill::cases::{self, CaseTarget, DrillCase};
use holdfast_drill::plan::DrillPlan;
use holdfast_drill::report::NamedSettings;
use holdfast_drill::report::criteria::PassCriteria;
use holdfast_drill::settings::is_kept;
use holdfast_local::random::SystemRandom;
use std::path::Path;
use std::time::Duration;

/// The built-in job's default faults per case. No other default is higher.
const RUNS: u32 = 10;
/// The default faults of a script's drill. Each takes about 5 s.
const SCRIPT_FAULTS: u32 = 20;
/// The default faults of each of a comparison's six drills.
const COMPARED_FAULTS: u32 = 6;
/// The built-in job's default rows per second.
pub const LOAD: u64 = 1000;
/// Each of the built-in job's splits needs a row per second.
const LOAD_MIN: u64 = 16;
/// A drawn seed is short enough to type.
const SEEDS: u64 = 1_000_000;

pub fn target(args: &DrillArgs) -> CaseTarget {
    match (&args.job, &args.rest) {
        (Some(_), _) => CaseTarget::OwnJob,
        (None, Some(_)) => CaseTarget::RealCluster,
        (None, None) => CaseTarget::BuiltInJob,
    }
}

/// Refuses the flags that would have no effect. Those that exclude each other are left to clap.
pub fn check(args: &DrillArgs) -> Result<(), CliError> {
    let target = target(args);
    let built_in = (target == CaseTarget::BuiltInJob, "the built-in job");
    let script = (target == CaseTarget::OwnJob, "a drill with --job");
    let planned = (target != CaseTarget::BuiltInJob, "a drill with --job or --rest");
    let local = (target != CaseTarget::RealCluster, "a drill without --rest");
    let interval = (
        built_in.0,
        "the built-in job; your own job has the setting execution.checkpointing.interval",
    );
    let flags = [
        ("--state", args.state.is_some(), built_in),
        (
            "--checkpoint-interval",
            args.checkpoint_interval.is_some(),
            interval,
        ),
        ("--sync-delay", args.sync_delay.is_some(), built_in),
        ("--round-trip", args.round_trip.is_some(), built_in),
        ("--input", args.input.is_some(), script),
        ("--init", !args.script_inputs.init.is_empty(), script),
        ("--var", !args.script_inputs.var.is_empty(), script),
        ("--allow-unknown", args.allow_unknown, script),
        ("--seed", args.seed.is_some(), planned),
        ("--replay", args.replay.is_some(), planned),
        ("--load", args.load.is_some(), local),
        // Clap waives a required flag that conflicts with a given one.
        ("--watch", args.watch.is_some(), (!local.0, "a drill with --rest")),
        (
            "--rounds",
            args.rounds.is_some(),
            (!args.compare.is_empty(), "a drill with --compare"),
        ),
    ];
    let refused = flags
        .into_iter()
        .filter(|(_, is_given, (applies, _))| *is_given && !applies);
    let refused: Vec<String> = refused
        .map(|(flag, _, (_, scope))| format!("{flag} applies only to {scope}"))
        .collect();
    if !refused.is_empty() {
        return Err(CliError::usage(refused.join("; ")));
    }
    let wanted = cases::expand(&args.cases, target);
    for (flag, value, case) in [
        ("--sync-delay", args.sync_delay, DrillCase::SlowDisk),
        ("--round-trip", args.round_trip, DrillCase::SlowNetwork),
    ] {
        if value.is_some() && !wanted.contains(&case) {
            return Err(CliError::usage(format!(
                "{flag} applies only to the cases {} and all",
                cases::name(case)
            )));
        }
    }
    if target == CaseTarget::BuiltInJob && args.load.is_some_and(|load| load < LOAD_MIN) {
        return Err(CliError::usage(format!(
            "the built-in job needs a --load of at least {LOAD_MIN} rows per second"
        )));
    }
    if args.report.is_some() && args.report == args.details {
        return Err(CliError::usage(
            "--report and --details name the same file; give each its own",
        ));
    }
    check_cases(wanted, target)
}

fn check_cases(wanted: impl IntoIterator<Item = DrillCase>, target: CaseTarget) -> Result<(), CliError> {
    let Some(case) = wanted.into_iter().find(|case| !cases::applies(*case, target)) else {
        return Ok(());
    };
    let scope = match target {
        CaseTarget::BuiltInJob => "the built-in job, only to a drill with --job",
        CaseTarget::OwnJob => "a drill with --job",
        CaseTarget::RealCluster => "a drill with --rest",
    };
    let possible: Vec<&str> = cases::expand(&[DrillCase::All], target)
        .into_iter()
        .map(cases::name)
        .collect();
    Err(CliError::usage(format!(
        "the case {} does not apply to {scope}; choose among {}",
        cases::name(case),
        possible.join(", ")
    )))
}

/// The faults per case.
pub fn runs(args: &DrillArgs) -> u32 {
    let target = target(args);
    let cases = cases::expand(&args.cases, target).len() as u32;
    let share_of = |faults: u32| (faults / cases.max(1)).clamp(1, RUNS);
    args.runs.unwrap_or(match target {
        CaseTarget::RealCluster => 1,
        _ if !args.compare.is_empty() => share_of(COMPARED_FAULTS),
        CaseTarget::OwnJob => share_of(SCRIPT_FAULTS),
        CaseTarget::BuiltInJob => RUNS,
    })
}

/// The replayed or the drawn plan; `None` for the built-in job.
pub fn plan(args: &DrillArgs) -> Result<Option<DrillPlan>, CliError> {
    let target = target(args);
    if target == CaseTarget::BuiltInJob {
        return Ok(None);
    }
    let Some(path) = &args.replay else {
        let seed = args.seed.unwrap_or_else(|| SystemRandom.next_u64() % SEEDS);
        return Ok(Some(DrillPlan::generate(
            &cases::expand(&args.cases, target),
            runs(args),
            seed,
        )));
    };
    let read = || {
        let bytes = std::fs::read(path).map_err(CliError::invalid)?;
        let plan = DrillPlan::from_json(&bytes).map_err(CliError::invalid)?;
        check_cases(plan.faults.iter().map(|fault| fault.case), target)?;
        Ok(Some(plan))
    };
    read().map_err(|error: CliError| error.context(format!("failed to replay {}", path.display())))
}

pub fn criteria(args: &DrillArgs) -> PassCriteria {
    let millis = |limit: Duration| u64::try_from(limit.as_millis()).unwrap_or(u64::MAX);
    PassCriteria {
        commit_gap_ms_max: args.max_commit_gap.map(millis),
        recovery_ms_max: args.max_recovery.map(millis),
        restarts_max: args.max_restarts,
        allows_unknown: args.allow_unknown,
    }
}

/// The user's settings for a temporary cluster: one set, or the two of a comparison.
pub fn settings(args: &DrillArgs) -> Result<Vec<NamedSettings>, CliError> {
    let base = load(args.config.as_deref(), &args.set)?;
    if args.compare.is_empty() {
        return Ok(vec![NamedSettings {
            name: String::new(),
            values: base,
        }]);
    }
    let side = |file: &Path| {
        let mut values = base.clone();
        values.merge(&load(Some(file), &args.set)?);
        Ok(NamedSettings {
            name: file.display().to_string(),
            values,
        })
    };
    args.compare.iter().map(|file| side(file)).collect()
}

/// Validates only the settings that a temporary cluster gets. The others would be checked against production's files.
fn load(file: Option<&Path>, flags: &[String]) -> Result<Configuration, CliError> {
    let ParsedFile { mut entries, errors } = config::sources(file, flags)?;
    let (all, _) = assemble(&entries);
    entries.retain(|entry| {
        let (resolved, _) = assemble(std::slice::from_ref(entry));
        resolved.config.iter().all(|(key, _)| is_kept(key))
    });
    config::validated(&entries, errors)?;
    Ok(all.config)
}

/// The arguments of a command line after `holdfast drill`.
#[cfg(test)]
pub fn parse(line: &str) -> Result<DrillArgs, clap::Error> {
    use crate::args::{Cli, CliCommand};
    use clap::Parser;
    match Cli::try_parse_from(["holdfast", "drill"].into_iter().chain(line.split_whitespace()))?.command {
        CliCommand::Drill(args) => Ok(args),
        other => panic!("{other:?}"),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    const JOB: &str = "--job a.sql --input d";

    fn refusal(line: &str) -> Option<String> {
        match parse(&line.replace("JOB", JOB)) {
            Ok(args) => check(&args).err().map(|error| error.message),
            Err(error) => Some(error.to_string()),
        }
    }

    #[test]
    fn a_flag_without_effect_is_refused() {
        for (line, reason) in [
            ("--seed 1", "--seed applies only to"),
            ("--replay p", "--replay applies only to"),
            ("--init t.sql --var a=b", "--job; --var applies only to"),
            ("--allow-unknown --rest h:1", "--allow-unknown applies only to"),
            ("--load 15", "at least 16"),
            ("--watch j", "--rest"),
            ("--watch j JOB", "--rest"),
            ("--input d --rest h:1", "--job"),
            ("--rounds 3", "--compare"),
            ("--rounds 3 --against d", "--compare"),
            ("--job a.sql", "--input"),
            ("JOB --state 1gb", "--state applies only to"),
            ("JOB --checkpoint-interval 2s", "execution.checkpointing.interval"),
            (
                "slow-disk JOB --sync-delay 1s",
                "--sync-delay applies only to the built-in job",
            ),
            ("JOB --against d", "cannot be used with"),
            ("worker JOB --replay p", "cannot be used with"),
            ("--rest h:1 --load 100", "--load applies only to"),
            ("--rest h:1 --set a=b", "cannot be used with"),
            ("--rest h:1 --compare a b", "cannot be used with"),
            ("--compare a b --rounds 2", "3..=100"),
            ("--compare a b --compare c d", "multiple times"),
            ("--max-recovery 3", "needs a unit"),
            ("--report r --details r", "same file"),
            ("partition-sinks", "does not apply to the built-in job"),
            ("leader,rescale JOB", "rescale does not apply"),
            ("storage-outage --rest h:1", "storage-outage does not apply"),
        ] {
            let message = refusal(line).unwrap_or_default();
            assert!(message.contains(reason), "{line}: {message}");
        }
        for line in [
            "",
            "all --sync-delay 1s --max-commit-gap 3s --max-recovery 1500ms --max-restarts 0 --compare a b --rounds 4",
            "partition,worker JOB --seed 7 --load 1 --init t.sql --var a=b --allow-unknown --secure",
            "JOB --replay p",
            "all --rest h:1 --watch ops --seed 7",
        ] {
            assert_eq!(refusal(line), None, "{line}");
        }
    }

    #[test]
    fn the_default_runs_keep_a_drill_short() {
        for (line, expected) in [
            ("all", 10),
            ("worker JOB", 10),
            ("leader,worker,machine JOB", 6),
            ("all JOB", 1),
            ("all JOB --runs 4", 4),
            ("leader,worker JOB --compare a b", 3),
            ("--rest h:1", 1),
        ] {
            assert_eq!(
                runs(&parse(&line.replace("JOB", JOB)).unwrap()),
                expected,
                "{line}"
            );
        }
    }

    #[test]
    fn only_the_settings_of_the_temporary_cluster_are_validated() {
        let of = |flags: &str| settings(&parse(flags).unwrap());
        let hadoop = tempfile::tempdir().unwrap();
        std::fs::write(hadoop.path().join("core-site.xml"), "<unreadable").unwrap();
        let hdfs = format!(
            "--set state.checkpoints.dir=hdfs:///checkpoints --set env.hadoop.conf.dir={}",
            hadoop.path().display()
        );
        let values = of(&hdfs).unwrap().remove(0).values;
        assert!(
            values.is_set("execution.checkpointing.dir"),
            "the drill lists it as ignored"
        );
        for wrong in ["heartbeat.timeot=5s", "heartbeat.timeout=1ms"] {
            assert!(of(&format!("{hdfs} --set {wrong}")).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_compared_file_lies_between_the_config_and_the_flags() {
        let dir = tempfile::tempdir().unwrap();
        let file = |name: &str, text: &str| {
            std::fs::write(dir.path().join(name), text).unwrap();
            dir.path().join(name).display().to_string()
        };
        let base = file("base.yaml", "\n\nparallelism.default: 1\n");
        let a = file("a.yaml", "");
        let b = file(
            "b.yaml",
            "parallelism.default: 2\ntaskmanager.numberOfTaskSlots: 2\n",
        );
        let line = format!("--config {base} --compare {a} {b} --set taskmanager.numberOfTaskSlots=3");
        let sides = settings(&parse(&line).unwrap()).unwrap();
        let values = |key: &str| {
            sides
                .iter()
                .map(|side| side.values.to_pairs()[key].clone())
                .collect::<Vec<_>>()
        };
        assert_eq!(values("parallelism.default"), ["1", "2"]);
        assert_eq!(values("taskmanager.numberOfTaskSlots"), ["3", "3"]);
    }
}
