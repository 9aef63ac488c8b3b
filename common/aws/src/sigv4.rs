//! Signature Version 4, as AWS's IAM user guide describes it in "Create a signed AWS API request". Pure.

use crate::{AwsError, AwsKeys};
use holdfast_common::clock::UnixMillis;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use reqwest::header::{AUTHORIZATION, HeaderMap, HeaderValue};
use reqwest::{Request, Url};
use ring::{digest, hmac};
use std::collections::BTreeMap;

const ALGORITHM: &str = "AWS4-HMAC-SHA256";
const CONTENT_HASH: &str = "x-amz-content-sha256";
const SESSION_TOKEN: &str = "x-amz-security-token";
/// Proxies change these, and OpenSearch Serverless refuses a signed length.
const UNSIGNED_HEADERS: [&str; 3] = ["authorization", "content-length", "user-agent"];
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'_')
    .remove(b'.')
    .remove(b'~');
const RESERVED_IN_PATH: &AsciiSet = &RESERVED.remove(b'/');

/// Who signs, for which service, and when.
#[derive(Debug, Clone, Copy)]
pub struct SigV4<'a> {
    /// The signer.
    pub keys: &'a AwsKeys,
    /// The service's region.
    pub region: &'a str,
    /// The service's signing name, such as `glue`.
    pub service: &'a str,
    /// Services refuse a time that is minutes away from theirs.
    pub time_ms: UnixMillis,
}

