//! Tidies the tree: what a reviewer would otherwise have to say again and again. Reads source text only.
#![allow(clippy::unwrap_used)]

use holdfast_common::features::LEVEL_MIN;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// Longest line, as in rustfmt.toml with a margin for what rustfmt cannot break.
const COLUMNS_MAX: usize = 130;
/// Longest file that needs no reason: one subject is rarely longer.
const LINES_MAX: usize = 800;

/// Longer files, each with the reason why it is not split.
const LONG_FILES: &[(&str, &str)] = &[];

/// A call that only some files may make.
struct Forbidden {
    calls: &'static [&'static str],
    /// Files, or folders ending with `/`, where it is allowed.
    allowed_in: &'static [&'static str],
    instead: &'static str,
}

const FORBIDDEN: &[Forbidden] = &[
    Forbidden {
        calls: &["SystemTime::now"],
        allowed_in: &["common/src/clock.rs"],
        instead: "take a `holdfast_common::clock::SharedClock`, so that the code runs under a simulator",
    },
    Forbidden {
        calls: &["Utc::now"],
        allowed_in: &[],
        instead: "take a `holdfast_common::clock::SharedClock`, so that the code runs under a simulator",
    },
    Forbidden {
        calls: &["thread::spawn", "thread::Builder"],
        allowed_in: &[
            "cli/local/src/probe.rs",
            // A task of a drill has no runtime, and no simulator runs it.
            "connectors/fixtures/src/waiting.rs",
            "worker/src/engine/",
            "worker/src/exchange/",
            "worker/src/state/",
            "worker/agent/src/inspect/",
            "common/runtime/src/blocking.rs",
            "common/runtime/src/log_queue.rs",
            "sql/src/stack.rs",
            "coordinator/zookeeper/src/shared.rs",
            "coordinator/raft/src/",
        ],
        instead: "use a task of the process's runtime; a simulator cannot schedule a thread",
    },
    Forbidden {
        calls: &["rand::random"],
        allowed_in: &["cli/local/src/random.rs"],
        instead: "take a `holdfast_common::clock::SharedRandom`, so that a seed replays a run",
    },
    Forbidden {
        calls: &["process::exit"],
        // A wrong arming must end a process under test before its run is mistaken for one with faults.
        allowed_in: &["cli/src/", "common/src/inject/"],
        instead: "return an error; only the entry point decides the exit code",
    },
];

/// Words that say that something is not finished.
const UNFINISHED: &[&str] = &[
    concat!("TO", "DO"),
    concat!("FIX", "ME"),
    concat!("XX", "X"),
    concat!("HA", "CK"),
];

fn root() -> PathBuf {
    test_kit::binary::workspace()
}

fn members() -> Vec<String> {
    let manifest = std::fs::read_to_string(root().join("Cargo.toml")).unwrap();
    let list = manifest
        .split("members = [")
        .nth(1)
        .unwrap()
        .split(']')
        .next()
        .unwrap();
    list.split(',')
        .map(|m| m.trim().trim_matches('"').to_owned())
        .filter(|m| !m.is_empty())
        .collect()
}

/// How a generated file begins.
const GENERATED: &str = "// This file is @generated";

/// Every written .rs file of the workspace by its path from the root, with its text.
fn sources() -> BTreeMap<String, String> {
    let mut found = BTreeMap::new();
    for member in members() {
        collect(&root().join(member), &mut found);
    }
    assert!(found.len() > 50, "only {} source files were found", found.len());
    found
}

fn collect(dir: &Path, found: &mut BTreeMap<String, String>) {
    let Ok(entries) = std::fs::read_dir(dir) else {
        return;
    };
    for path in entries.flatten().map(|e| e.path()) {
        let name = path.file_name().unwrap().to_string_lossy().into_owned();
        if path.is_dir() && name != "target" && !name.starts_with('.') {
            collect(&path, found);
        } else if name.ends_with(".rs") {
            let text = std::fs::read_to_string(&path).unwrap();
            if text.starts_with(GENERATED) {
                continue;
            }
            let relative = path.strip_prefix(root()).unwrap().to_string_lossy().into_owned();
            found.insert(relative, text);
        }
    }
}

