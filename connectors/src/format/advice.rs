//! How a column is declared, or its text turned into a value, where a text is no value of the column's type. Pure.
//!
//! The advice never hides or loses data: a spelling that may mean two things is the user's to decide.

use super::column::sql_name;
use super::plain;
use arrow::datatypes::DataType;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

/// The bytes of a text that may be a number as Kafka Connect writes decimals: base64 of the shortest two's complement.
pub(super) fn base64_number(text: &[u8]) -> Option<Vec<u8>> {
    let is_word = |word: &&str| text.eq_ignore_ascii_case(word.as_bytes());
    if !text.len().is_multiple_of(4) || ["null", "none", "true", "infinity"].iter().any(is_word) {
        return None;
    }
    let bytes = STANDARD.decode(text).ok()?;
    let is_padded = matches!(bytes[..], [] | [0, 0..0x80, ..] | [0xff, 0x80..=0xff, ..]);
    (!is_padded).then_some(bytes)
}

/// What reads `text`, which is no value of `column`'s type.
pub(super) fn of_value(column: &str, data_type: &DataType, text: &[u8]) -> Option<String> {
    let text = std::str::from_utf8(text).ok()?.trim();
    match data_type {
        DataType::Int8
        | DataType::Int16
        | DataType::Int32
        | DataType::Int64
        | DataType::Float32
        | DataType::Float64
        | DataType::Decimal128(..) => number(column, data_type, text),
        DataType::Boolean => Some(format!(
            "declare the column STRING and compare: {column} = '{text}'"
        )),
        DataType::Date32 | DataType::Timestamp(..) => time(column, data_type, text),
        DataType::Utf8 | DataType::Struct(_) | DataType::List(_) | DataType::Map(..) => None,
        _ => Some("declare the column STRING and CAST it".to_owned()),
    }
}

fn number(column: &str, data_type: &DataType, text: &str) -> Option<String> {
    let digits = text.chars().filter(char::is_ascii_digit).count();
    let is_whole = !matches!(
        data_type,
        DataType::Float32 | DataType::Float64 | DataType::Decimal128(..)
    );
    if digits == 0 {
        return Some(
            "take the line out of the file if it is no row, or declare the column STRING".to_owned(),
        );
    }
    let unsigned = text.trim_start_matches(['-', '+']);
    if unsigned.chars().all(|c| c.is_ascii_digit() || c == '.') && unsigned.matches('.').count() <= 1 {
        return Some(match (data_type, unsigned.split_once('.')) {
            (DataType::Decimal128(..), _) => {
                "it has more digits: declare the column with a larger precision".to_owned()
            }
            (_, Some((_, fraction))) if fraction.len() == 3 => format!(
                "declare the column DOUBLE if the '.' begins a fraction; if it marks thousands, declare it STRING and write CAST(REPLACE({column}, '.', '') AS BIGINT)"
            ),
            (_, Some(_)) => "it has a fraction: declare the column DOUBLE or DECIMAL".to_owned(),
            (DataType::Int64, None) => "it is too large: declare the column DECIMAL(38, 0)".to_owned(),
            _ => "it is too large: declare the column BIGINT".to_owned(),
        });
    }
    if is_whole && text.parse::<f64>().is_ok() {
        return Some(
            "a spreadsheet has cut digits off: write the file with whole numbers, or declare the column DOUBLE".to_owned(),
        );
    }
    // What stands around and between the digits goes, but for a decimal mark.
    let mut strange: Vec<char> = Vec::new();
    for c in text
        .chars()
        .filter(|c| !c.is_ascii_digit() && !matches!(c, '-' | '+'))
    {
        if !strange.contains(&c) {
            strange.push(c);
        }
    }
    // In `1:30`, `1/2` or `1.5k` what is no digit is part of the value.
    let within = text.trim_matches(|c: char| !c.is_ascii_digit());
    let has_exponent = text.replace(',', ".").parse::<f64>().is_ok() && within.contains(['e', 'E']);
    let is_one_number = within
        .chars()
        .all(|c| c.is_ascii_digit() || c.is_whitespace() || ".,'’_".contains(c));
    let has_factor =
        ["k", "K", "M", "B", "G"].contains(&text.rsplit(|c: char| c.is_ascii_digit()).next()?.trim());
    if strange.len() > 6
        || strange.iter().filter(|c| c.is_alphabetic()).count() > 3
        || has_factor
        || !(is_one_number || has_exponent)
    {
        return Some(format!(
            "declare the column STRING and cut the number out: REGEXP_EXTRACT({column}, …)"
        ));
    }
    let last_mark = text.rfind([',', '.']).map(|at| &text[at..=at]);
    let comma_is_decimal = last_mark == Some(",") && text.matches(',').count() == 1;
    let mut read = column.to_owned();
    for c in &strange {
        match c {
            '.' if !comma_is_decimal && text.matches('.').count() == 1 => {}
            ',' if comma_is_decimal => {}
            'e' | 'E' if has_exponent => {}
            // Accountants put negative amounts in brackets.
            '(' if text.find('(') < text.find(within) => read = format!("REPLACE({read}, '(', '-')"),
            '−' | '–' | '—' | '－' => read = format!("REPLACE({read}, '{c}', '-')"),
            '\'' => read = format!("REPLACE({read}, '''', '')"),
            c => read = format!("REPLACE({read}, '{c}', '')"),
        }
    }
    if comma_is_decimal {
        read = format!("REPLACE({read}, ',', '.')");
    }
    if text
        .strip_suffix('-')
        .is_some_and(|rest| rest.ends_with(|c: char| c.is_ascii_digit()))
    {
        read = format!("CASE WHEN {column} LIKE '%-' THEN '-' ELSE '' END || REPLACE({read}, '-', '')");
    }
    let read = match strange.contains(&'%') {
        true => format!("CAST({read} AS DOUBLE) / 100"),
        false => format!("CAST({read} AS {})", sql_name(data_type)),
    };
    let thousands =
        text.split(',').skip(1).all(|group| group.len() == 3) && comma_is_decimal && !text.contains('.');
    Some(format!(
        "declare the column STRING and write {read}{}",
        if thousands {
            "; if the ',' marks thousands, replace it with ''"
        } else {
            ""
        }
    ))
}

