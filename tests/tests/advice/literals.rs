//! Finds the texts of advice in the source code of the formats.

use std::path::Path;

/// What makes a string literal advice, in any file. In the folder `advice` every phrase is.
const MARKERS: [&str; 3] = ["declare the column", " and write ", "' = '"];
/// Parquet and Avro files need binary inputs, which the tests of the file connector have.
const BINARY_FILES: [&str; 6] = [
    "conform",
    "avro/container",
    "avro/file",
    "parquet",
    "file/binary",
    "file/detect",
];

/// Each file of `connectors/formats/src` by its path in there, with its text.
pub fn sources() -> Vec<(String, String)> {
    let root = test_kit::binary::workspace().join("connectors/formats/src");
    let mut found = Vec::new();
    collect(&root, &root, &mut found);
    found
}

fn collect(root: &Path, folder: &Path, found: &mut Vec<(String, String)>) {
    for entry in std::fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            collect(root, &path, found);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let name = path.strip_prefix(root).unwrap().display().to_string();
            found.push((name, std::fs::read_to_string(&path).unwrap()));
        }
    }
}

/// Files and their literals.
pub fn advice(sources: &[(String, String)]) -> Vec<(&str, String)> {
    let mut found = Vec::new();
    for (file, text) in sources {
        if file.contains("tests") || BINARY_FILES.iter().any(|prefix| file.starts_with(prefix)) {
            continue;
        }
        let is_advice = |literal: &String| {
            MARKERS.iter().any(|marker| literal.contains(marker))
                || (file.starts_with("advice/") && literal.trim().contains(' '))
        };
        let product = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
        found.extend(
            literals(product)
                .into_iter()
                .filter(is_advice)
                .map(|literal| (file.as_str(), literal)),
        );
    }
    found
}

/// The string literals of Rust code. An escape stands for the character after its backslash.
fn literals(mut code: &str) -> Vec<String> {
    let mut found = Vec::new();
    while let Some(first) = code.chars().next() {
        let skipped_until = |end: &str| code[2..].find(end).map_or(code.len(), |at| 2 + at + end.len());
        let length = match first {
            '/' if code.starts_with("//") => skipped_until("\n"),
            'r' if code.starts_with("r#\"") => skipped_until("\"#"),
            '\'' if code.starts_with("'\"'") => 3,
            '"' => {
                let (literal, length) = string(&code[1..]);
                found.push(literal);
                1 + length
            }
            _ => first.len_utf8(),
        };
        code = &code[length..];
    }
    found
}

/// The literal that `code` continues, and its length with the closing quote.
fn string(code: &str) -> (String, usize) {
    let mut literal = String::new();
    let mut characters = code.char_indices().peekable();
    while let Some((at, character)) = characters.next() {
        match character {
            '"' => return (literal, at + 1),
            '\\' => match characters.next().unwrap().1 {
                '\n' => while characters.next_if(|(_, blank)| *blank == ' ').is_some() {},
                escaped => literal.push(escaped),
            },
            _ => literal.push(character),
        }
    }
    panic!("a literal is not closed: {literal:.80}");
}

/// Whether a message has all that stands between the placeholders of a literal.
pub fn matches(literal: &str, message: &str) -> bool {
    // The other JSON formats have the options of `json` under their own names.
    let message = message.replace("'debezium-json.timestamp", "'json.timestamp");
    let mut fixed = literal
        .split('{')
        .map(|part| part.split_once('}').map_or(part, |(_, text)| text));
    fixed.all(|part| message.contains(part))
}
