//! Spellings that mean one thing only, as spreadsheets, databases and Python write them. What may mean two things
//! (`01/02/2024`, `1.234`) is none of them. Pure.

use holdfast_dataflow::text::time::{self, SECONDS_PER_DAY};

/// PostgreSQL's and people's truth values.
pub(crate) fn boolean(text: &[u8]) -> Option<bool> {
    let is = |word: &&str| text.eq_ignore_ascii_case(word.as_bytes());
    if ["t", "yes", "y", "1", "on"].iter().any(is) {
        Some(true)
    } else if ["f", "no", "n", "0", "off"].iter().any(is) {
        Some(false)
    } else {
        None
    }
}

/// The whole number in `3.0`, which is how pandas writes integers of a column that has gaps. `1.000` may be a thousand, and
/// a spreadsheet that writes `1.23457E+11` has lost digits: they are none.
pub(crate) fn whole(text: &[u8]) -> Option<&[u8]> {
    let dot = text.iter().position(|byte| *byte == b'.')?;
    let (whole, fraction) = (&text[..dot], &text[dot + 1..]);
    let digits = whole.iter().filter(|byte| byte.is_ascii_digit()).count();
    let is_thousands = fraction.len() == 3 && (1..=3).contains(&digits) && whole != b"0";
    let is_whole = digits > 0 && fraction.iter().all(|byte| *byte == b'0');
    (is_whole && !is_thousands).then_some(whole)
}

/// Days since 1970-01-01 of a date that begins with its year: `2024-3-5`, `2024/03/05`, `20240305`, or a midnight.
pub(crate) fn date(text: &[u8]) -> Option<i64> {
    if let &[y1, y2, y3, y4, m1, m2, d1, d2] = text
        && text.iter().all(u8::is_ascii_digit)
    {
        return time::date_of(&[y1, y2, y3, y4], &[m1, m2], &[d1, d2]);
    }
    if let Some((seconds, 0)) = timestamp(text, false)
        && seconds % SECONDS_PER_DAY == 0
    {
        return Some(seconds / SECONDS_PER_DAY);
    }
    None
}

/// `yyyy-[M]M-[d]d` or `yyyy/[M]M/[d]d`.
fn dashed_date(text: &[u8]) -> Option<i64> {
    let dash = *text.get(4).filter(|byte| matches!(byte, b'-' | b'/'))?;
    let mut parts = text.splitn(3, |byte| *byte == dash);
    let (year, month, day) = (parts.next()?, parts.next()?, parts.next()?);
    let fits = year.len() == 4 && [month, day].iter().all(|part| matches!(part.len(), 1 | 2));
    fits.then(|| time::date_of(year, month, day))?
}

/// Seconds since the epoch and nanoseconds of a date, alone or with a time behind it, whose seconds may be missing.
/// `zone`: the time may name its distance from UTC.
pub(crate) fn timestamp(text: &[u8], zone: bool) -> Option<(i64, u32)> {
    let end = text.iter().position(|byte| matches!(byte, b' ' | b'T'));
    let days = dashed_date(&text[..end.unwrap_or(text.len())])?;
    let Some(end) = end else {
        return Some((days * SECONDS_PER_DAY, 0));
    };
    let mut clock = text[end + 1..].trim_ascii();
    let mut offset = 0;
    if zone && let Some((head, seconds)) = split_offset(clock) {
        (clock, offset) = (head, seconds);
    }
    let (seconds, nanos) = time_of_day(clock)?;
    Some((days * SECONDS_PER_DAY + i64::from(seconds) - offset, nanos))
}

/// As [`time::parse_short_time`], also with one digit for the hour.
pub(crate) fn time_of_day(text: &[u8]) -> Option<(u32, u32)> {
    match text {
        [hour, b':', ..] => time::parse_short_time(&[b"0", &[*hour][..], &text[1..]].concat()),
        _ => time::parse_short_time(text),
    }
}

/// Cuts `Z`, `UTC`, `+01:00`, `+0100` or `+01` off a time; the offset is in seconds.
pub(crate) fn split_offset(text: &[u8]) -> Option<(&[u8], i64)> {
    for zero in [&b"Z"[..], b"UTC", b"GMT"] {
        if let Some(head) = text.strip_suffix(zero) {
            return Some((head.trim_ascii_end(), 0));
        }
    }
    let at = text.iter().rposition(|byte| matches!(byte, b'+' | b'-'))?;
    let (hours, minutes) = match text[at + 1..] {
        [h1, h2] => ([h1, h2], [b'0', b'0']),
        [h1, h2, m1, m2] | [h1, h2, b':', m1, m2] => ([h1, h2], [m1, m2]),
        _ => return None,
    };
    let (hours, minutes) = (time::digits(&hours)?, time::digits(&minutes)?);
    if hours > 18 || minutes > 59 {
        return None;
    }
    let seconds = i64::from(hours * 3600 + minutes * 60);
    let head = text[..at].trim_ascii_end();
    Some((head, if text[at] == b'-' { -seconds } else { seconds }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_that_mean_one_instant() {
        let noon = Some((1_710_590_400, 0));
        for text in [
            "2024-03-16 12:00",
            "2024-03-16T12:00:00.000Z",
            "2024/3/16 12:00:00",
            "2024-03-16 14:00:00+02:00",
            "2024-03-16 14:00:00 +0200",
            "2024-03-16 06:30:00-0530",
            "2024-03-16 12:00:00 UTC",
            "2024-03-16 13:00+01",
        ] {
            assert_eq!(timestamp(text.as_bytes(), true), noon, "{text}");
        }
        assert_eq!(
            timestamp(b"2024-03-16 9:05", false),
            Some((1_710_590_400 - 3 * 3600 + 300, 0))
        );
        for text in [
            "16.03.2024 12:00",
            "2024-03-16 12:00:00+99:00",
            "2024-03-16 25:00",
            "2024-03-16 12",
            "24-03-16",
            "2024-03-16 ",
            "2024-03-16 12:00:00 PM",
            "2024/03-16",
        ] {
            assert_eq!(timestamp(text.as_bytes(), true), None, "{text}");
        }
        assert_eq!(timestamp(b"2024-03-16 12:00Z", false), None);
    }

    #[test]
    fn days_numbers_and_truth() {
        for text in [
            "2024-03-16",
            "20240316",
            "2024/3/16",
            "2024-03-16 00:00:00",
            "2024-03-16T00:00",
        ] {
            assert_eq!(date(text.as_bytes()), Some(19_798), "{text}");
        }
        for text in ["2024-03-16 08:00:00", "20241316", "202403", "2024-03"] {
            assert_eq!(date(text.as_bytes()), None, "{text}");
        }
        assert_eq!(whole(b"-3.00"), Some(&b"-3"[..]));
        assert_eq!(whole(b"1000.000"), Some(&b"1000"[..]));
        for text in ["3.5", "1.234", "1.000", ".0", "3", "1.0E3", "1.0.0"] {
            assert_eq!(whole(text.as_bytes()), None, "{text}");
        }
        let truth = ["T", "yes", "0", "No", "oui"].map(|text| boolean(text.as_bytes()));
        assert_eq!(truth, [Some(true), Some(true), Some(false), Some(false), None]);
    }
}
