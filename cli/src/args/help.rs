//! What `--help` adds to the arguments' definitions: the groups of commands, and an example for each command.

use super::Cli;
use clap::builder::StyledStr;
use clap::{Command, CommandFactory};
use std::fmt::Write;

/// The headings of `--help`, each with its commands. `tests/released/interface.py` finds a heading by its last word.
pub(super) const GROUPS: &[(&str, &[&str])] = &[
    ("Local cluster commands", &["up", "down", "example", "drill"]),
    ("Machine commands", &["init", "join", "connect", "key"]),
    (
        "Job commands",
        &[
            "run",
            "sql",
            "explain",
            "test",
            "update",
            "apply",
            "rescale",
            "resnapshot",
            "accept",
            "takeover",
            "stop",
            "cancel",
        ],
    ),
    (
        "Monitoring commands",
        &["status", "jobs", "job", "top", "exceptions", "logs"],
    ),
    (
        "State commands",
        &["savepoint", "checkpoint", "checkpoints", "state"],
    ),
    (
        "Server commands",
        &["coordinator", "worker", "zookeeper", "config", "certificates"],
    ),
    (
        "Administration commands",
        &["members", "blocklist", "backup", "recover", "features"],
    ),
    ("Other commands", &["completions", "man", "version"]),
];

/// Arguments of `holdfast`. A line is an example of each command that it begins with, such as `members` and `members add`.
const EXAMPLES: &[&str] = &[
    "up --detach",
    "up --job examples/flights.sql",
    "down",
    "init --storage s3://bucket/holdfast",
    "join 10.0.0.1 --token-file join.token",
    "join 10.0.0.1 --token-file join.token --replace 10.0.0.3",
    "connect 10.0.0.1 --token-file admin.token",
    "key create /etc/holdfast/keys",
    "key add",
    "key add --token-file join.token",
    "key retire",
    "example .",
    "drill leader --runs 3",
    "drill worker --state 1gb --report drill.html",
    "drill all --job ops.sql --input tests/march --seed 7 --max-commit-gap 3s --report ops.html",
    "drill machine --job ops.sql --input tests/march --compare a.yaml b.yaml",
    "drill leader,worker --rest https://staging:8081 --watch ops",
    "run --detach sales.sql",
    "run sales.sql --from-savepoint s3://backups/sales/savepoint-1c1da6-4be0f1a29c77",
    "sql --init tables.sql",
    "sql --job sales",
    "explain sales.sql",
    "test sales.sql tests/sales --junit results.xml",
    "test sales.sql tests/sales/refund --record",
    "update sales sales.sql --dry-run",
    "apply jobs/*.sql",
    "rescale sales --parallelism 4",
    "resnapshot sales orders",
    "accept sales 3f9a12c4d5e6",
    "takeover sales.sql --dry-run",
    "takeover sales.sql --savepoint s3://flink/savepoints/savepoint-5d1c1a-4be0f1a29c77",
    "stop sales --savepoint-path s3://backups/sales",
    "cancel sales",
    "status --check --rest http://10.0.0.1:8081",
    "jobs --all",
    "jobs --output json",
    "job sales",
    "job sales --subtasks",
    "job sales --timeline",
    "top sales",
    "exceptions sales",
    "logs sales --follow",
    "savepoint sales s3://backups/sales",
    "checkpoint sales --full",
    "checkpoints sales",
    "checkpoints fsck sales",
    "checkpoints leftovers sales --delete",
    "checkpoints restore sales --from 41",
    "state inspect s3://backups/sales/savepoint-1c1da6-4be0f1a29c77",
    "coordinator --config holdfast.yaml",
    "worker --config holdfast.yaml -D taskmanager.numberOfTaskSlots=4",
    "zookeeper gateway --coordinators 10.0.0.1:6123,10.0.0.2:6123,10.0.0.3:6123",
    "zookeeper import --from zk1:2181,zk2:2181,zk3:2181 --dry-run",
    "zookeeper export /var/lib/zookeeper",
    "config docs",
    "config check --config holdfast.yaml --try-storage",
    "certificates /etc/holdfast/tls --host holdfast.example.com --group holdfast",
    "members list",
    "members add 4 10.0.0.4:6123",
    "members replace 3",
    "members remove 4",
    "members transfer 2",
    "blocklist list",
    "blocklist add worker-3 --timeout 1h --cause maintenance",
    "blocklist remove worker-3",
    "backup /mnt/backups/holdfast.bak",
    "recover --dry-run",
    "recover --from-backup /mnt/backups/holdfast.bak",
    "features enable",
    "completions bash",
    "man /usr/local/share/man/man1",
    "version",
];

