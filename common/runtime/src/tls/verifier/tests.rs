//! The two policies differ only where they are meant to.
#![allow(clippy::unwrap_used)]

use super::*;

fn certificate(pem: &[u8]) -> CertificateDer<'static> {
    keystore::open(pem, "", None).unwrap().certificates.remove(0)
}

fn accepts(verifier: &CertificateVerifier, certificate: &CertificateDer<'_>, host: &'static str) -> bool {
    let (from, _) = keystore::validity(certificate).unwrap();
    let now = UnixTime::since_unix_epoch(from + std::time::Duration::from_secs(60));
    let host = ServerName::try_from(host).unwrap();
    verifier
        .verify_server_cert(certificate, &[], &host, &[], now)
        .is_ok()
}

#[test]
fn each_policy_accepts_only_its_own_exceptions() {
    let ca = certificate(include_bytes!("../../../testdata/ca.pem"));
    let leaf = certificate(include_bytes!("../../../testdata/leaf.pem"));
    let external = |check, trusted: &CertificateDer<'static>| {
        CertificateVerifier::for_external_server(check, vec![trusted.clone()])
    };
    let cluster = |trusted: &CertificateDer<'static>, own, fingerprints| {
        CertificateVerifier::for_cluster(vec![trusted.clone()], own, fingerprints, true).unwrap()
    };
    for verifier in [external(ServerCheck::ChainAndHost, &ca), cluster(&ca, None, "")] {
        assert!(accepts(&verifier, &leaf, "localhost"));
        assert!(!accepts(&verifier, &leaf, "other"));
    }
    assert!(accepts(&external(ServerCheck::Chain, &ca), &leaf, "other"));
    assert!(accepts(&external(ServerCheck::Nothing, &leaf), &ca, "other"));

    // Only an external server may name its host in the common name.
    assert!(accepts(&external(ServerCheck::ChainAndHost, &ca), &ca, "test-ca"));
    assert!(!accepts(&cluster(&ca, None, ""), &ca, "test-ca"));
    // Only the cluster trusts a listed certificate without its issuer, its own at any host, and no unpinned one.
    assert!(accepts(&cluster(&leaf, None, ""), &leaf, "localhost"));
    assert!(!accepts(
        &external(ServerCheck::ChainAndHost, &leaf),
        &leaf,
        "localhost"
    ));
    assert!(accepts(&cluster(&ca, Some(leaf.clone()), ""), &leaf, "other"));
    assert!(!accepts(&cluster(&ca, None, "00:11"), &leaf, "localhost"));
}
