//! The `sslmode` of a connection, and its certificates.

use crate::{Error, JdbcErrorKind};
use holdfast_runtime::tls::{ServerCheck, client, keystore};
use rustls::crypto::ring;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use rustls::{CertificateError, ClientConfig};

/// PostgreSQL's `sslmode`, from the weakest to the strongest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Mode {
    Disable,
    Prefer,
    Require,
    VerifyCa,
    VerifyFull,
}

#[derive(Clone)]
pub(crate) struct TlsSettings {
    pub mode: Mode,
    /// The file of trusted certificates; without it those of the machine count.
    pub authorities: Option<String>,
    /// The files of the client's certificate and key.
    pub identity: Option<(String, String)>,
}

fn tls_error(what: &str, why: impl std::fmt::Display) -> Error {
    Error::new(
        JdbcErrorKind::Refused,
        format!("cannot use {what} for TLS: {why}"),
    )
}

/// The remedy for a failed handshake, to be appended to its error.
pub(crate) fn advice(error: &rustls::Error) -> &'static str {
    use CertificateError::{BadSignature, NotValidForName, NotValidForNameContext, Other, UnknownIssuer};
    match error {
        rustls::Error::InvalidCertificate(UnknownIssuer | BadSignature) => {
            "; name the certificate of the server's authority in the URL's parameter sslrootcert"
        }
        rustls::Error::InvalidCertificate(NotValidForName | NotValidForNameContext { .. }) => {
            "; connect by a name that the server's certificate has, or add the host to its subjectAltName"
        }
        rustls::Error::InvalidCertificate(Other(_)) => {
            "; issue the server's certificate with the extensions basicConstraints=CA:FALSE and subjectAltName"
        }
        _ => "",
    }
}

pub(crate) fn read(path: &str) -> Result<Vec<u8>, Error> {
    keystore::read(path).map_err(|e| tls_error(path, e))
}

fn certificates(path: &str) -> Result<Vec<CertificateDer<'static>>, Error> {
    let found: Option<Vec<_>> = CertificateDer::pem_slice_iter(&read(path)?)
        .map(Result::ok)
        .collect();
    found
        .filter(|found| !found.is_empty())
        .ok_or_else(|| tls_error(path, "it contains no PEM certificates"))
}

impl TlsSettings {
    /// Runs `read` off the IO pool: the certificate files may be on a slow mount.
    pub(crate) async fn load<T: Send + 'static>(
        &self,
        read: fn(&Self) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let settings = self.clone();
        let loaded = holdfast_runtime::blocking(move || read(&settings)).await;
        loaded.map_err(|e| tls_error("the certificates", e))?
    }

    /// The trusted certificates; none if the mode checks nothing.
    pub(crate) fn trusted(&self) -> Result<Vec<CertificateDer<'static>>, Error> {
        match &self.authorities {
            _ if self.mode < Mode::VerifyCa => Ok(Vec::new()),
            Some(path) => certificates(path),
            None => Ok(client::system_roots()),
        }
    }

    pub(crate) fn config(&self) -> Result<ClientConfig, Error> {
        let check = match self.mode {
            Mode::Disable | Mode::Prefer | Mode::Require => ServerCheck::Nothing,
            Mode::VerifyCa => ServerCheck::Chain,
            Mode::VerifyFull => ServerCheck::ChainAndHost,
        };
        let trusted = self.trusted()?;
        let identity = self.identity.as_ref().map(|(chain, key)| identity(chain, key));
        client::config(check, trusted, identity.transpose()?)
            .map_err(|e| tls_error("the protocol versions", e))
    }
}

fn identity(chain_path: &str, key_path: &str) -> Result<CertifiedKey, Error> {
    // PostgreSQL's driver wants keys as DER, so its users have them that way.
    let bytes = read(key_path)?;
    let key = PrivateKeyDer::from_pem_slice(&bytes).or_else(|_| PrivateKeyDer::try_from(bytes));
    let key = key.map_err(|_| tls_error(key_path, "it contains no unencrypted private key"))?;
    let key = ring::sign::any_supported_type(&key).map_err(|e| tls_error(key_path, e))?;
    let identity = CertifiedKey::new(certificates(chain_path)?, key);
    // The other errors are those of a certificate of version 1, which the server may well accept.
    match identity.keys_match() {
        Err(error @ rustls::Error::InconsistentKeys(rustls::InconsistentKeys::KeyMismatch)) => {
            Err(tls_error(key_path, error))
        }
        _ => Ok(identity),
    }
}
