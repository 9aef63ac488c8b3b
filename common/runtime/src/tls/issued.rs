//! The certificates that a process issues to itself from its keys.
//!
//! The newest key's authority signs the certificate, and each older one cross-signs that authority. So a peer needs only one key
//! in common, and machines get a new key in any order.

use super::verifier::CertificateVerifier;
use crate::security::keys::{ClusterSecret, KeyError, KeyKind, KeyRing, format_key_id};
use crate::security::{Endpoint, SecurityError};
use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, KeyUsagePurpose, PublicKeyData,
    SignatureAlgorithm,
};
use rustls::crypto::ring::sign::any_supported_type;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::sign::CertifiedKey;
use std::sync::Arc;
use std::time::Duration;

const DAY: Duration = Duration::from_hours(24);
/// A REST certificate is valid for so long before and after its issue. Browsers accept 398 days in all.
const REST_VALIDITY: Duration = DAY.saturating_mul(180);

/// The certificate that a process needs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum OwnCertificate {
    /// A client of REST shows none.
    None,
    /// That of a coordinator or a worker within the cluster. It does not expire: its holder could issue another.
    Internal(KeyKind),
    /// That of a REST server with these names.
    Rest(Vec<String>),
}

/// What follows from a process's keys for one endpoint.
#[derive(Clone)]
pub(super) struct IssuedTls {
    keys: KeyRing,
    own: OwnCertificate,
    issued_at: UnixTime,
    /// Accepts the peers of the endpoint.
    pub(super) peers: Arc<CertificateVerifier>,
    /// Accepts only coordinators.
    pub(super) coordinators: Arc<CertificateVerifier>,
    pub(super) identity: Option<Arc<CertifiedKey>>,
}

impl IssuedTls {
    pub(super) fn new(keys: &KeyRing, own: OwnCertificate, now: UnixTime) -> Result<Self, SecurityError> {
        let verifier = |trusted| CertificateVerifier::for_cluster(trusted, None, "", false).map(Arc::new);
        let mut trusted = anchors(keys, KeyKind::Cluster)?;
        let coordinators = verifier(trusted.clone())?;
        if matches!(own, OwnCertificate::Internal(_)) {
            trusted.extend(anchors(keys, KeyKind::Worker)?);
        }
        Ok(Self {
            identity: identity(keys, &own, now)?.map(Arc::new),
            peers: verifier(trusted)?,
            coordinators,
            keys: keys.clone(),
            own,
            issued_at: now,
        })
    }

    /// The successor, if the keys have changed, or the clock has moved by a sixth of a REST certificate's remaining time.
    pub(super) fn renewed(&self, keys: &KeyRing, now: UnixTime) -> Result<Option<Self>, SecurityError> {
        let age = Duration::from_secs(now.as_secs().abs_diff(self.issued_at.as_secs()));
        let is_old = matches!(self.own, OwnCertificate::Rest(_)) && age > REST_VALIDITY / 6;
        (is_old || *keys != self.keys)
            .then(|| Self::new(keys, self.own.clone(), now))
            .transpose()
    }
}

impl OwnCertificate {
    /// That of a client with these keys.
    pub(crate) fn of_client(endpoint: Endpoint, keys: &KeyRing) -> Self {
        match endpoint {
            Endpoint::Internal => Self::Internal(keys.kind()),
            Endpoint::Rest | Endpoint::ZooKeeper => Self::None,
        }
    }
}

struct AuthorityPublicKey<'a>(&'a [u8]);

impl PublicKeyData for AuthorityPublicKey<'_> {
    fn der_bytes(&self) -> &[u8] {
        self.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &rcgen::PKCS_ECDSA_P256_SHA256
    }
}

fn authority(key: &ClusterSecret, kind: KeyKind) -> CertificateParams {
    let holders = match kind {
        KeyKind::Cluster => "coordinators",
        _ => "workers",
    };
    let name = format!("Holdfast {holders} {}", format_key_id(key.id()));
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    params
}

/// The authorities of coordinators or workers. Only the name and the public key of a trust anchor count, so any key signs it.
fn anchors(keys: &KeyRing, kind: KeyKind) -> Result<Vec<CertificateDer<'static>>, KeyError> {
    let signer = KeyPair::generate()?;
    let anchor = |key: &ClusterSecret| {
        let public = match kind {
            KeyKind::Cluster => key.authority.clone(),
            _ => key.signing_key(kind)?.public_key_raw().to_vec(),
        };
        let params = authority(key, kind);
        let issuer = Issuer::from_params(&params, &signer);
        Ok(params
            .signed_by(&AuthorityPublicKey(&public), &issuer)?
            .der()
            .clone())
    };
    keys.keys().map(anchor).collect()
}

