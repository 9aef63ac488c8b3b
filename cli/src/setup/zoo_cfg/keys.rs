//! The keys of a `zoo.cfg` that stand alone: those that Holdfast has under another name, and those that it refuses.

use holdfast_common::config::load::Entry;
use holdfast_common::config::{OptionInfo, options};

/// Keys whose value Holdfast takes as it is.
const RENAMED: &[(&str, &OptionInfo)] = &[
    ("maxClientCnxns", &options::ZOOKEEPER_CLIENT_CONNECTIONS_MAX.info),
    ("maxCnxns", &options::ZOOKEEPER_CONNECTIONS_MAX.info),
    (
        "znode.container.checkIntervalMs",
        &options::ZOOKEEPER_SWEEP_INTERVAL.info,
    ),
    (
        "java.security.auth.login.config",
        &options::ZOOKEEPER_JAAS_FILE.info,
    ),
    (
        "sessionRequireClientSASLAuth",
        &options::ZOOKEEPER_SASL_REQUIRED.info,
    ),
    (
        "DigestAuthenticationProvider.superDigest",
        &options::ZOOKEEPER_SUPER_DIGEST.info,
    ),
    (
        "kerberos.removeHostFromPrincipal",
        &options::ZOOKEEPER_REMOVE_HOST.info,
    ),
    (
        "kerberos.removeRealmFromPrincipal",
        &options::ZOOKEEPER_REMOVE_REALM.info,
    ),
    ("security.auth_to_local", &options::ZOOKEEPER_AUTH_TO_LOCAL.info),
    ("ssl.keyStore.location", &options::SSL_ZOOKEEPER_KEYSTORE.info),
    (
        "ssl.keyStore.password",
        &options::SSL_ZOOKEEPER_KEYSTORE_PASSWORD.info,
    ),
    ("ssl.trustStore.location", &options::SSL_ZOOKEEPER_TRUSTSTORE.info),
    (
        "ssl.trustStore.password",
        &options::SSL_ZOOKEEPER_TRUSTSTORE_PASSWORD.info,
    ),
];

/// The authentication providers that are built in, by the ends of their class names.
const PROVIDERS: [&str; 4] = [
    ".SASLAuthenticationProvider",
    ".X509AuthenticationProvider",
    ".DigestAuthenticationProvider",
    ".IPAuthenticationProvider",
];

const QUORUM: &str = "coordinators authenticate each other with mutual TLS; set 'security.key-file' with --config or \
                      -D, or 'security.ssl.internal.enabled' with your own certificates. `holdfast key create` generates the key";
const REVOCATION: &str = "revocation is not checked; list the admitted certificates in \
                          'security.ssl.zookeeper.cert.fingerprint', and remove this key";

/// Holdfast's name of a key.
pub(super) fn renamed(key: &str) -> Option<&'static str> {
    RENAMED
        .iter()
        .find(|(name, _)| *name == key)
        .map(|(_, info)| info.key)
}

/// ZooKeeper's limit of a request. It is a property of the JVM, and so it is accepted as a flag too.
pub(super) const MAX_BUFFER: &str = "jute.maxbuffer";

/// Gives [`MAX_BUFFER`] Holdfast's name. Returns its bytes if it is that key, and a number as Java reads it.
pub(in crate::setup) fn rename_max_buffer(entry: &mut Entry) -> Option<u64> {
    if entry.key != MAX_BUFFER {
        return None;
    }
    options::ZOOKEEPER_REQUEST_BYTES_MAX
        .info
        .key
        .clone_into(&mut entry.key);
    let bytes = match entry.value.to_ascii_lowercase().strip_prefix("0x") {
        Some(digits) => u64::from_str_radix(digits, 16).ok()?,
        None => entry.value.parse().ok()?,
    };
    entry.value = bytes.to_string();
    Some(bytes)
}

/// Whether a key asks for protection between the servers, which `security.ssl.internal.*` gives.
pub(super) fn protects_quorum(key: &str) -> bool {
    key == "sslQuorum" || key.starts_with("quorum.auth.") && key.ends_with("Sasl")
}

/// For a setting that promises a protection or a quorum that Holdfast would not give: what to do instead.
pub(super) fn refusal(key: &str, value: &str) -> Option<&'static str> {
    let is = |word: &str| value.eq_ignore_ascii_case(word);
    let is_on = is("true");
    let is_off = is("false") || value.is_empty();
    Some(match key {
        _ if protects_quorum(key) && is_on => QUORUM,
        _ if key.starts_with("authProvider.") && !PROVIDERS.iter().any(|class| value.ends_with(class)) => {
            "Holdfast loads no Java classes; its schemes are world, ip, digest, sasl and x509. Remove this key if no client \
             needs another one"
        }
        _ if key.starts_with("group.") || key.starts_with("weight.") => {
            "every coordinator has one vote, and a majority decides; remove the keys group.* and weight.*"
        }
        "requireClientAuthScheme" if !is_off => {
            "ZooKeeper does not enforce this key either; write sessionRequireClientSASLAuth=true to require SASL, and remove it"
        }
        "DigestAuthenticationProvider.digestAlg" if !is("SHA1") && !is("SHA-1") => {
            "digest ACLs use SHA-1; set them again with that algorithm, and remove this key"
        }
        "DigestAuthenticationProvider.enabled" if is("false") => {
            "the digest scheme cannot be disabled; remove the digest ACLs, and this key"
        }
        "ssl.crl" | "ssl.ocsp" if is_on => REVOCATION,
        "ssl.clientHostnameVerification" if is_on => {
            "a client's certificate is not compared with its address; use ip ACLs or \
             'security.ssl.zookeeper.cert.fingerprint', and remove this key"
        }
        "ssl.authProvider" if !is("x509") => "a certificate's subject is its x509 identity; remove this key",
        "ssl.enabledProtocols" if !value.contains("TLSv1.2") => {
            "the secure port accepts TLS 1.2 and 1.3; add TLSv1.2, or remove this key"
        }
        "client.portUnification" if is_on => {
            "a port serves either TLS or plaintext; set secureClientPort for the clients with TLS, and remove this key"
        }
        "audit.enable" if is_on => "Holdfast writes no audit log; remove this key",
        "enforceQuota" if is_on => {
            "quotas are not enforced, only the limits of the whole tree; remove this key"
        }
        _ => return None,
    })
}

/// For a setting without effect that an operator relies on: what happens instead.
pub(super) fn consequence(key: &str, value: &str) -> Option<&'static str> {
    Some(match key {
        "skipACL" if value == "yes" => "ACLs are always checked, so clients may get NoAuth",
        "superUser" | "X509AuthenticationProvider.superUser" => {
            "ACLs restrict this user; only the digest user of 'zookeeper.super-user.secret' passes all of them"
        }
        "initLimit" | "syncLimit" => {
            "none is needed, because the timeouts follow the measured sync and round-trip times"
        }
        _ => return None,
    })
}
