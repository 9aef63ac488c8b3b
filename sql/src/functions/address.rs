//! URLs and IPv4 addresses in strings. A URL is cut up as Java does it, which normalises nothing.

use super::Arg::{Long, OnlyText};
use super::{Call, Def, Evaluated, Ret, bytes, collect_text, def, long_at, string_at, strings, text};
use arrow::array::Int64Array;
use std::net::Ipv4Addr;
use std::sync::Arc;

/// The functions of this file. Each gives NULL for a text that it cannot read.
pub(crate) const DEFS: &[Def] = &[
    def(
        "PARSE_URL",
        &[OnlyText, OnlyText, OnlyText],
        1,
        Ret::Text,
        parse_url,
    ),
    def("URL_ENCODE", &[OnlyText], 0, Ret::Text, |c| text::map(c, encode)),
    def("URL_DECODE", &[OnlyText], 0, Ret::Text, |c| {
        collect_text(c, |i| decode(string_at(&c.args[0], i)?))
    }),
    def("INET_ATON", &[OnlyText], 0, Ret::Long, |c| {
        Ok(Arc::new(
            strings(&c.args[0])
                .iter()
                .map(|text| address(text?))
                .collect::<Int64Array>(),
        ))
    }),
    def("INET_NTOA", &[Long], 0, Ret::Text, |c| {
        collect_text(c, |i| {
            Some(Ipv4Addr::from_bits(long_at(&c.args[0], i)?.try_into().ok()?).to_string())
        })
    }),
];

fn parse_url(call: &Call<'_>) -> Evaluated {
    collect_text(call, |i| {
        let name = string_at(&call.args[1], i)?;
        let part = part(string_at(&call.args[0], i)?.trim(), name)?;
        let Some(keys) = call.args.get(2) else {
            return Some(part.to_owned());
        };
        let key = string_at(keys, i).filter(|_| name == "QUERY")?;
        part.split('&')
            .find_map(|pair| pair.strip_prefix(key)?.strip_prefix('='))
            .map(str::to_owned)
    })
}

fn part<'a>(url: &'a str, name: &str) -> Option<&'a str> {
    let cut = |text: &'a str, at| {
        text.split_once::<char>(at)
            .map_or((text, None), |(a, b)| (a, Some(b)))
    };
    let (scheme, rest) = url.split_once(':')?;
    let scheme = ["http", "https", "ftp", "file", "jar", "mailto"]
        .into_iter()
        .find(|known| known.eq_ignore_ascii_case(scheme))?;
    let (rest, fragment) = cut(rest, '#');
    let (authority, file) = rest.strip_prefix("//").map_or((None, rest), |rest| {
        let (authority, file) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
        (Some(authority), file)
    });
    let server = authority.unwrap_or_default();
    let (user, server) = server
        .split_once('@')
        .map_or((None, server), |(user, server)| (Some(user), server));
    let (host, port) = server
        .rsplit_once(':')
        .filter(|_| !server.ends_with(']'))
        .unwrap_or((server, ""));
    match name {
        _ if !port.bytes().all(|b| b.is_ascii_digit()) => None,
        "PROTOCOL" => Some(scheme),
        "AUTHORITY" => authority,
        "USERINFO" => user,
        "HOST" => Some(host),
        "FILE" => Some(file),
        "PATH" => Some(cut(file, '?').0),
        "QUERY" => cut(file, '?').1,
        "REF" => fragment,
        _ => None,
    }
}

fn encode(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for byte in text.bytes() {
        match byte {
            b' ' => out.push('+'),
            _ if byte.is_ascii_alphanumeric() || b".-*_".contains(&byte) => out.push(byte.into()),
            _ => out += &format!("%{byte:02X}"),
        }
    }
    out
}

fn decode(text: &str) -> Option<String> {
    let (mut out, mut rest) = (Vec::with_capacity(text.len()), text.bytes());
    while let Some(byte) = rest.next() {
        out.push(match byte {
            b'+' => b' ',
            b'%' => bytes::hex_byte(rest.next()?, rest.next()?)?,
            _ => byte,
        });
    }
    Some(String::from_utf8_lossy(&out).into_owned())
}

/// Of fewer than four numbers the last one is the last byte: `127.1` is `127.0.0.1`.
fn address(text: &str) -> Option<i64> {
    let byte = |part: &str| part.parse().ok().filter(|_| !part.starts_with('+'));
    let parts: Vec<u8> = text.split('.').map(byte).collect::<Option<_>>()?;
    let (last, first) = parts.split_last().filter(|_| parts.len() <= 4)?;
    let mut all = [0, 0, 0, *last];
    all[..first.len()].copy_from_slice(first);
    Some(u32::from_be_bytes(all).into())
}