fn identity(keys: &KeyRing, own: &OwnCertificate, now: UnixTime) -> Result<Option<CertifiedKey>, KeyError> {
    let (kind, mut params) = match own {
        OwnCertificate::None => return Ok(None),
        OwnCertificate::Internal(kind) => {
            let mut params = CertificateParams::default();
            params.extended_key_usages = vec![ServerAuth, ClientAuth];
            (*kind, params)
        }
        OwnCertificate::Rest(names) => {
            let mut params = CertificateParams::new(names.as_slice())?;
            params.extended_key_usages = vec![ServerAuth];
            let now = rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(now.as_secs());
            (params.not_before, params.not_after) = (now - REST_VALIDITY, now + REST_VALIDITY);
            (KeyKind::Cluster, params)
        }
    };
    params.distinguished_name.push(DnType::CommonName, "Holdfast");
    params.use_authority_key_identifier_extension = true;
    let (own_key, signing_key) = (KeyPair::generate()?, keys.newest.signing_key(kind)?);
    let mut newest = authority(&keys.newest, kind);
    let certificate = params.signed_by(&own_key, &Issuer::from_params(&newest, &signing_key))?;
    let mut chain = vec![certificate.der().clone()];
    newest.use_authority_key_identifier_extension = true;
    // OpenSSL tries only the first, and clients most likely have the latest of the older keys.
    for older in keys.older.iter().rev() {
        let issuer = Issuer::new(authority(older, kind), older.signing_key(kind)?);
        chain.push(newest.signed_by(&signing_key, &issuer)?.der().clone());
    }
    let private = PrivateKeyDer::Pkcs8(own_key.serialize_der().into());
    let signer = any_supported_type(&private).map_err(|_| KeyError::Derivation)?;
    Ok(Some(CertifiedKey::new(chain, signer)))
}

/// The certificates with which other programs verify REST, as PEM.
///
/// # Errors
/// Unless these are cluster keys.
pub fn authority_pem(keys: &KeyRing) -> Result<String, KeyError> {
    let pem = |key: &ClusterSecret| {
        let certificate =
            authority(key, KeyKind::Cluster).self_signed(&key.signing_key(KeyKind::Cluster)?)?;
        Ok(certificate.pem())
    };
    keys.keys().map(pem).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use rustls::client::danger::ServerCertVerifier as _;
    use rustls::pki_types::ServerName;
    use rustls::server::danger::ClientCertVerifier as _;

    fn issued(keys: &KeyRing, kind: KeyKind) -> IssuedTls {
        let keys = keys.derive(kind).unwrap();
        IssuedTls::new(&keys, OwnCertificate::Internal(kind), UnixTime::now()).unwrap()
    }

    fn accepts(verifier: &CertificateVerifier, peer: &IssuedTls) -> bool {
        let chain = &peer.identity.as_ref().unwrap().cert;
        let verified = verifier.verify_client_cert(&chain[0], &chain[1..], UnixTime::now());
        verified.is_ok()
    }

    #[test]
    fn peers_need_one_key_in_common_and_a_worker_is_no_coordinator() {
        let (old, new) = (KeyRing::generate().unwrap(), KeyRing::generate().unwrap());
        let rings = [old.clone(), old.merged(&new), new.merged(&old), new];
        let kinds = [KeyKind::Cluster, KeyKind::Worker];
        let processes = Vec::from_iter(rings.iter().flat_map(|ring| kinds.map(|kind| (ring, kind))));
        for (own_keys, own_kind) in &processes {
            let own = issued(own_keys, *own_kind);
            for (keys, kind) in &processes {
                let (peer, is_related) = (issued(keys, *kind), keys.only(&own_keys.ids()).is_some());
                assert_eq!(accepts(&own.peers, &peer), is_related);
                assert_eq!(
                    accepts(&own.coordinators, &peer),
                    is_related && *kind == KeyKind::Cluster
                );
            }
        }
        let worker = old.derive(KeyKind::Worker).unwrap();
        assert!(
            IssuedTls::new(
                &worker,
                OwnCertificate::Internal(KeyKind::Cluster),
                UnixTime::now()
            )
            .is_err()
        );
    }

    #[test]
    fn a_rest_certificate_is_renewed_before_a_token_s_holder_refuses_it() {
        let keys = KeyRing::generate().unwrap();
        let on = |day: u32| UnixTime::since_unix_epoch(DAY * (20_000 + day));
        let token = keys.derive(KeyKind::ReadOnly).unwrap();
        let client = IssuedTls::new(&token, OwnCertificate::None, on(0)).unwrap();
        let is_trusted = |server: &IssuedTls, day| {
            let (certificate, name) = (
                &server.identity.as_ref().unwrap().cert[0],
                ServerName::try_from("a"),
            );
            let verified = client
                .peers
                .verify_server_cert(certificate, &[], &name.unwrap(), &[], on(day));
            verified.is_ok()
        };
        let first = IssuedTls::new(&keys, OwnCertificate::Rest(vec!["b".to_owned()]), on(0)).unwrap();
        assert!(is_trusted(&first, 179) && !is_trusted(&first, 181));
        assert!(!accepts(&issued(&keys, KeyKind::Cluster).peers, &first));
        assert!(first.renewed(&keys, on(29)).unwrap().is_none());
        assert!(is_trusted(&first.renewed(&keys, on(31)).unwrap().unwrap(), 181));
    }
}
