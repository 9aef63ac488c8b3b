//! URLs and IPv4 addresses. A URL is split as `java.net.URL` splits it, which normalises nothing.

use super::bytes;
use super::string::kernels::write_each;
use crate::registry::{Category, kernel};
use crate::signature::ArgType::{Long, OnlyText};
use crate::signature::{ArgDef, Returns, arg};
use crate::text_column::copy_text;
use crate::{Invocation, KernelResult, collect_text, long_at, string_at, strings};
use arrow::array::Int64Array;
use std::net::Ipv4Addr;
use std::sync::Arc;

const TEXT: ArgDef = arg("text", OnlyText);

#[rustfmt::skip]
pub(crate) const CATEGORY: Category = Category {
    title: "URL and IP address functions",
    functions: &[
        kernel(
            "PARSE_URL",
            &[arg("url", OnlyText), arg("part", OnlyText), arg("key", OnlyText).optional()],
            Returns::Text,
            parse_url,
        )
            .doc("Returns the HOST, PATH, QUERY, REF, PROTOCOL, AUTHORITY, FILE or USERINFO of a URL, or with `key` one \
                  query parameter.")
            .example("PARSE_URL('http://example.com/p?k1=v1&k2=v2', 'QUERY', 'k2')", "v2"),
        kernel("URL_ENCODE", &[TEXT], Returns::Text, |c| write_each(c, encode))
            .doc("Encodes as `application/x-www-form-urlencoded`.")
            .example("URL_ENCODE('a b&c')", "a+b%26c"),
        kernel("URL_DECODE", &[TEXT], Returns::Text, |c| collect_text(c, |i| decode(string_at(&c.args[0], i)?)))
            .doc("Decodes `application/x-www-form-urlencoded`, or returns NULL for invalid input.")
            .example("URL_DECODE('a+b%26c')", "a b&c"),
        kernel("INET_ATON", &[arg("address", OnlyText)], Returns::Long, inet_aton)
            .doc("Converts an IPv4 address to a number, or returns NULL for invalid input.")
            .example("INET_ATON('127.0.0.1')", "2130706433"),
        kernel("INET_NTOA", &[arg("number", Long)], Returns::Text, inet_ntoa)
            .doc("Converts a number to an IPv4 address, or returns NULL if it is out of range.")
            .example("INET_NTOA(2130706433)", "127.0.0.1"),
    ],
};

fn inet_aton(call: &Invocation<'_>) -> KernelResult {
    let numbers = strings(&call.args[0]).iter().map(|text| address(text?));
    Ok(Arc::new(numbers.collect::<Int64Array>()))
}

fn inet_ntoa(call: &Invocation<'_>) -> KernelResult {
    collect_text(call, |i| {
        Some(Ipv4Addr::from_bits(long_at(&call.args[0], i)?.try_into().ok()?).to_string())
    })
}

fn parse_url(call: &Invocation<'_>) -> KernelResult {
    copy_text(call.rows, |i| {
        let name = string_at(&call.args[1], i)?;
        let part = part(string_at(&call.args[0], i)?.trim(), name)?;
        let Some(keys) = call.args.get(2) else {
            return Some(part);
        };
        let key = string_at(keys, i).filter(|_| name == "QUERY")?;
        part.split('&')
            .find_map(|pair| pair.strip_prefix(key)?.strip_prefix('='))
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

fn encode(text: &str, out: &mut String) {
    let digit = |half: u8| char::from(b"0123456789ABCDEF"[usize::from(half)]);
    for byte in text.bytes() {
        match byte {
            b' ' => out.push('+'),
            _ if byte.is_ascii_alphanumeric() || b".-*_".contains(&byte) => out.push(byte.into()),
            _ => out.extend(['%', digit(byte >> 4), digit(byte & 15)]),
        }
    }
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

/// With fewer than four numbers, the last one is the last byte: `127.1` is `127.0.0.1`.
fn address(text: &str) -> Option<i64> {
    let byte = |part: &str| part.parse().ok().filter(|_| !part.starts_with('+'));
    let parts: Vec<u8> = text.split('.').map(byte).collect::<Option<_>>()?;
    let (last, first) = parts.split_last().filter(|_| parts.len() <= 4)?;
    let mut all = [0, 0, 0, *last];
    all[..first.len()].copy_from_slice(first);
    Some(u32::from_be_bytes(all).into())
}
