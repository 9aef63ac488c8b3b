//! The results of tests as JUnit XML, which CI systems display. Pure.

use super::result::{TestResult, TestStatus};
use std::fmt::Write;

/// One suite, named after the script, with one case for each test.
pub(super) fn document(script: &str, results: &[TestResult]) -> String {
    let count = |status| results.iter().filter(|result| result.status == status).count();
    let seconds: f64 = results.iter().map(|result| result.took.as_secs_f64()).sum();
    let script = escaped(script);
    let totals = format!(
        r#"tests="{}" failures="{}" errors="{}" time="{seconds:.3}""#,
        results.len(),
        count(TestStatus::Failed),
        count(TestStatus::Invalid)
    );
    let mut xml = format!(
        "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<testsuites name=\"holdfast test\" {totals}>\n  \
         <testsuite name=\"{script}\" {totals}>\n"
    );
    for result in results {
        let _ = writeln!(
            xml,
            r#"    <testcase classname="{script}" name="{}" time="{:.3}">"#,
            escaped(&result.name),
            result.took.as_secs_f64()
        );
        let element = match result.status {
            TestStatus::Passed | TestStatus::Recorded => None,
            TestStatus::Failed => Some("failure"),
            TestStatus::Invalid => Some("error"),
        };
        if let Some(element) = element {
            let message = escaped(result.details.lines().next().unwrap_or_default());
            let details = escaped(&result.details);
            let _ = writeln!(
                xml,
                r#"      <{element} message="{message}">{details}</{element}>"#
            );
        }
        if !result.notes.is_empty() {
            let _ = writeln!(
                xml,
                "      <system-out>{}</system-out>",
                escaped(&result.notes.join("\n"))
            );
        }
        xml.push_str("    </testcase>\n");
    }
    xml + "  </testsuite>\n</testsuites>\n"
}

/// For text and attributes. XML has no notation at all for most control characters, so they are written as in Rust.
fn escaped(text: &str) -> String {
    let mut xml = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            '&' => xml.push_str("&amp;"),
            '<' => xml.push_str("&lt;"),
            '>' => xml.push_str("&gt;"),
            '"' => xml.push_str("&quot;"),
            '\n' => xml.push(c),
            _ if c.is_control() || matches!(c, '\u{fffe}' | '\u{ffff}') => xml.extend(c.escape_default()),
            _ => xml.push(c),
        }
    }
    xml
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn users_text_cannot_break_the_document() {
        let result = |name: &str, status, details: &str| TestResult {
            name: name.to_owned(),
            status,
            details: details.to_owned(),
            notes: Vec::new(),
            took: Duration::from_millis(5),
        };
        let results = [
            result("a\"<b>", TestStatus::Failed, "x & y\n]]>\u{0}\u{ffff}"),
            result("ok", TestStatus::Passed, ""),
            result("typo", TestStatus::Invalid, "no such table"),
        ];
        let xml = document("s&.sql", &results);
        for part in [
            r#"<testsuite name="s&amp;.sql" tests="3" failures="1" errors="1" time="0.015">"#,
            r#"name="a&quot;&lt;b&gt;""#,
            "<failure message=\"x &amp; y\">x &amp; y\n]]&gt;\\u{0}\\u{ffff}</failure>",
            r#"<error message="no such table">"#,
        ] {
            assert!(xml.contains(part), "{part} is not in {xml}");
        }
    }
}
