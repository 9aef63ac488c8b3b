//! The requests that add an identity to a connection: `addAuth` and SASL.

use super::ServerContext;
use super::connection::{ClientConnection, identity};
use crate::sasl;
use bytes::Bytes;
use holdfast_proto::zookeeper as pb;
use holdfast_runtime::kerberos::GssapiServer;
use holdfast_tree::acl;
use holdfast_tree::wire::{self, ErrorCode, Reply, ReplyResult};

/// Every write carries its connection's identities into the log, and every ACL check looks up each of them.
const IDENTITIES_MAX: usize = 32;
const IDENTITY_BYTES_MAX: usize = 512;

/// How far a connection's SASL exchange is.
pub(super) enum SaslPhase {
    Idle,
    /// The challenge of DIGEST-MD5 with this nonce is not answered yet.
    Digest(String),
    /// The client's next token continues its Kerberos login.
    Kerberos(GssapiServer),
    /// Its Kerberos token is being verified.
    Verifying,
}

impl ServerContext {
    /// A wrong `digest` password is not an error: it only gives an identity that no ACL names.
    pub(super) fn add_auth(
        &mut self,
        connection: &mut ClientConnection,
        xid: i32,
        scheme: &str,
        credentials: &[u8],
    ) {
        let is_accepted = match scheme {
            "digest" => {
                let digest = acl::digest_identity(credentials);
                let super_digest = self.settings.super_digest.as_ref();
                let is_super = super_digest
                    .is_some_and(|known| sasl::is_same_secret(known.as_bytes(), digest.id.as_bytes()));
                (!is_super || add_identity(connection, identity("super", String::new())))
                    && add_identity(connection, digest)
            }
            "ip" | "x509" => connection.has_identity(scheme),
            _ => false,
        };
        if is_accepted {
            return self.reply_to_login(connection, xid, &Ok(Reply::Empty));
        }
        self.reply_to_login(connection, xid, &Err(ErrorCode::AuthFailed));
        let scheme: String = scheme.chars().take(32).collect();
        self.refuse(
            connection,
            format_args!("authentication with the scheme {scheme:?} has failed"),
        );
    }

    pub(super) fn continue_sasl(&mut self, connection: &mut ClientConnection, xid: i32, token: &[u8]) {
        // As a ZooKeeper without a JAAS file answers. The Java client then reports AuthFailed.
        if self.settings.sasl_users.is_empty() && self.settings.kerberos.is_none() {
            if self.may_warn() {
                tracing::warn!(client = %connection.address, "a ZooKeeper client asks for SASL; set 'zookeeper.sasl.jaas-file'");
            }
            return self.reply_to_login(connection, xid, &Ok(Reply::Token(None)));
        }
        let answer = match std::mem::replace(&mut connection.sasl, SaslPhase::Idle) {
            SaslPhase::Idle | SaslPhase::Verifying if token.is_empty() => {
                let nonce = format!("{:032x}", self.random.next_u128());
                let challenge = sasl::challenge(&nonce);
                connection.sasl = SaslPhase::Digest(nonce);
                Some(challenge)
            }
            // Only Kerberos begins with a token.
            SaslPhase::Idle | SaslPhase::Verifying => {
                return self.queue_kerberos_token(connection, xid, None, token);
            }
            SaslPhase::Kerberos(state) => {
                return self.queue_kerberos_token(connection, xid, Some(state), token);
            }
            SaslPhase::Digest(nonce) => sasl::verify(&self.settings.sasl_users, &nonce, token)
                .filter(|login| add_identity(connection, identity("sasl", login.user.clone())))
                .map(|login| login.answer),
        };
        match answer {
            Some(answer) => {
                self.reply_to_login(connection, xid, &Ok(Reply::Token(Some(Bytes::from(answer)))))
            }
            None => self.fail_sasl(connection, xid, "the user or password of DIGEST-MD5 is wrong"),
        }
    }

    /// As in ZooKeeper, these replies carry no zxid.
    pub(super) fn reply_to_login(
        &mut self,
        connection: &mut ClientConnection,
        xid: i32,
        result: &ReplyResult,
    ) {
        wire::encode_reply(xid, 0, result, &mut connection.output.tail);
        self.counters.packets_sent += 1;
    }

    pub(super) fn fail_sasl(&mut self, connection: &mut ClientConnection, xid: i32, reason: &str) {
        let code = match self.settings.requires_sasl {
            true => ErrorCode::SessionClosedRequireSasl,
            false => ErrorCode::AuthFailed,
        };
        wire::encode_sasl_error(xid, code, &mut connection.output.tail);
        self.counters.packets_sent += 1;
        self.refuse(
            connection,
            format_args!("SASL authentication has failed: {reason}"),
        );
    }
}

/// Returns false at a limit.
pub(super) fn add_identity(connection: &mut ClientConnection, identity: pb::Identity) -> bool {
    if connection.identities.contains(&identity) {
        return true;
    }
    let fits = connection.identities.len() < IDENTITIES_MAX && identity.id.len() <= IDENTITY_BYTES_MAX;
    if fits {
        connection.identities.push(identity);
    }
    fits
}
