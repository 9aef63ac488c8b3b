//! Configuration files and the values in them.

use holdfast_common::config::file::{ParsedFile, decode, parse, to_yaml};
use holdfast_common::config::load::{assemble, in_order};
use holdfast_common::config::peers::{format_peers, parse_peers};
use holdfast_common::config::{ConfigValue, MemorySize, format_duration, validation};
use std::time::Duration;

/// Settings that load are written and loaded again.
pub fn config(input: &[u8]) {
    let Ok(text) = decode(input) else { return };
    value(&text);
    let Ok(ParsedFile {
        entries,
        errors: refused,
    }) = parse("x", &text)
    else {
        return;
    };
    let _ = in_order(refused).to_string();
    let (loaded, refused) = assemble(&entries);
    let _ = in_order(refused).to_string();
    let _ = validation::errors(&loaded.config);
    // As `holdfast up` writes it.
    let written = decode(to_yaml(&loaded.config).as_bytes()).expect("a text");
    let ParsedFile {
        entries,
        errors: refused,
    } = parse("x", &written).expect("written settings");
    assert!(refused.is_empty(), "{refused:?}");
    let (again, refused) = assemble(&entries);
    assert!(refused.is_empty(), "{refused:?}");
    assert_eq!(again.config, loaded.config, "{written}");
}

fn value(text: &str) {
    if let Ok(duration) = Duration::parse(text) {
        assert_eq!(Duration::parse(&format_duration(duration)), Ok(duration));
    }
    if let Ok(size) = MemorySize::parse(text) {
        assert_eq!(MemorySize::parse(&size.to_string()), Ok(size));
    }
    if let Ok(peers) = parse_peers(text) {
        assert_eq!(parse_peers(&format_peers(&peers)), Ok(peers));
    }
}
