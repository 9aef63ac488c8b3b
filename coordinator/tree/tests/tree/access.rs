//! ACLs: which are valid, and whom they admit.

use holdfast_tree::acl::{self, ADMIN, ALL, READ};
use holdfast_tree::wire::{ErrorCode, ReadRequest, Reply, WriteRequest};

use crate::harness::{TreeHarness, create_with_acl, entry, identity, set};

#[test]
fn an_entry_admits_the_identities_that_its_scheme_says() {
    let cases = [
        (("ip", "10.1.2.3"), ("ip", "10.1.2.3"), true),
        (("ip", "10.1.2.3"), ("ip", "10.1.2.2"), false),
        (("ip", "10.1.2.3"), ("sasl", "10.1.2.3"), false),
        (("ip", "10.1.0.0/17"), ("ip", "10.1.127.9"), true),
        (("ip", "10.1.0.0/17"), ("ip", "10.1.128.9"), false),
        (("ip", "010.1.0.0/16"), ("ip", "::ffff:10.1.0.1"), true),
        (("ip", "0.0.0.0/0"), ("ip", "200.0.0.1"), true),
        (("ip", "0.0.0.0/0"), ("ip", "::1"), false),
        (("ip", "::1"), ("ip", "0:0:0:0:0:0:0:1"), true),
        (("ip", "2001:db8::/33"), ("ip", "2001:db8:7fff::1"), true),
        (("ip", "2001:db8::/33"), ("ip", "2001:db8:8000::1"), false),
        (("digest", "a:b"), ("digest", "a:b"), true),
        (("digest", "a:b"), ("digest", "a:c"), false),
        (("digest", "a:b"), ("super", ""), true),
        (("digest", "a:b"), ("sasl", "super"), false),
        (("sasl", "alice"), ("sasl", "alice"), true),
        (("sasl", "alice"), ("sasl", "super"), true),
        (("sasl", "alice"), ("sasl", "bob"), false),
        (("x509", "CN=a,O=b"), ("x509", "CN=a,O=b"), true),
        (("x509", "CN=a,O=b"), ("x509", "CN=a"), false),
    ];
    for (granted, client, is_admitted) in cases {
        let mut harness = TreeHarness::new();
        harness.identities = vec![identity(client.0, client.1)];
        harness
            .read(ReadRequest::AddWatch {
                path: "/a".into(),
                is_recursive: false,
            })
            .unwrap();
        harness
            .write(create_with_acl("/a", vec![entry(ALL, granted.0, granted.1)]))
            .unwrap();
        let refusal = (!is_admitted).then_some(ErrorCode::NoAuth);
        assert_eq!(harness.stat("/a").err(), refusal, "{granted:?} {client:?}");
        assert_eq!(
            harness.write(set("/a", "")).err(),
            refusal,
            "{granted:?} {client:?}"
        );
        assert_eq!(harness.events.is_empty(), !is_admitted, "{granted:?} {client:?}");
    }
}

#[test]
fn invalid_entries_are_refused() {
    let invalid = [
        ("world", "someone"),
        ("super", ""),
        ("auth", ""),
        ("ip", "10.1.2"),
        ("ip", "10.1.2.256"),
        ("ip", "10.0.0.0/33"),
        ("ip", "::/129"),
        ("ip", "localhost"),
        ("digest", "alice"),
        ("digest", "alice:"),
        ("digest", "a:b:c"),
        ("sasl", "a@b@c"),
        ("x509", "alice"),
        ("x509", "CN=a,b"),
    ];
    let mut harness = TreeHarness::new();
    harness.identities = vec![identity("ip", "10.0.0.1"), identity("super", "")];
    for (scheme, id) in invalid {
        let acl = vec![entry(ALL, "world", "anyone"), entry(ALL, scheme, id)];
        assert_eq!(
            harness.write(create_with_acl("/a", acl)),
            Err(ErrorCode::InvalidAcl),
            "{scheme}:{id}"
        );
    }
    assert_eq!(
        harness.write(create_with_acl("/a", Vec::new())),
        Err(ErrorCode::InvalidAcl)
    );
}

#[test]
fn auth_stands_for_the_authenticated_identities_whose_hashes_only_an_administrator_sees() {
    let mut harness = TreeHarness::new();
    let user = acl::digest_identity(b"super:test");
    assert_eq!(user.id, "super:D/InIHSb7yEEbrWz8b9l71RjZJU=");
    harness.identities = vec![identity("ip", "10.0.0.1"), user.clone()];
    assert_eq!(
        acl::client_info(&harness.identities),
        [identity("ip", "10.0.0.1"), identity("digest", "super")]
    );

    let public = entry(READ, "world", "anyone");
    let acl = vec![entry(ADMIN, "auth", ""), public.clone(), public.clone()];
    harness
        .write(WriteRequest::SetAcl {
            path: "/".into(),
            acl,
            version: 0,
        })
        .unwrap();
    for shown in [user.id.as_str(), "super:x"] {
        let expected = Reply::Acl {
            acl: vec![entry(ADMIN, "digest", shown), public.clone()],
            stat: harness.stat("/").unwrap(),
        };
        assert_eq!(
            harness.read(ReadRequest::GetAcl { path: "/".into() }),
            Ok(expected)
        );
        harness.identities.clear();
    }
    harness.assert_reloads();
}