/// Not part of the product: may use the machine's clock and threads as it likes.
fn is_test_code(path: &str) -> bool {
    path.starts_with("tests/")
        || path.starts_with("benches/")
        || path.starts_with("jepsen/")
        || path.contains("/tests/")
        || path.contains("_tests/")
        || path.contains("/benches/")
        || path.contains("/crash_matrix/")
        || path.contains("/examples/")
        || path.ends_with("/tests.rs")
        || path.ends_with("/testing.rs")
        || path.ends_with("/fuzzing.rs")
        || path.ends_with("_tests.rs")
        || path.contains("/testing/")
        || path.ends_with("/fixture.rs")
        || (path.ends_with("/build.rs") && !path.contains("/src/"))
}

/// The text before the file's `#[cfg(test)] mod` without its comments.
fn product_code(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let mut previous_cfg_test = false;
    let lines = text.lines().enumerate().take_while(move |(_, line)| {
        let line = line.trim_start();
        let ends = previous_cfg_test && line.starts_with("mod ") && line.ends_with('{');
        if !line.starts_with("#[allow") && !line.starts_with("#![") {
            previous_cfg_test = line.starts_with("#[cfg(test)]");
        }
        !ends
    });
    lines
        .map(|(i, line)| (i + 1, line))
        .filter(|(_, line)| !line.trim_start().starts_with("//"))
}

fn report(what: &str, findings: Vec<String>) {
    assert!(findings.is_empty(), "{what}:\n  {}", findings.join("\n  "));
}

#[test]
fn every_file_says_what_it_is_for() {
    let files = sources();
    let findings = files
        .iter()
        .filter(|(_, text)| !text.starts_with("//!"))
        .map(|(path, _)| path.clone());
    report(
        "files that do not open with `//!`: what it is for, and what it must not know",
        findings.collect(),
    );
}

#[test]
fn lines_are_short() {
    let mut findings = Vec::new();
    for (path, text) in sources() {
        for (i, line) in text.lines().enumerate() {
            let columns = line.chars().count();
            // rustfmt cannot break a string: what people read is written as they read it, tables of documents included.
            let holds_text =
                (line.contains('"') && !line.trim_start().starts_with("//")) || line.starts_with("| ");
            if columns > COLUMNS_MAX && !holds_text {
                findings.push(format!("{path}:{} has {columns} columns", i + 1));
            }
        }
    }
    report(&format!("lines over {COLUMNS_MAX} columns"), findings);
}

#[test]
fn files_are_short_or_have_a_reason() {
    let allowed: BTreeMap<&str, &str> = LONG_FILES.iter().copied().collect();
    let files = sources();
    let mut findings = Vec::new();
    for (path, text) in &files {
        let lines = text.lines().count();
        match (lines > LINES_MAX, allowed.contains_key(path.as_str())) {
            (true, false) => findings.push(format!(
                "{path} has {lines} lines: split it, or give a reason in tidy.rs"
            )),
            (false, true) => findings.push(format!("{path} is short again: take it off the list in tidy.rs")),
            _ => {}
        }
    }
    findings.extend(
        allowed
            .keys()
            .filter(|p| !files.contains_key(**p))
            .map(|p| format!("{p} is gone")),
    );
    assert!(allowed.values().all(|reason| !reason.is_empty()));
    report(&format!("files over {LINES_MAX} lines"), findings);
}

#[test]
fn restricted_calls_are_only_where_they_are_allowed() {
    let mut findings = Vec::new();
    for (path, text) in sources() {
        if is_test_code(&path) {
            continue;
        }
        for (number, line) in product_code(&text) {
            for rule in FORBIDDEN {
                let Some(call) = rule.calls.iter().find(|call| line.contains(**call)) else {
                    continue;
                };
                let is_allowed = rule
                    .allowed_in
                    .iter()
                    .any(|allowed| path == *allowed || (allowed.ends_with('/') && path.starts_with(allowed)));
                if !is_allowed {
                    findings.push(format!("{path}:{number}: {call}: {}", rule.instead));
                }
            }
            if line.contains(".unwrap()") {
                findings.push(format!(
                    "{path}:{number}: .unwrap(): return an error that says what to do"
                ));
            }
        }
    }
    report("calls that do not belong there", findings);
}

/// The lines of product code, each with its file and number.
fn product_lines(sources: &BTreeMap<String, String>) -> impl Iterator<Item = (&str, usize, &str)> {
    let files = sources.iter().filter(|(path, _)| !is_test_code(path));
    files.flat_map(|(path, text)| product_code(text).map(move |(number, line)| (path.as_str(), number, line)))
}