fn time(column: &str, data_type: &DataType, text: &str) -> Option<String> {
    let is_date = *data_type == DataType::Date32;
    let function = if is_date { "TO_DATE" } else { "TO_TIMESTAMP" };
    if text.chars().all(|c| c.is_ascii_digit()) {
        return Some(match text.len() {
            0..=5 => format!(
                "if it is a spreadsheet's number of a day, declare the column INT and write TIMESTAMPADD(DAY, {column}, DATE '1899-12-30')"
            ),
            6..=8 => format!("declare the column STRING and write {function}({column}, 'yyyyMMdd')"),
            9..=10 => format!("declare the column BIGINT and write TO_TIMESTAMP_LTZ({column} * 1000, 3)"),
            _ => format!("declare the column BIGINT and write TO_TIMESTAMP_LTZ({column}, 3)"),
        });
    }
    // JSON is stricter than CSV: a text may be refused that has neither a zone nor a time too many.
    let has_too_much = if is_date {
        text.contains(':')
    } else {
        plain::timestamp(text.as_bytes(), false).is_none()
    };
    if has_too_much && plain::timestamp(text.as_bytes(), true).is_some() {
        return Some(match is_date {
            true => "it has a time: declare the column TIMESTAMP(3) and CAST it to DATE".to_owned(),
            false => "it names a time zone: declare the column TIMESTAMP_LTZ(3)".to_owned(),
        });
    }
    let patterns = patterns(text);
    Some(match &patterns[..] {
        [] => format!(
            "declare the column STRING and write {function}({column}, …) with the pattern of its texts"
        ),
        patterns => {
            let ways: Vec<String> = patterns
                .iter()
                .map(|pattern| format!("{function}({column}, '{pattern}')"))
                .collect();
            format!("declare the column STRING and write {}", ways.join(" or "))
        }
    })
}

