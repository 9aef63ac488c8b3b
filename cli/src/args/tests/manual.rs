//! Parses every `holdfast` command in the repository's Markdown with the real parser.

use crate::args::definition;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use std::path::{Path, PathBuf};

/// Placeholders whose argument does not accept any text, each with a value that it accepts.
const PLACEHOLDERS: [(&str, &str); 6] = [
    ("N", "1"),
    ("ID", "1"),
    ("CASE", "leader"),
    ("SIZE", "1gb"),
    ("SHELL", "bash"),
    ("COMMAND", "run"),
];

/// Programs that run the command among their arguments.
const WRAPPERS: [&str; 4] = ["sudo", "docker", "kubectl", "ssh"];

/// A piece of a page that can contain commands.
enum Snippet {
    /// A line of a code block, whose commands must be complete.
    Block(String),
    /// Code in a sentence, which may name a command or a flag without its arguments.
    Inline(String),
}

fn pages(dir: &Path, found: &mut Vec<PathBuf>) {
    for entry in std::fs::read_dir(dir).unwrap().map(Result::unwrap) {
        let name = entry.file_name().to_string_lossy().into_owned();
        let is_output = ["target", "holdfast-data", "jepsen-results"].contains(&name.as_str());
        if entry.file_type().unwrap().is_dir() && !is_output && !name.starts_with('.') {
            pages(&entry.path(), found);
        } else if name.ends_with(".md") {
            found.push(entry.path());
        }
    }
}

fn snippets(page: &str) -> Vec<Snippet> {
    let page = page.replace("\\\n", " ");
    let mut found = Vec::new();
    let mut fence_language = None;
    for line in page.lines() {
        match (line.trim_start().strip_prefix("```"), fence_language) {
            (Some(language), None) => fence_language = Some(language),
            (Some(_), Some(_)) => fence_language = None,
            (None, Some("" | "sh")) => found.push(Snippet::Block(line.to_owned())),
            (None, Some(_)) => {}
            (None, None) if line.starts_with("    ") && !line.contains('`') => {
                found.push(Snippet::Block(line.to_owned()))
            }
            (None, None) => {
                let spans = line.split('`').skip(1).step_by(2);
                found.extend(spans.map(|span| Snippet::Inline(span.replace("\\|", "|"))));
            }
        }
    }
    found
}

/// The words of each command in a line of shell. A redirection's target counts as a command of its own.
fn shell_commands(line: &str) -> Vec<Vec<String>> {
    let mut commands = Vec::new();
    // A substitution starts a command even between quotes.
    for part in line.split("$(") {
        let mut words = vec![String::new()];
        let mut quote = None;
        for character in part.chars() {
            let word = words.last_mut().unwrap();
            match (character, quote) {
                (_, Some(open)) if character == open => quote = None,
                (_, Some(_)) => word.push(character),
                ('"' | '\'', None) => quote = Some(character),
                ('#', None) if word.is_empty() => break,
                (' ', None) => words.push(String::new()),
                ('|' | '&' | ';' | '<' | '>' | ')', None) => {
                    commands.push(std::mem::replace(&mut words, vec![String::new()]))
                }
                // The notation of optional and repeated arguments.
                ('[' | ']' | '…', None) => {}
                _ => word.push(character),
            }
        }
        commands.push(words);
    }
    for words in &mut commands {
        words.retain(|word| !word.is_empty());
    }
    commands
}

/// The command from its word `holdfast` on, if it runs that program.
fn invocation(words: &[String]) -> Option<&[String]> {
    let start = words.iter().position(|word| word != "$" && !word.contains('='))?;
    let words = &words[start..];
    if words[0].rsplit('/').next() == Some("holdfast") {
        return Some(words);
    }
    if !WRAPPERS.contains(&words[0].as_str()) {
        return None;
    }
    // After a flag, the word is a user or a namespace.
    let is_program =
        |pair: &[String]| pair[1] == "holdfast" && (pair[0] == "--" || !pair[0].starts_with('-'));
    words.windows(2).position(is_program).map(|at| &words[at + 1..])
}

fn is_only_incomplete(error: &clap::Error) -> bool {
    match error.kind() {
        ErrorKind::MissingRequiredArgument
        | ErrorKind::MissingSubcommand
        | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => true,
        ErrorKind::InvalidValue => {
            matches!(error.get(ContextKind::InvalidValue), Some(ContextValue::String(value)) if value.is_empty())
        }
        _ => false,
    }
}

/// Each command of a page, with the parser's error if it has one.
fn check(page: &str) -> Vec<(String, Option<String>)> {
    let mut parser = definition();
    let mut outcomes = Vec::new();
    for snippet in snippets(page) {
        let (Snippet::Block(line) | Snippet::Inline(line)) = &snippet;
        let commands = shell_commands(line);
        // The word alone is the name of a file, a user or a namespace.
        for words in commands
            .iter()
            .filter_map(|words| invocation(words))
            .filter(|words| words.len() > 1)
        {
            let values = words
                .iter()
                .map(|word| match PLACEHOLDERS.iter().find(|(name, _)| name == word) {
                    Some((_, value)) => *value,
                    None => word.as_str(),
                });
            let is_fault = |error: &clap::Error| {
                let is_excused = matches!(snippet, Snippet::Inline(_)) && is_only_incomplete(error);
                error.use_stderr() && !is_excused
            };
            let error = parser.try_get_matches_from_mut(values).err().filter(is_fault);
            outcomes.push((words.join(" "), error.map(|error| error.to_string())));
        }
    }
    outcomes
}

#[test]
fn every_command_in_the_documents_parses() {
    let mut paths = Vec::new();
    pages(Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/..")), &mut paths);
    let mut commands = 0;
    let mut findings = Vec::new();
    for path in paths {
        for (command, error) in check(&std::fs::read_to_string(&path).unwrap()) {
            commands += 1;
            findings.extend(error.map(|error| format!("{}: {command}\n{error}", path.display())));
        }
    }
    assert!(commands > 200, "only {commands} commands were found");
    assert!(findings.is_empty(), "{}", findings.join("\n"));
}

#[test]
fn wrong_commands_are_found() {
    for (page, is_wrong) in [
        ("See `holdfast problems`.", true),
        ("See `holdfast update`.", false),
        ("See `holdfast run --from-savepoint`.", false),
        ("See `holdfast run --savepoint`.", true),
        ("| `holdfast logs [JOB] -f \\| less` |", false),
        ("    holdfast update sales", true),
        ("    holdfast rescale JOB --parallelism N    # or --fast", false),
        ("    holdfast blocklist add w --cause \"new kernel\" > log", false),
        ("    target/release/holdfast up \\\n      --fast", true),
        ("```sh\nkill \"$(holdfast state | head)\"\n```", true),
        (
            "    kubectl -n holdfast exec pod -- holdfast features enable",
            false,
        ),
        ("    sudo -u holdfast holdfast features disable", true),
    ] {
        let errors: Vec<bool> = check(page).iter().map(|(_, error)| error.is_some()).collect();
        assert_eq!(errors, [is_wrong], "{page}");
    }
}
