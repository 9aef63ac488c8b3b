//! Writes the command that repeats a drill, for a shell and without secrets. Pure.

use super::flags;
use crate::args::DrillArgs;
use holdfast_common::secrets;
use holdfast_drill::cases;
use holdfast_drill::plan::DrillPlan;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The drill's own command, with the seed and the runs that it has chosen.
pub fn repeat(args: &DrillArgs, plan: Option<&DrillPlan>) -> String {
    if let Some(file) = &args.replay {
        return replay(args, file);
    }
    let names: Vec<&str> = args.cases.iter().map(|case| cases::name(*case)).collect();
    let seed = plan
        .map(|plan| format!(" --seed {}", plan.seed))
        .unwrap_or_default();
    format!(
        "holdfast drill {} --runs {}{seed}{}",
        names.join(","),
        flags::runs(args),
        other_flags(args)
    )
}

/// The command that injects the faults of this plan file under the same conditions.
pub fn replay(args: &DrillArgs, plan: &Path) -> String {
    format!(
        "holdfast drill{}{}",
        flag("--replay", &plan.to_string_lossy()),
        other_flags(args)
    )
}

/// The flags that decide the result, apart from those that choose the faults. Each has a blank before it.
fn other_flags(args: &DrillArgs) -> String {
    let path = |path: &PathBuf| path.to_string_lossy().into_owned();
    let paths = |paths: &[PathBuf]| paths.iter().map(path).collect::<Vec<_>>();
    let time = |time: Option<Duration>| Vec::from_iter(time.map(|time| format!("{}ms", time.as_millis())));
    let number = |number: Option<u64>| Vec::from_iter(number.map(|number| number.to_string()));
    let pairs = |pairs: &[String]| pairs.iter().map(|pair| hidden(pair)).collect::<Vec<_>>();
    let valued = [
        ("--job", paths(args.job.as_slice())),
        ("--input", paths(args.input.as_slice())),
        ("--init", paths(&args.script_inputs.init)),
        ("--var", pairs(&args.script_inputs.var)),
        (
            "--rest",
            args.rest.iter().map(|url| secrets::shown("rest", url)).collect(),
        ),
        ("--watch", args.watch.iter().cloned().collect()),
        ("--against", paths(args.against.as_slice())),
        ("--config", paths(args.config.as_slice())),
        ("--set", pairs(&args.set)),
        ("--scratch", paths(args.scratch.as_slice())),
        ("--rounds", number(args.rounds.map(u64::from))),
        ("--load", number(args.load)),
        ("--state", number(args.state)),
        ("--checkpoint-interval", time(args.checkpoint_interval)),
        ("--sync-delay", time(args.sync_delay)),
        ("--round-trip", time(args.round_trip)),
        ("--max-commit-gap", time(args.max_commit_gap)),
        ("--max-recovery", time(args.max_recovery)),
        ("--max-restarts", number(args.max_restarts)),
    ];
    let mut text: String = valued
        .iter()
        .flat_map(|(name, values)| values.iter().map(|value| flag(name, value)))
        .collect();
    if let [a, b] = &paths(&args.compare)[..] {
        text += &format!(" --compare {} {}", quoted(a), quoted(b));
    }
    for (switch, is_on) in [
        (" --secure", args.secure),
        (" --allow-unknown", args.allow_unknown),
    ] {
        if is_on {
            text += switch;
        }
    }
    text
}

/// `KEY=VALUE` without a secret value.
fn hidden(pair: &str) -> String {
    pair.split_once('=').map_or_else(
        || pair.to_owned(),
        |(key, value)| format!("{key}={}", secrets::shown(key, value)),
    )
}

fn flag(name: &str, value: &str) -> String {
    // After a blank, such a value would be read as a flag.
    let separator = if value.starts_with('-') { '=' } else { ' ' };
    format!(" {name}{separator}{}", quoted(value))
}

/// One word of a POSIX shell.
fn quoted(word: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "_-./:,=@+%".contains(c);
    match !word.is_empty() && word.chars().all(is_plain) {
        true => word.to_owned(),
        false => format!("'{}'", word.replace('\'', r"'\''")),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn the_repeated_command_has_the_same_arguments() {
        for line in [
            "slow-disk,slow-network --runs 2 --load 20 --state 1mb --checkpoint-interval 2s --sync-delay 1s --round-trip 9ms",
            "leader --runs 1 --against d --max-commit-gap 3s --max-recovery 1min --max-restarts 0",
            "partition --runs 2 --seed 7 --job a.sql --input d --init i --init j --var a=b --allow-unknown --secure",
            "all --runs 1 --seed 7 --job a.sql --input=-d --config c --set a=b --scratch s --compare a b --rounds 5",
            "worker --runs 3 --seed 7 --rest https://a:1,https://b:1 --watch ops",
        ] {
            let args = flags::parse(line).unwrap();
            let command = repeat(&args, flags::plan(&args).unwrap().as_ref());
            let again = flags::parse(command.strip_prefix("holdfast drill").unwrap()).unwrap();
            assert_eq!(format!("{again:?}"), format!("{args:?}"), "{command}");
        }
    }

    #[test]
    fn a_replay_quotes_its_words_and_hides_secrets() {
        let args =
            flags::parse("all --seed 7 --job it's.sql --input $d --var password=hunter2 --report r.html")
                .unwrap();
        assert_eq!(
            replay(&args, Path::new("my plan.json")),
            r"holdfast drill --replay 'my plan.json' --job 'it'\''s.sql' --input '$d' --var 'password=******'"
        );
    }
}
