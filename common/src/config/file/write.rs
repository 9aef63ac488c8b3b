//! Writes a configuration as YAML that parses back to the same settings.

use crate::config::Configuration;

/// A configuration as a YAML file that [`parse`](super::parse()) reads back.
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

/// A double-quoted string. Control characters are escaped, and so are unusual spaces, which the parser would normalise.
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
