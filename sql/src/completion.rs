//! Completes the word that a user is typing: keywords, functions, configuration keys and the names of a session.

use crate::SqlSession;
use holdfast_common::config::{Scope, options};
use std::collections::BTreeSet;

const KEYWORDS: &str = "ALTER AND ARRAY BEGIN BETWEEN BIGINT BOOLEAN BYTES CASE CAST CATALOG CATALOGS CLEAR COLUMNS \
    COMMENT CREATE CURRENT DATABASE DATABASES DATE DECIMAL DESCRIBE DESCRIPTOR DISTINCT DOUBLE DROP ELSE END ENFORCED \
    EXCLUDING EXECUTE EXISTS EXIT EXPLAIN FLOAT FROM FUNCTIONS GROUP HAVING HELP HOP INCLUDING INSERT INT INTERVAL INTO \
    JOB JOBS KEY LIKE LIMIT MAP METADATA NOT NULL OPTIONS OVERWRITING PARTITION PARTITIONED PRIMARY QUIT RENAME RESET ROW \
    SELECT SET SHOW STATEMENT STOP STRING TABLE TABLES TEMPORARY THEN TIMESTAMP TIMESTAMP_LTZ TUMBLE UNION USE VALUES \
    VARCHAR VIEW VIEWS VIRTUAL WATERMARK WHEN WHERE WITH";

impl SqlSession {
    /// Where the last word of a text begins, and what it can become.
    #[must_use]
    pub fn completions(&self, text: &str) -> (usize, Vec<String>) {
        let is_set = |before: &str| {
            ["SET", "RESET"]
                .iter()
                .any(|word| word.eq_ignore_ascii_case(before.trim()))
        };
        if let Some((before, begun)) = text.split_once('\'').filter(|(before, _)| is_set(before)) {
            let keys = options::all()
                .into_iter()
                .filter(|info| info.scope == Scope::Job && info.key.starts_with(begun));
            return (
                before.len() + 1,
                keys.map(|info| format!("{}'", info.key)).collect(),
            );
        }
        let is_word = |c: char| c.is_alphanumeric() || c == '_';
        let start = text.trim_end_matches(is_word).len();
        let (begun, upper) = (&text[start..], text[start..].to_uppercase());
        if begun.is_empty() {
            return (start, Vec::new());
        }
        // Names are case-sensitive. Keywords and functions follow the case of what has been typed.
        let names = self
            .names()
            .filter(|name| name.starts_with(begun) && name.chars().all(is_word));
        let words = KEYWORDS
            .split_whitespace()
            .chain(crate::functions())
            .filter(|word| word.starts_with(&upper));
        let words = words.map(|word| {
            if begun == upper {
                word.to_owned()
            } else {
                word.to_lowercase()
            }
        });
        let all: BTreeSet<String> = names.map(str::to_owned).chain(words).collect();
        (start, all.into_iter().collect())
    }
}
