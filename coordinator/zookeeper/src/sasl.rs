//! SASL DIGEST-MD5 (RFC 2831) with the quality of protection `auth`, as ZooKeeper uses it. The SASL crates offer this obsolete
//! mechanism to clients at most.

use md5::{Digest, Md5};
use std::collections::BTreeMap;

/// ZooKeeper's clients expect this realm.
const REALM: &str = "zk-sasl-md5";
/// The RFC's limit.
const RESPONSE_BYTES_MAX: usize = 4096;

/// The `name=value` pairs of a challenge or a response; `None` if it is malformed.
#[must_use]
pub fn parse_fields(message: &[u8]) -> Option<BTreeMap<String, String>> {
    let mut rest = std::str::from_utf8(message).ok()?;
    let mut fields = BTreeMap::new();
    loop {
        rest = rest.trim_start_matches([',', ' ', '\t', '\r', '\n']);
        if rest.is_empty() {
            return Some(fields);
        }
        let (name, after) = rest.split_once('=')?;
        let (value, after) = match after.trim_start().strip_prefix('"') {
            Some(quoted) => unquote(quoted)?,
            None => {
                let (value, after) = after.split_once(',').unwrap_or((after, ""));
                (value.trim().to_owned(), after)
            }
        };
        fields.insert(name.trim().to_ascii_lowercase(), value);
        rest = after;
    }
}

/// The text up to the closing quote, and what follows that.
fn unquote(quoted: &str) -> Option<(String, &str)> {
    let mut value = String::new();
    let mut chars = quoted.chars();
    loop {
        match chars.next()? {
            '"' => return Some((value, chars.as_str())),
            '\\' => value.push(chars.next()?),
            other => value.push(other),
        }
    }
}

/// The value of `response` (with the method `AUTHENTICATE`) or of `rspauth` (with the empty method) for the fields of a client's
/// response. `None` if one of those is missing.
#[must_use]
pub fn digest_response(fields: &BTreeMap<String, String>, password: &str, method: &str) -> Option<String> {
    digest_with(fields, password, method, latin1_if_possible)
}

fn digest_with(
    fields: &BTreeMap<String, String>,
    password: &str,
    method: &str,
    encode: fn(&str) -> Vec<u8>,
) -> Option<String> {
    let field = |name: &str| fields.get(name).map(String::as_str);
    let (nonce, cnonce) = (field("nonce")?, field("cnonce")?);
    let credentials = [field("username")?, field("realm").unwrap_or_default(), password].map(encode);
    let mut secret = Md5::digest(credentials.join(&b':')).to_vec();
    for part in [nonce, cnonce].into_iter().chain(field("authzid")) {
        secret.push(b':');
        secret.extend_from_slice(part.as_bytes());
    }
    let request = md5_hex(format!("{method}:{}", field("digest-uri")?).as_bytes());
    let proof = format!(
        "{}:{nonce}:{}:{cnonce}:auth:{request}",
        md5_hex(&secret),
        field("nc")?
    );
    Some(md5_hex(proof.as_bytes()))
}

/// As the RFC demands and Java does.
fn latin1_if_possible(text: &str) -> Vec<u8> {
    let latin1: Result<Vec<u8>, _> = text.chars().map(u8::try_from).collect();
    latin1.unwrap_or_else(|_| text.as_bytes().to_vec())
}

fn md5_hex(bytes: &[u8]) -> String {
    format!("{:032x}", u128::from_be_bytes(Md5::digest(bytes).into()))
}

/// Compares secrets in a time that does not depend on where they differ.
pub(crate) fn is_same_secret(left: &[u8], right: &[u8]) -> bool {
    let difference = left.iter().zip(right).fold(0, |all, (a, b)| all | (a ^ b));
    left.len() == right.len() && std::hint::black_box(difference) == 0
}

/// The server's first message.
pub(crate) fn challenge(nonce: &str) -> String {
    format!("realm=\"{REALM}\",nonce=\"{nonce}\",charset=utf-8,algorithm=md5-sess")
}

/// A response that has proved its user's password.
pub(crate) struct SaslLogin {
    pub(crate) user: String,
    /// The server's last message, which proves that it knows the password too.
    pub(crate) answer: String,
}

/// Checks the response to the challenge with this nonce.
pub(crate) fn verify(users: &BTreeMap<String, String>, nonce: &str, response: &[u8]) -> Option<SaslLogin> {
    let fields = parse_fields(response).filter(|_| response.len() <= RESPONSE_BYTES_MAX)?;
    let user = fields.get("username")?;
    let is_acceptable = fields.get("nonce")? == nonce
        && fields.get("qop").is_none_or(|qop| qop == "auth")
        && fields.get("authzid").is_none_or(|acting_as| acting_as == user);
    let password = users.get(user).filter(|_| is_acceptable)?;
    let given = fields.get("response")?;
    // Python's clients hash UTF-8 in any case.
    let encodings: [fn(&str) -> Vec<u8>; 2] = [latin1_if_possible, |text| text.as_bytes().to_vec()];
    let encode = encodings.into_iter().find(|encode| {
        digest_with(&fields, password, "AUTHENTICATE", *encode)
            .is_some_and(|expected| is_same_secret(expected.as_bytes(), given.as_bytes()))
    })?;
    Some(SaslLogin {
        user: user.clone(),
        answer: format!("rspauth={}", digest_with(&fields, password, "", encode)?),
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    /// The example of RFC 2831, section 4.
    const NONCE: &str = "OA6MG9tEQGm2hh";
    const RESPONSE: &str = "charset=utf-8,username=\"chris\",realm=\"elwood.innosoft.com\",nonce=\"OA6MG9tEQGm2hh\",\
        nc=00000001,cnonce=\"OA6MHXh6VqTrRk\",digest-uri=\"imap/elwood.innosoft.com\",\
        response=d388dad90d4bbd760a152321f2143af7,qop=auth";

    fn users(password: &str) -> BTreeMap<String, String> {
        BTreeMap::from([("chris".to_owned(), password.to_owned())])
    }

    #[test]
    fn the_example_of_the_rfc_logs_in() {
        let login = verify(&users("secret"), NONCE, RESPONSE.as_bytes()).unwrap();
        assert_eq!(login.user, "chris");
        assert_eq!(login.answer, "rspauth=ea40f60335c427b5527b84dbabcdfffd");
    }

    #[test]
    fn a_wrong_password_and_a_replayed_response_fail() {
        assert!(verify(&users("other"), NONCE, RESPONSE.as_bytes()).is_none());
        assert!(verify(&users("secret"), "another nonce", RESPONSE.as_bytes()).is_none());
        assert!(verify(&users("secret"), NONCE, &RESPONSE.as_bytes()[..30]).is_none());
    }

    #[test]
    fn quoted_values_keep_commas_and_quotes() {
        let fields = parse_fields(br#"a="x,\"y", B = z ,"#).unwrap();
        assert_eq!(
            Vec::from_iter(fields),
            [("a".into(), "x,\"y".into()), ("b".into(), "z".into())]
        );
    }
}