#[test]
fn errors_are_not_strings() {
    let sources = sources();
    let returns_string = |line: &str| {
        let result = line
            .split_once("Result<")
            .map(|(_, rest)| rest.trim_end_matches([' ', '{', ';', ',']));
        // The depth of brackets at the last comma tells `Result<T, String>` from `Result<Map<K, String>>`.
        let success = result
            .and_then(|rest| rest.split_once(", String>"))
            .map(|(success, _)| success);
        success.is_some_and(|success| success.matches('<').count() == success.matches('>').count())
    };
    let findings = product_lines(&sources)
        .filter(|(.., line)| returns_string(line))
        .map(|(path, number, _)| format!("{path}:{number}"));
    report(
        "`Result<_, String>`: use an error type with kinds",
        findings.collect(),
    );
}

#[test]
fn a_type_name_has_one_meaning() {
    let sources = sources();
    let mut definitions: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for (path, _, line) in product_lines(&sources).filter(|(.., line)| !line.starts_with(' ')) {
        let mut words = line
            .split([' ', '<', '(', ':', ';'])
            .skip_while(|word| word.starts_with("pub") || word.ends_with(')'));
        if let (Some("struct" | "enum" | "trait" | "type"), Some(name)) = (words.next(), words.next()) {
            definitions.entry(name).or_default().insert(path);
        }
    }
    assert!(
        definitions.len() > 1000,
        "only {} types were found",
        definitions.len()
    );
    let findings = definitions
        .iter()
        .filter(|(name, paths)| paths.len() > 1 && !["Error", "Result"].contains(name))
        .map(|(name, paths)| format!("{name}: {paths:?}"));
    report("types of the same name", findings.collect());
}

#[test]
fn modules_are_not_included_by_path() {
    let attribute = concat!("#[pa", "th = ");
    let findings = sources()
        .into_iter()
        .filter(|(_, text)| text.contains(attribute))
        .map(|(path, _)| path);
    report(
        "modules that are included by path: depend on their crate instead",
        findings.collect(),
    );
}

#[test]
fn nothing_is_left_unfinished() {
    let mut findings = Vec::new();
    for (path, text) in sources() {
        for (i, line) in text.lines().enumerate() {
            let words: BTreeSet<&str> = line.split(|c: char| !c.is_ascii_alphanumeric()).collect();
            for word in UNFINISHED.iter().filter(|w| words.contains(**w)) {
                findings.push(format!("{path}:{}: {word}", i + 1));
            }
        }
    }
    report("notes of unfinished work: finish it, or file an issue", findings);
}

/// The number of the feature level that a line names, in words or in a comparison.
fn named_level(line: &str) -> Option<u32> {
    let line = line.to_lowercase();
    line.match_indices("level").find_map(|(at, word)| {
        let rest = line[at + word.len()..]
            .trim_start_matches('s')
            .strip_prefix([' ', ':'])?;
        let number = rest
            .trim_start_matches([' ', '<', '>', '=', '!'])
            .trim_start_matches("u32 = ");
        number
            .split(|c: char| !c.is_ascii_alphanumeric())
            .next()?
            .parse()
            .ok()
    })
}

#[test]
fn only_the_state_machine_and_the_plan_rules_name_old_feature_levels() {
    assert_eq!(named_level("if cluster.feature_level >= 4 {"), Some(4));
    assert_eq!(named_level("/// From feature level 3 on."), Some(3));
    let is_old = |level: &u32| (1..=LEVEL_MIN).contains(level);
    let mut findings = Vec::new();
    for (path, text) in sources() {
        if path.starts_with("coordinator/machine/")
            || ["common/src/plan_rules.rs", "tests/tests/tidy.rs"].contains(&path.as_str())
        {
            continue;
        }
        for (index, line) in text.lines().enumerate() {
            let constant = line
                .split_once(": u32 = ")
                .filter(|_| path == "common/src/features.rs");
            let gate = constant.and_then(|(_, value)| value.trim_end_matches(';').parse().ok());
            if let Some(level) = gate.or(named_level(line)).filter(is_old) {
                findings.push(format!("{path}:{}: level {level}", index + 1));
            }
        }
    }
    report(
        "every cluster has these levels: delete the gate with its old writer, or name the release of a stored format",
        findings,
    );
}

