//! Keeps the tables of options in `docs/reference/` as they are declared. `HOLDFAST_UPDATE_GOLDEN=1` rewrites their rows.
#![allow(clippy::unwrap_used)]

use holdfast_dataflow::option_table::{DeclaredOption, OptionTable};
use regex::{Captures, Regex};

const TABLES: &[&[OptionTable]] = &[
    &[
        crate::datagen::OPTIONS,
        crate::faker::OPTIONS,
        crate::print::OPTIONS,
    ],
    &[crate::nexmark::OPTIONS, crate::nexmark::stream::OPTIONS],
    holdfast_cdc::OPTION_TABLES,
    holdfast_elasticsearch::OPTION_TABLES,
    holdfast_filesystem::OPTION_TABLES,
    holdfast_formats::OPTION_TABLES,
    holdfast_iceberg::OPTION_TABLES,
    holdfast_jdbc::OPTION_TABLES,
    holdfast_kafka::OPTION_TABLES,
    holdfast_redis::OPTION_TABLES,
];

fn rows(table: OptionTable) -> String {
    let has_defaults = table.options.iter().any(|option| !option.default.is_empty());
    let row = |option: &DeclaredOption| {
        let default = has_defaults.then(|| format!(" {} |", option.default));
        let keys = option.keys.join("`, `");
        let description = option.description;
        format!("| `{keys}` |{} {description} |\n", default.unwrap_or_default()).replace("  |", " |")
    };
    table.options.iter().map(row).collect()
}

#[test]
fn the_reference_has_the_declared_options() {
    // The comment and the table's header are kept.
    let generated = r"(<!-- Generated from the option table (\S+) -->\n\n\|.*\n\|.*\n)(\|.*\n)*";
    let generated = Regex::new(generated).unwrap();
    let mut left = TABLES.concat();
    let pages = |folder| std::fs::read_dir(format!("../docs/reference/{folder}")).unwrap();
    for entry in pages("connectors").chain(pages("formats")) {
        let path = entry.unwrap().path();
        let page = std::fs::read_to_string(&path).unwrap();
        let current = generated.replace_all(&page, |found: &Captures<'_>| {
            let name = &found[2];
            let index = left.iter().position(|table| table.name == name);
            let index = index.unwrap_or_else(|| panic!("{name} is not declared, or is shown twice"));
            format!("{}{}", &found[1], rows(left.remove(index)))
        });
        if current != page {
            let updates = std::env::var_os("HOLDFAST_UPDATE_GOLDEN").is_some();
            assert!(updates, "{path:?} is outdated: run with HOLDFAST_UPDATE_GOLDEN=1");
            std::fs::write(&path, &*current).unwrap();
        }
    }
    assert!(left.is_empty(), "no page shows the table {}", left[0].name);
}