/// The command line with its complete help.
pub fn definition() -> Command {
    let root = Cli::command().mut_subcommands(|command| with_examples(command, ""));
    let template = grouped_template(&root);
    root.help_template(template)
}

/// The examples of a command, which `path` names by its words, such as `members add`.
pub(super) fn examples(path: &str) -> Vec<String> {
    let prefix = format!("{path} ");
    let matching = EXAMPLES
        .iter()
        .filter(|line| **line == path || line.starts_with(&prefix));
    matching.map(|line| format!("holdfast {line}")).collect()
}

/// Ends the help of a command and of its subcommands with their examples.
fn with_examples(command: Command, parent: &str) -> Command {
    let path = format!("{parent}{}", command.get_name());
    let command = command.mut_subcommands(|child| with_examples(child, &format!("{path} ")));
    let lines = examples(&path);
    if lines.is_empty() {
        return command;
    }
    let details = command
        .get_after_help()
        .map(|text| format!("{text}\n\n"))
        .unwrap_or_default();
    let header = *command.get_styles().get_header();
    command.after_help(format!(
        "{details}{header}Examples:{header:#}\n  {}",
        lines.join("\n  ")
    ))
}

/// clap lists all commands under one heading, so the template has the list as text.
fn grouped_template(root: &Command) -> StyledStr {
    let header = root.get_styles().get_header();
    let literal = root.get_styles().get_literal();
    let width = root
        .get_subcommands()
        .map(|command| command.get_name().len())
        .max()
        .unwrap_or(0);
    let mut text = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    for (heading, names) in GROUPS {
        let _ = writeln!(text, "\n{header}{heading}:{header:#}");
        for command in names.iter().filter_map(|name| root.find_subcommand(name)) {
            let name = command.get_name();
            let about = command.get_about().cloned().unwrap_or_default();
            let _ = writeln!(text, "  {literal}{name:width$}{literal:#}  {about}");
        }
    }
    text += "\n`holdfast help COMMAND` shows a command's options and examples.\n";
    let _ = write!(text, "\n{header}Options:{header:#}\n{{options}}{{after-help}}");
    text.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn visible(command: &Command) -> impl Iterator<Item = &Command> {
        command.get_subcommands().filter(|child| !child.is_hide_set())
    }

    #[test]
    fn the_help_lists_every_command_once() {
        let root = definition();
        let help = definition().render_help().to_string();
        for name in visible(&root).map(Command::get_name) {
            assert_eq!(
                help.matches(&format!("\n  {name} ")).count(),
                1,
                "add `{name}` to one of GROUPS:\n{help}"
            );
        }
        let grouped: usize = GROUPS.iter().map(|(_, names)| names.len()).sum();
        assert_eq!(grouped, visible(&root).count());
        assert!(
            help.contains("--version") && help.contains("Exit codes:"),
            "{help}"
        );
    }

    #[test]
    fn the_help_of_every_command_has_an_example() {
        let root = definition();
        let mut open: Vec<_> = visible(&root)
            .map(|command| ("holdfast".to_owned(), command))
            .collect();
        while let Some((parent, command)) = open.pop() {
            let path = format!("{parent} {}", command.get_name());
            let help = command.clone().render_help().to_string();
            assert!(
                help.contains(&format!("Examples:\n  {path}")),
                "add `{path}` to EXAMPLES:\n{help}"
            );
            open.extend(visible(command).map(|child| (path.clone(), child)));
        }
    }

    #[test]
    fn the_examples_parse() {
        for line in EXAMPLES {
            let words = std::iter::once("holdfast").chain(line.split(' '));
            if let Err(error) = definition().try_get_matches_from(words) {
                panic!("{line}: {error}");
            }
        }
    }
}