/// The patterns that a date may have whose year stands first or last.
fn patterns(text: &str) -> Vec<String> {
    let (day, clock) = text.split_once([' ', 'T']).unwrap_or((text, ""));
    let Some(mark) = day.chars().find(|c| matches!(c, '.' | '/' | '-')) else {
        return Vec::new();
    };
    let parts: Vec<&str> = day.split(mark).collect();
    let &[first, second, year] = &parts[..] else {
        return Vec::new();
    };
    let (Ok(first_number), Ok(second_number), Ok(_)) =
        (first.parse::<u32>(), second.parse::<u32>(), year.parse::<u32>())
    else {
        return Vec::new();
    };
    let year_is_first = first.len() == 4 && year.len() <= 2 && !text.contains('T');
    if (first.len() > 2 && !year_is_first) || second.len() > 2 || !matches!(year.len(), 2 | 4) {
        return Vec::new();
    }
    let letters = |letter: &str, part: &str| letter.repeat(part.len());
    let clock = match (
        clock.matches(':').count(),
        clock.to_ascii_uppercase().ends_with('M'),
    ) {
        (0, _) => "",
        (1, false) => " HH:mm",
        (1, true) => " hh:mm a",
        (_, false) => " HH:mm:ss",
        (_, true) => " hh:mm:ss a",
    };
    if year_is_first {
        return vec![format!(
            "yyyy{mark}{}{mark}{}{clock}",
            letters("M", second),
            letters("d", year)
        )];
    }
    let year = "y".repeat(year.len());
    let mut patterns = Vec::new();
    if first_number <= 31 && second_number <= 12 {
        patterns.push(format!(
            "{}{mark}{}{mark}{year}{clock}",
            letters("d", first),
            letters("M", second)
        ));
    }
    // Nobody writes the month first with dots.
    if first_number <= 12 && second_number <= 31 && mark != '.' {
        patterns.push(format!(
            "{}{mark}{}{mark}{year}{clock}",
            letters("M", first),
            letters("d", second)
        ));
    }
    patterns
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use arrow::datatypes::TimeUnit;

    #[test]
    fn every_kind_of_text_has_its_way() {
        let timestamp = DataType::Timestamp(TimeUnit::Millisecond, None);
        for (data_type, text, advice) in [
            (DataType::Int32, "3000000000", "BIGINT"),
            (DataType::Int32, "2.5", "DOUBLE or DECIMAL"),
            (DataType::Int32, "1.234", "REPLACE(c, '.', '')"),
            (DataType::Int64, "1.23457E+11", "cut digits off"),
            (DataType::Float64, "2,5", "CAST(REPLACE(c, ',', '.') AS DOUBLE)"),
            (DataType::Float64, "1,234", "marks thousands"),
            (
                DataType::Float64,
                "1,234.5",
                "CAST(REPLACE(c, ',', '') AS DOUBLE)",
            ),
            (
                DataType::Float64,
                "1.234,50 €",
                "REPLACE(REPLACE(REPLACE(REPLACE(c, '.', ''), ' ', ''), '€', ''), ',', '.')",
            ),
            (
                DataType::Float64,
                "12.5%",
                "CAST(REPLACE(c, '%', '') AS DOUBLE) / 100",
            ),
            (DataType::Decimal128(4, 2), "123.45", "larger precision"),
            (DataType::Date32, "15.03.2024", "TO_DATE(c, 'dd.MM.yyyy')"),
            (DataType::Date32, "2024-03-15 08:00:00", "has a time"),
            (
                timestamp.clone(),
                "3/15/2024 8:30",
                "TO_TIMESTAMP(c, 'M/dd/yyyy HH:mm')",
            ),
            (
                timestamp.clone(),
                "01/02/2024",
                "'dd/MM/yyyy') or TO_TIMESTAMP(c, 'MM/dd/yyyy')",
            ),
            (timestamp.clone(), "2024-03-15T08:30:00Z", "TIMESTAMP_LTZ(3)"),
            (DataType::Date32, "45366", "DATE '1899-12-30'"),
            (timestamp.clone(), "1710489600000", "TO_TIMESTAMP_LTZ(c, 3)"),
            (DataType::Float64, "−7.25", "REPLACE(c, '−', '-')"),
            (
                DataType::Float64,
                "(7.25)",
                "REPLACE(REPLACE(c, '(', '-'), ')', '')",
            ),
            (DataType::Float64, "7.25-", "LIKE '%-' THEN '-'"),
            (DataType::Float64, "1,5E+03", "CAST(REPLACE(c, ',', '.') AS"),
            (DataType::Int32, "1'234", "REPLACE(c, '''', '')"),
            (DataType::Int32, "1:30", "REGEXP_EXTRACT"),
            (DataType::Float64, "1.5k", "REGEXP_EXTRACT"),
            (DataType::Date32, "2024/03/15", "TO_DATE(c, 'yyyy/MM/dd')"),
            (timestamp.clone(), "2024/03/15 08:30", "'yyyy/MM/dd HH:mm'"),
            (DataType::Boolean, "ja", "c = 'ja'"),
        ] {
            let found = of_value("c", &data_type, text.as_bytes()).unwrap();
            assert!(found.contains(advice), "{text}: {found}");
        }
    }
}
