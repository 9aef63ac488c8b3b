//! PostgreSQL's text of an array, like `{1,NULL,"a \"b\""}`. Pure.

/// Appends an element that is neither NULL nor an array.
pub fn quote(out: &mut Vec<u8>, element: &[u8]) {
    out.push(b'"');
    for byte in element {
        if matches!(byte, b'"' | b'\\') {
            out.push(b'\\');
        }
        out.push(*byte);
    }
    out.push(b'"');
}

/// The elements of the outermost dimension; inner arrays keep their text. `None` if the text is not an array.
pub(super) fn elements(text: &[u8]) -> Option<Vec<Option<Vec<u8>>>> {
    // An array that does not count from 1 begins like `[0:2]=`.
    let start = if text.starts_with(b"[") {
        memchr::memchr(b'=', text)? + 1
    } else {
        0
    };
    let inner = text[start..].strip_prefix(b"{")?.strip_suffix(b"}")?;
    if inner.is_empty() {
        return Some(Vec::new());
    }
    let (mut depth, mut quoted, mut escaped) = (0i64, false, false);
    let parts = inner.split(|byte| {
        match byte {
            _ if escaped => escaped = false,
            b'\\' => escaped = true,
            b'"' => quoted = !quoted,
            _ if quoted => {}
            b'{' => depth += 1,
            b'}' => depth -= 1,
            _ => return *byte == b',' && depth == 0,
        }
        false
    });
    let elements = parts.map(|part| match part {
        b"NULL" => Some(None),
        [b'"', rest @ ..] => unquote(rest).map(Some),
        plain => Some(Some(plain.to_vec())),
    });
    elements.collect()
}

/// `rest` follows an opening quote and must end with the closing one, which distinguishes an array from a JSON object.
fn unquote(rest: &[u8]) -> Option<Vec<u8>> {
    let mut bytes = rest.iter();
    let mut element = Vec::new();
    loop {
        match bytes.next()? {
            b'"' => return bytes.next().is_none().then_some(element),
            b'\\' => element.push(*bytes.next()?),
            byte => element.push(*byte),
        }
    }
}
