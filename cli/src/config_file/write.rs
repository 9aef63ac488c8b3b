//! A configuration as the text of a file that reads back. Pure.

use holdfast_common::config::Configuration;

/// A configuration as a YAML file that [`load`](super::load) reads back.
#[must_use]
pub fn to_yaml(config: &Configuration) -> String {
    String::from("# Written by `holdfast up`; overwritten when it starts again.\n") + &yaml_lines(config)
}

/// The same without a heading.
#[must_use]
pub fn yaml_lines(config: &Configuration) -> String {
    let mut text = String::new();
    for (key, value) in config.iter() {
        text.push_str(&format!("{key}: {}\n", quoted(value)));
    }
    text
}

/// A text in double quotes. YAML has no control characters, and readers turn odd blanks into usual ones: such are escaped.
fn quoted(value: &str) -> String {
    let mut text = String::from("\"");
    for character in value.chars() {
        match character {
            '"' | '\\' => text.extend(['\\', character]),
            ' '..='~' => text.push(character),
            _ if character.is_alphanumeric() => text.push(character),
            _ => text.push_str(&format!("\\U{:08x}", u32::from(character))),
        }
    }
    text + "\""
}
