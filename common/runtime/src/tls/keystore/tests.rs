//! Stores of OpenSSL and Java, made by `common/runtime/testdata/make.sh`.
#![allow(clippy::unwrap_used)]

use super::*;

#[test]
fn pem_is_read_whatever_became_of_its_line_ends() {
    for end in ["\n", "\r\n", " ", "\\n"] {
        let pem = [
            "-----BEGIN CERTIFICATE-----",
            "AQID",
            "BA==",
            "-----END CERTIFICATE-----",
            "",
        ]
        .join(end);
        let contents = open(pem.repeat(2).as_bytes(), "", None).unwrap();
        assert_eq!(
            contents.certificates,
            vec![CertificateDer::from(vec![1, 2, 3, 4]); 2]
        );
    }
}

#[test]
fn invalid_stores_are_rejected() {
    let endless = [JKS_MAGIC, &[0xff; 40]].concat();
    for bytes in [
        &b""[..],
        b"text",
        b"\x30\x03\x02\x01\x03",
        b"-----BEGIN CERTIFICATE",
        JKS_MAGIC,
        &endless,
    ] {
        assert_eq!(open(bytes, "", Some("")).err(), Some(KeyStoreError::Damaged));
    }
}

const KEYSTORES: [&str; 7] = [
    "openssl-aes.p12",
    "openssl-rc2.p12",
    "openssl-3des.p12",
    "openssl-plain-certificates.p12",
    "keytool-aes.p12",
    "keytool-legacy.p12",
    "keytool.jks",
];
const TRUSTSTORES: [&str; 3] = [
    "openssl-rc2-trust.p12",
    "keytool-aes-trust.p12",
    "keytool-legacy-trust.p12",
];

fn fixture(
    name: &str,
    password: &str,
    key_password: Option<&str>,
) -> Result<KeyStoreContents, KeyStoreError> {
    open(&bytes_of(name), password, key_password)
}

fn bytes_of(name: &str) -> Vec<u8> {
    read(&format!("{}/testdata/{name}", env!("CARGO_MANIFEST_DIR"))).unwrap()
}

fn certificate(name: &str) -> CertificateDer<'static> {
    fixture(name, "", None).unwrap().certificates.remove(0)
}

#[test]
fn keystores_give_their_key_and_chain() {
    for name in KEYSTORES {
        let identity = fixture(name, "secret", Some("secret"))
            .unwrap()
            .identity()
            .unwrap();
        assert_eq!(identity.cert, ["leaf.pem", "ca.pem"].map(certificate), "{name}");
        identity.keys_match().unwrap();
    }
}

#[test]
fn truststores_give_their_certificates() {
    for name in TRUSTSTORES {
        let contents = fixture(name, "secret", Some("secret")).unwrap();
        assert_eq!(contents.certificates, [certificate("ca.pem")], "{name}");
        assert_eq!(contents.identity().err(), Some(KeyStoreError::NoKey), "{name}");
    }
}

#[test]
fn a_wrong_or_missing_password_is_named() {
    for name in KEYSTORES.into_iter().chain(TRUSTSTORES) {
        for password in ["wrong", ""] {
            assert_eq!(
                fixture(name, password, Some(password)).err(),
                Some(KeyStoreError::Password),
                "{name}"
            );
        }
    }
}

#[test]
fn a_key_may_have_its_own_password() {
    let name = "java-key-password.p12";
    assert_eq!(
        fixture(name, "secret", Some("other"))
            .unwrap()
            .identity()
            .unwrap()
            .cert
            .len(),
        2
    );
    assert_eq!(
        fixture(name, "secret", Some("secret")).err(),
        Some(KeyStoreError::Password)
    );
}

#[test]
fn a_truststore_needs_no_password_for_its_keys() {
    for (name, password) in [
        ("java-key-password.p12", "secret"),
        ("openssl-plain-certificates.p12", ""),
    ] {
        let contents = fixture(name, password, None).unwrap();
        assert_eq!(
            (contents.certificates.len(), contents.key.is_none()),
            (2, true),
            "{name}"
        );
    }
}

#[test]
fn an_unsupported_cipher_is_named() {
    for (name, key_password) in [
        ("openssl-rc4.p12", None),
        ("openssl-pbes2-3des-certificates.p12", None),
        ("openssl-pbes2-3des-key.p12", Some("secret")),
    ] {
        assert_eq!(
            fixture(name, "secret", key_password).err(),
            Some(KeyStoreError::Cipher),
            "{name}"
        );
    }
}

#[test]
fn an_ec_key_of_keytool_takes_its_public_key_from_its_certificate() {
    for name in [
        "keytool-p256.p12",
        "keytool-p384.p12",
        "keytool-p256.jks",
        "keytool-p384.jks",
    ] {
        let mut contents = fixture(name, "secret", Some("secret")).unwrap();
        let own = contents.certificates.clone();
        // Another key on P-256 comes first.
        contents.certificates.insert(0, certificate("ca.pem"));
        let identity = contents.identity().unwrap();
        assert_eq!(identity.cert, own, "{name}");
        identity.keys_match().unwrap();
        contents.certificates.truncate(1);
        assert_eq!(
            contents.identity().err(),
            Some(KeyStoreError::NoCertificate),
            "{name}"
        );
    }
}

#[test]
fn an_unsupported_key_is_named() {
    for name in ["keytool-p521.p12", "keytool-rsa1024.p12"] {
        let contents = fixture(name, "secret", Some("secret")).unwrap();
        assert_eq!(
            contents.identity().err(),
            Some(KeyStoreError::UnsupportedKey),
            "{name}"
        );
    }
}

#[test]
fn a_trailing_newline_is_ignored() {
    for name in KEYSTORES {
        let bytes = [bytes_of(name), b"\r\n".to_vec()].concat();
        let identity = open(&bytes, "secret", Some("secret"))
            .unwrap()
            .identity()
            .unwrap();
        assert_eq!(identity.cert, ["leaf.pem", "ca.pem"].map(certificate), "{name}");
    }
}

#[test]
fn the_checksum_of_jks_is_verified() {
    assert_eq!(
        fixture("keytool.jks", "wrong", None).err(),
        Some(KeyStoreError::Password)
    );
}

#[test]
fn jceks_is_named() {
    assert_eq!(
        fixture("keytool.jceks", "secret", Some("secret")).err(),
        Some(KeyStoreError::Jceks)
    );
}
