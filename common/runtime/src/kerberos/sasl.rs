//! Both sides of SASL's mechanism `GSSAPI` (RFC 4752). It only authenticates: Kafka and ZooKeeper encrypt with TLS.
//!
//! 1. The client sends its ticket.
//! 2. If the client asks for it, the server proves that it has the key, and the client answers with an empty token.
//! 3. The server offers its security layers, and the client chooses one. Both messages are signed.

use super::gssapi::{GssContext, GssError, GssName};
use super::{KerberosError, KerberosLogin};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The bit of the layer "no protection", and three bytes for a message size that it does not need.
const NO_SECURITY_LAYER: [u8; 4] = [1, 0, 0, 0];

/// The generation of each login's ticket cache. Its lock lets one connection at a time wait for the KDC: the others then
/// find the tickets in the cache, and an outage occupies one thread.
static GENERATIONS: Mutex<BTreeMap<KerberosLogin, Arc<tokio::sync::Mutex<u64>>>> =
    Mutex::new(BTreeMap::new());

/// Checks the peer's offer or choice of security layers.
fn check_layers(message: &[u8]) -> Result<(), GssError> {
    match message {
        [layers, _, _, _, ..] if layers & NO_SECURITY_LAYER[0] != 0 => Ok(()),
        _ => Err(GssError::Rejected(
            "the peer requires a SASL security layer; use the quality of protection 'auth', and TLS for encryption".to_owned(),
        )),
    }
}

/// What the client expects from the server next.
enum GssapiClientPhase {
    Proof,
    Offer,
    Outcome,
}

/// The client's side of one authentication.
pub struct GssapiClient {
    context: GssContext,
    server: GssName,
    phase: GssapiClientPhase,
    login: String,
    peer: String,
}

impl GssapiClient {
    /// Gets a ticket for `service/host`, and returns the first token. `address` is `host:port`.
    ///
    /// # Errors
    /// If the login fails, or the KDC issues no ticket for the service.
    pub async fn start(
        login: &KerberosLogin,
        service: &str,
        address: &str,
    ) -> Result<(Self, Vec<u8>), KerberosError> {
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        let host = host.trim_matches(['[', ']']).to_owned();
        let service = service.to_owned();
        let login = login.clone();
        let generation = Arc::clone(GENERATIONS.lock().entry(login.clone()).or_default());
        let mut generation = generation.lock_owned().await;
        crate::blocking(move || Self::first_step(&login, &service, &host, &mut generation)).await?
    }

    fn first_step(
        login: &KerberosLogin,
        service: &str,
        host: &str,
        generation: &mut u64,
    ) -> Result<(Self, Vec<u8>), KerberosError> {
        let peer = format!("the service {service}/{host}");
        let failed = |source| KerberosError::Authentication {
            login: login.to_string(),
            peer: peer.clone(),
            source,
        };
        let mut context = GssContext::new(login.ticket(generation)?).map_err(failed)?;
        let server = GssName::service(service, host).map_err(failed)?;
        let (token, _) = context.initiate(&server, &[]).map_err(failed)?;
        let client = Self {
            context,
            server,
            phase: GssapiClientPhase::Proof,
            login: login.to_string(),
            peer,
        };
        Ok((client, token))
    }

    /// Takes the server's answer to the last token, and returns the next one. `None` ends a successful authentication.
    ///
    /// # Errors
    /// If the server does not prove its identity, or requires a security layer.
    pub fn respond(&mut self, answer: &[u8]) -> Result<Option<Vec<u8>>, KerberosError> {
        self.step(answer).map_err(|source| KerberosError::Authentication {
            login: self.login.clone(),
            peer: self.peer.clone(),
            source,
        })
    }

    fn step(&mut self, answer: &[u8]) -> Result<Option<Vec<u8>>, GssError> {
        match self.phase {
            GssapiClientPhase::Proof if answer.is_empty() => Err(GssError::Rejected(
                "the server does not accept Kerberos".to_owned(),
            )),
            GssapiClientPhase::Proof => {
                let (token, _) = self.context.initiate(&self.server, answer)?;
                self.phase = GssapiClientPhase::Offer;
                Ok(Some(token))
            }
            GssapiClientPhase::Offer => {
                check_layers(&self.context.verify(answer)?)?;
                self.phase = GssapiClientPhase::Outcome;
                self.context.wrap(&NO_SECURITY_LAYER).map(Some)
            }
            GssapiClientPhase::Outcome => Ok(None),
        }
    }
}

/// The server's side of one authentication, after a valid ticket.
pub struct GssapiServer {
    context: GssContext,
    principal: String,
    has_offered: bool,
}

/// What a server does with a client's token.
pub enum GssapiServerStep {
    /// It sends these bytes, and gives the client's next token to this state.
    Challenge(Vec<u8>, GssapiServer),
    /// The client is this principal.
    Authenticated(String),
}

impl GssapiServer {
    /// Takes a client's token. `state` is `None` for the first one, which reads the keytab and writes to the library's
    /// replay cache. It never contacts the KDC.
    ///
    /// # Errors
    /// If the token is invalid, or the keytab does not have its key.
    pub fn step(
        login: &KerberosLogin,
        state: Option<Self>,
        token: &[u8],
    ) -> Result<GssapiServerStep, KerberosError> {
        let peer = state
            .as_ref()
            .map_or_else(|| "a client".to_owned(), |state| format!("'{}'", state.principal));
        let step = match state {
            None => GssContext::new(login.keys(true)?).and_then(|context| Self::accept(context, token)),
            Some(state) if state.has_offered => state.finish(token),
            Some(state) => state.offer(),
        };
        step.map_err(|source| KerberosError::Authentication {
            login: login.to_string(),
            peer,
            source,
        })
    }

    fn accept(mut context: GssContext, ticket: &[u8]) -> Result<GssapiServerStep, GssError> {
        let (proof, principal) = context.accept(ticket)?;
        let state = Self {
            context,
            principal,
            has_offered: false,
        };
        // ZooKeeper's Java client asks for no proof.
        match proof.is_empty() {
            true => state.offer(),
            false => Ok(GssapiServerStep::Challenge(proof, state)),
        }
    }

    fn offer(mut self) -> Result<GssapiServerStep, GssError> {
        self.has_offered = true;
        let offer = self.context.wrap(&NO_SECURITY_LAYER)?;
        Ok(GssapiServerStep::Challenge(offer, self))
    }

    /// The choice may end with a name to act as. It is ignored: a client is always its own principal.
    fn finish(mut self, choice: &[u8]) -> Result<GssapiServerStep, GssError> {
        check_layers(&self.context.verify(choice)?)?;
        Ok(GssapiServerStep::Authenticated(self.principal))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_must_accept_messages_without_a_security_layer() {
        for accepted in [&[1, 0, 0, 0][..], &[7, 1, 0, 0], b"\x01\0\0\0alice"] {
            assert_eq!(check_layers(accepted), Ok(()), "{accepted:?}");
        }
        for rejected in [&[4, 1, 0, 0][..], &[1, 0, 0], &[]] {
            assert!(check_layers(rejected).is_err(), "{rejected:?}");
        }
    }
}