#[test]
fn only_the_log_knows_openraft() {
    let mut findings = Vec::new();
    for (path, text) in sources() {
        if path.starts_with("coordinator/raft/") || is_test_code(&path) {
            continue;
        }
        for (number, line) in product_code(&text).filter(|(_, line)| line.contains("openraft::")) {
            findings.push(format!("{path}:{number}: {}", line.trim()));
        }
    }
    report("all contact with openraft ends in coordinator/raft", findings);
}

/// Names of a manifest's `[dependencies]` (and target-specific ones), without those for tests and build scripts.
fn dependencies(member: &str) -> BTreeSet<String> {
    let manifest = std::fs::read_to_string(root().join(member).join("Cargo.toml")).unwrap();
    let mut names = BTreeSet::new();
    let mut inside = false;
    for line in manifest.lines().map(str::trim) {
        if let Some(section) = line.strip_prefix('[') {
            inside = section == "dependencies]" || section.ends_with(".dependencies]");
            if let Some(name) = section.strip_prefix("dependencies.") {
                names.insert(name.trim_end_matches(']').to_owned());
            }
            continue;
        }
        let name = line.split(['=', '.', ' ']).next().filter(|n| !n.is_empty());
        if let Some(name) = name.filter(|_| inside && !line.starts_with('#')) {
            names.insert(name.trim_matches('"').to_owned());
        }
    }
    names
}

/// Package name to folder.
fn packages() -> BTreeMap<String, String> {
    let mut packages = BTreeMap::new();
    for member in members() {
        let manifest = std::fs::read_to_string(root().join(&member).join("Cargo.toml")).unwrap();
        let name = manifest
            .lines()
            .find_map(|l| l.strip_prefix("name = "))
            .unwrap()
            .trim_matches('"');
        packages.insert(name.to_owned(), member);
    }
    packages
}

/// All dependencies of a package over the workspace's own packages: external names included.
fn reachable(package: &str, packages: &BTreeMap<String, String>) -> BTreeSet<String> {
    let mut seen = BTreeSet::new();
    let mut open = vec![package.to_owned()];
    while let Some(next) = open.pop() {
        let Some(folder) = packages.get(&next) else {
            continue;
        };
        for name in dependencies(folder) {
            if seen.insert(name.clone()) {
                open.push(name);
            }
        }
    }
    seen
}

#[test]
fn cargo_enforces_the_layers() {
    let packages = packages();
    // (package, what it must never reach, why)
    let rules: &[(&str, &[&str], &str)] = &[
        (
            "holdfast-coordinator",
            &["holdfast-worker", "holdfast-runner"],
            "the two sides meet only in proto and common",
        ),
        (
            "holdfast-api",
            &["holdfast-worker", "holdfast-runner"],
            "the two sides meet only in proto and common",
        ),
        (
            "holdfast-agent",
            &["holdfast-coordinator", "holdfast-machine", "holdfast-raft"],
            "the two sides meet only in proto and common",
        ),
        (
            "holdfast-runner",
            &["holdfast-worker", "holdfast-storage", "holdfast-sql"],
            "the runners' host knows only the calls and their files",
        ),
        (
            "holdfast-machine",
            &["openraft", "holdfast-dataflow"],
            "the replicated state machine is pure",
        ),
        (
            "holdfast-sql",
            &["tokio", "holdfast-proto", "holdfast-storage"],
            "SQL is a function from text to graph",
        ),
        (
            "holdfast-functions",
            &["holdfast-sql", "sqlparser", "datafusion-optimizer"],
            "what runs for each row knows neither syntax nor the planner",
        ),
        (
            "holdfast-rest",
            &["holdfast-coordinator", "holdfast-machine", "holdfast-worker"],
            "a client needs none of the servers' code",
        ),
        (
            "holdfast-local",
            &["holdfast-coordinator", "holdfast-worker", "holdfast-sql"],
            "the launcher knows the servers only as processes",
        ),
        (
            "holdfast-drill",
            &["holdfast-coordinator", "holdfast-worker"],
            "the drill measures from outside",
        ),
        ("holdfast-dataflow", &["tokio", "tonic"], "the graph is a value"),
        (
            "holdfast-formats",
            &["holdfast-base", "holdfast-sql-client", "holdfast-kafka-client"],
            "formats are independent of the connectors that use them",
        ),
        (
            "holdfast-common",
            &["tokio", "tonic", "prost"],
            "vocabulary without IO",
        ),
        (
            "test-kit",
            &[
                "holdfast-coordinator",
                "holdfast-worker",
                "holdfast-sql",
                "holdfast-connectors",
            ],
            "the kit knows the servers only as processes",
        ),
        (
            "jepsen",
            &["holdfast-coordinator", "holdfast-worker", "holdfast-sql"],
            "the fault harness sees what users see",
        ),
    ];
    let mut findings = Vec::new();
    for (package, never, why) in rules {
        assert!(packages.contains_key(*package), "no package {package}");
        let reached = reachable(package, &packages);
        for name in never.iter().filter(|n| reached.contains(**n)) {
            findings.push(format!("{package} reaches {name}: {why}"));
        }
    }
    for (package, folder) in &packages {
        let direct = dependencies(folder);
        if package != "holdfast-raft" && direct.contains("openraft") {
            findings.push(format!("{package} names openraft: only holdfast-raft may"));
        }
        if package == "holdfast-machine" && direct.contains("tokio") {
            findings.push("holdfast-machine names tokio: the replicated state machine is pure".into());
        }
    }
    report("layers", findings);
}

