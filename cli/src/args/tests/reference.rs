//! Generates `docs/reference/commands.md` from the definition of the command line.

use crate::args::Cli;
use crate::args::help::{GROUPS, examples};
use clap::{Arg, Command, CommandFactory};
use std::fmt::Write;

const INTRODUCTION: &str = "\
# Commands

<!-- Generated from cli/src/args/. To update it: HOLDFAST_UPDATE_GOLDEN=1 cargo t -p holdfast-cli --lib reference -->

    holdfast up --detach
    holdfast run --detach sales.sql
    holdfast job sales

`holdfast help COMMAND` prints what this page says of a command.

## Cluster options

Every command that connects to a cluster accepts these options.
";

/// The ids of `ClusterTarget`'s arguments, which the page describes once.
const CLUSTER_OPTIONS: [&str; 3] = ["dir", "rest", "output"];

fn page() -> String {
    let mut root = Cli::command().disable_help_subcommand(true);
    // Only a built argument knows whether it has a value.
    root.build();
    let mut text = INTRODUCTION.to_owned();
    let members = root.find_subcommand("members").unwrap();
    text += &table(members.find_subcommand("list").unwrap(), &[]);
    for (heading, names) in GROUPS {
        writeln!(text, "\n## {heading}").unwrap();
        for name in *names {
            describe(root.find_subcommand(name).unwrap(), name, &mut text);
        }
    }
    let (_, exit_codes) = holdfast_local::exit::EXIT_CODES_HELP.split_once('\n').unwrap();
    text + &format!("\n## Exit codes\n\n```text\n{exit_codes}\n```\n")
}

/// Appends the sections of a command and of its subcommands. A command that only has subcommands gets no section.
fn describe(command: &Command, path: &str, text: &mut String) {
    let child_path = |child: &Command| format!("{path} {}", child.get_name());
    let children = || {
        command
            .get_subcommands()
            .filter(|child| child.get_name() != "help")
    };
    if !command.is_subcommand_required_set() {
        writeln!(text, "\n### {path}\n\n{}.\n", command.get_about().unwrap()).unwrap();
        let of_children: Vec<String> = children()
            .flat_map(|child| examples(&child_path(child)))
            .collect();
        for example in examples(path)
            .iter()
            .filter(|example| !of_children.contains(example))
        {
            writeln!(text, "    {example}").unwrap();
        }
        let connects = command.get_arguments().any(|arg| arg.get_id() == "rest");
        let left_out: &[&str] = if connects { &CLUSTER_OPTIONS } else { &[] };
        *text += &table(command, left_out);
        if let Some(details) = command.get_after_help() {
            writeln!(text, "\n{details}").unwrap();
        }
    }
    for child in children() {
        describe(child, &child_path(child), text);
    }
}

fn table(command: &Command, left_out: &[&str]) -> String {
    let is_listed = |arg: &&Arg| {
        let id = arg.get_id().as_str();
        !arg.is_hide_set() && id != "help" && !left_out.contains(&id)
    };
    let rows: String = command.get_arguments().filter(is_listed).map(row).collect();
    match rows.is_empty() {
        true => rows,
        false => format!("\n| Argument | Meaning |\n|---|---|\n{rows}"),
    }
}

fn row(arg: &Arg) -> String {
    let short = arg.get_short().filter(|_| arg.get_long().is_some());
    let short = short.map(|letter| format!("-{letter}, ")).unwrap_or_default();
    let mut meaning = arg.get_help().unwrap().to_string();
    if arg.get_action().takes_values() {
        let values = arg.get_possible_values();
        let shown = values.iter().filter(|value| !value.is_hide_set());
        let names: Vec<&str> = shown.map(|value| value.get_name()).collect();
        if !names.is_empty() && !arg.is_hide_possible_values_set() {
            write!(meaning, " [values: {}]", names.join(", ")).unwrap();
        }
        if let Some(default) = arg.get_default_values().first() {
            write!(meaning, " [default: {}]", default.to_string_lossy()).unwrap();
        }
    }
    let usage = format!("{short}{arg}");
    format!(
        "| `{}` | {} |\n",
        usage.replace('|', "\\|"),
        meaning.replace('|', "\\|")
    )
}

#[test]
fn the_committed_page_is_the_generated_one() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/commands.md");
    if std::env::var_os("HOLDFAST_UPDATE_GOLDEN").is_some() {
        std::fs::write(path, page()).unwrap();
    }
    let committed = std::fs::read_to_string(path).unwrap_or_default();
    assert!(
        committed == page(),
        "docs/reference/commands.md is outdated: run with HOLDFAST_UPDATE_GOLDEN=1"
    );
}