impl SigV4<'_> {
    /// Signs a request whose body is in memory.
    pub(crate) fn sign_request(&self, request: &mut Request) -> Result<(), AwsError> {
        // The query is sent as it is signed, so that no service can read it in another way.
        let query = encode_pairs(request.url().query_pairs());
        request
            .url_mut()
            .set_query(Some(query.as_str()).filter(|query| !query.is_empty()));
        let hash = sha256(
            request
                .body()
                .and_then(reqwest::Body::as_bytes)
                .unwrap_or_default(),
        );
        let (method, url) = (request.method().clone(), request.url().clone());
        request
            .headers_mut()
            .insert(CONTENT_HASH, self.header_value(&hash)?);
        self.sign_headers(method.as_str(), &url, request.headers_mut())
    }

    /// Signs the headers of a request, in which `x-amz-content-sha256` stands for its body. An earlier signature is replaced.
    ///
    /// # Errors
    /// If the keys, the region or the service have a character that no header can have.
    pub fn sign_headers(&self, method: &str, url: &Url, headers: &mut HeaderMap) -> Result<(), AwsError> {
        headers.insert("x-amz-date", self.header_value(&self.timestamp())?);
        headers.remove(SESSION_TOKEN);
        if let Some(token) = &self.keys.token {
            headers.insert(SESSION_TOKEN, self.header_value(token)?);
        }
        let mut signed: BTreeMap<&str, String> = BTreeMap::new();
        for name in headers
            .keys()
            .filter(|name| !UNSIGNED_HEADERS.contains(&name.as_str()))
        {
            let values: Vec<String> = headers.get_all(name).iter().map(single_spaced).collect();
            signed.insert(name.as_str(), values.join(","));
        }
        signed.entry("host").or_insert_with(|| {
            let port = url.port().map(|port| format!(":{port}"));
            format!(
                "{}{}",
                url.host_str().unwrap_or_default(),
                port.unwrap_or_default()
            )
        });
        let names = signed.keys().copied().collect::<Vec<_>>().join(";");
        let lines: Vec<String> = signed
            .iter()
            .map(|(name, value)| format!("{name}:{value}"))
            .collect();
        let canonical = format!(
            "{method}\n{}\n{}\n{}\n\n{names}\n{}",
            self.canonical_path(url.path()),
            encode_pairs(url.query_pairs()),
            lines.join("\n"),
            signed.get(CONTENT_HASH).cloned().unwrap_or_else(|| sha256(&[])),
        );
        let authorization = format!(
            "{ALGORITHM} Credential={}/{}, SignedHeaders={names}, Signature={}",
            self.keys.id,
            self.scope(),
            self.signature(&canonical)
        );
        headers.insert(AUTHORIZATION, self.header_value(&authorization)?);
        Ok(())
    }

    /// The query parameters of a presigned `GET https://host/?Action=action`, with the signature as the last one.
    pub(crate) fn presign(
        &self,
        host: &str,
        action: &str,
        expires_seconds: u32,
    ) -> Vec<(&'static str, String)> {
        let mut parameters = vec![
            ("Action", action.to_owned()),
            ("X-Amz-Algorithm", ALGORITHM.to_owned()),
            ("X-Amz-Credential", format!("{}/{}", self.keys.id, self.scope())),
            ("X-Amz-Date", self.timestamp()),
            ("X-Amz-Expires", expires_seconds.to_string()),
            ("X-Amz-SignedHeaders", "host".to_owned()),
        ];
        parameters.extend(
            self.keys
                .token
                .clone()
                .map(|token| ("X-Amz-Security-Token", token)),
        );
        let query = encode_pairs(parameters.iter().map(|(name, value)| (*name, value.as_str())));
        let canonical = format!("GET\n/\n{query}\nhost:{host}\n\nhost\n{}", sha256(&[]));
        parameters.push(("X-Amz-Signature", self.signature(&canonical)));
        parameters
    }

    /// Every service but S3 drops empty segments, and encodes the encoded path once more.
    fn canonical_path(&self, path: &str) -> String {
        if self.service == "s3" {
            return path.to_owned();
        }
        let mut characters: Vec<char> = path.chars().collect();
        characters.dedup_by(|next, previous| *next == '/' && *previous == '/');
        utf8_percent_encode(&characters.into_iter().collect::<String>(), RESERVED_IN_PATH).to_string()
    }

    fn formatted_time(&self, format: &str) -> String {
        let time = chrono::DateTime::from_timestamp_millis(self.time_ms.cast_signed());
        time.unwrap_or_default().format(format).to_string()
    }

    fn timestamp(&self) -> String {
        self.formatted_time("%Y%m%dT%H%M%SZ")
    }

    fn scope(&self) -> String {
        format!(
            "{}/{}/{}/aws4_request",
            self.formatted_time("%Y%m%d"),
            self.region,
            self.service
        )
    }

    fn signature(&self, canonical_request: &str) -> String {
        let scope = self.scope();
        let text = format!(
            "{ALGORITHM}\n{}\n{scope}\n{}",
            self.timestamp(),
            sha256(canonical_request.as_bytes())
        );
        let sign = |key: Vec<u8>, part: &str| {
            let key = hmac::Key::new(hmac::HMAC_SHA256, &key);
            hmac::sign(&key, part.as_bytes()).as_ref().to_vec()
        };
        let secret = format!("AWS4{}", self.keys.secret).into_bytes();
        hex(&scope.split('/').chain([text.as_str()]).fold(secret, sign))
    }

    /// Debug output hides the value.
    fn header_value(&self, text: &str) -> Result<HeaderValue, AwsError> {
        let mut value = HeaderValue::from_str(text).map_err(|_| {
            AwsError::Settings(format!(
                "cannot sign with {}: it, the region or the service has an invalid character",
                self.keys
            ))
        })?;
        value.set_sensitive(true);
        Ok(value)
    }
}

/// A query or a form in its canonical spelling and order.
pub(crate) fn encode_pairs<T: AsRef<str>>(pairs: impl Iterator<Item = (T, T)>) -> String {
    let encode = |text: T| utf8_percent_encode(text.as_ref(), RESERVED).to_string();
    let mut encoded: Vec<(String, String)> =
        pairs.map(|(name, value)| (encode(name), encode(value))).collect();
    encoded.sort_unstable();
    let joined: Vec<String> = encoded
        .iter()
        .map(|(name, value)| format!("{name}={value}"))
        .collect();
    joined.join("&")
}

fn single_spaced(value: &HeaderValue) -> String {
    let text = String::from_utf8_lossy(value.as_bytes());
    text.split_ascii_whitespace().collect::<Vec<_>>().join(" ")
}

fn sha256(bytes: &[u8]) -> String {
    hex(digest::digest(&digest::SHA256, bytes).as_ref())
}

fn hex(bytes: &[u8]) -> String {
    let digits = bytes.iter().flat_map(|byte| [byte >> 4, byte & 15]);
    digits
        .filter_map(|digit| char::from_digit(digit.into(), 16))
        .collect()
}
