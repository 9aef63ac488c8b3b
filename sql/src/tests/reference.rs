//! docs/reference/sql.md names every function that there is.

use crate::bind::call;

const PAGE: &str = include_str!("../../../docs/reference/sql.md");

#[test]
fn the_reference_names_every_function() {
    let all = call::names();
    let missing: Vec<&str> = all.filter(|name| !PAGE.contains(&format!("`{name}`"))).collect();
    assert!(missing.is_empty(), "docs/reference/sql.md lacks {missing:?}");
}