#[test]
fn every_package_obeys_the_workspace_lints() {
    let findings = members().into_iter().filter(|member| {
        let manifest = std::fs::read_to_string(root().join(member).join("Cargo.toml")).unwrap();
        !manifest.contains("[lints]\nworkspace = true")
    });
    report("packages without `[lints] workspace = true`", findings.collect());
}

#[test]
fn the_harness_sees_what_users_see() {
    let insides = [
        "holdfast_coordinator",
        "holdfast_api",
        "holdfast_worker",
        "holdfast_agent",
        "holdfast_sql",
        "holdfast_machine",
    ];
    let mut findings = Vec::new();
    for (path, text) in sources() {
        // Only simulators, fuzz targets and tests without processes link the product; the cluster harness uses REST.
        let links_product = [
            "tests/fuzz/",
            "tests/src/sim/",
            "tests/tests/advice/",
            "tests/tests/collection/",
            "tests/tests/replay.rs",
        ]
        .iter()
        .any(|folder| path.starts_with(folder));
        let ours = path.starts_with("tests/") && !links_product;
        if ours && !path.starts_with("tests/src/bin/sim/") && path != "tests/tests/tidy.rs" {
            let named = insides.iter().filter(|inside| text.contains(**inside));
            findings.extend(named.map(|inside| format!("{path} names {inside}")));
        }
    }
    report("insides of the product in the cluster harness", findings);
}

/// Every page of documentation by its path from the root, with its text.
fn pages(dir: &Path, found: &mut BTreeMap<PathBuf, String>) {
    for path in std::fs::read_dir(dir).unwrap().flatten().map(|e| e.path()) {
        let name = path.file_name().unwrap().to_string_lossy().into_owned();
        let written =
            !["target", "holdfast-data", "jepsen-results"].contains(&&*name) && !name.starts_with('.');
        if path.is_dir() && written {
            pages(&path, found);
        } else if name.ends_with(".md") {
            found.insert(path.clone(), std::fs::read_to_string(&path).unwrap());
        }
    }
}

#[test]
fn documents_name_sources_that_exist() {
    let root = root().canonicalize().unwrap();
    let mut all = BTreeMap::new();
    pages(&root, &mut all);
    assert!(all.len() > 10, "only {} pages were found", all.len());
    let files = sources();
    let mut findings = Vec::new();
    for (path, text) in &all {
        let shown = path.strip_prefix(&root).unwrap().display();
        // Sources are named by as much of their path as tells them from others.
        for name in text
            .split('`')
            .filter(|name| name.ends_with(".rs") && !name.contains([' ', '\n']))
        {
            if !files
                .keys()
                .any(|file| format!("/{file}").ends_with(&format!("/{name}")))
            {
                findings.push(format!("{shown}: there is no {name}"));
            }
        }
    }
    report("documents that point at nothing", findings);
}

#[test]
#[cfg_attr(not(debug_assertions), ignore = "needs --config .cargo/assertions.toml")]
#[should_panic(expected = "overflow")]
fn tests_run_with_overflow_checks() {
    std::hint::black_box(std::hint::black_box(u8::MAX) + 1);
}
