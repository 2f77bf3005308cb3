//! Revocation of client certificates, for the listeners of servers and nodes.
//!
//! The check follows the TLS handshake instead of being part of it, because a resumed session skips the verifier and
//! an open connection never meets it again.

use std::{
    collections::BTreeSet,
    io,
    pin::Pin,
    task::{Context, Poll},
};

use parking_lot::{Mutex, MutexGuard};
use rustls::pki_types::{CertificateDer, pem::PemObject};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    sync::oneshot,
};
use x509_parser::{certificate::X509Certificate, parse_x509_certificate};

/// Which of the certificates that TLS has verified are still accepted. The default accepts all.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ClientPolicy {
    issuers: Vec<CertificateDer<'static>>,
    revoked: BTreeSet<String>,
}

impl ClientPolicy {
    /// `issuers` is a PEM bundle, or empty for any issuer. `revoked` holds [`serial`] numbers.
    pub fn new(issuers: &str, revoked: BTreeSet<String>) -> ClientPolicy {
        // An unreadable entry becomes one that matches nothing.
        let issuers = CertificateDer::pem_slice_iter(issuers.as_bytes());
        ClientPolicy { issuers: issuers.map(|der| der.unwrap_or_else(|_| Vec::new().into())).collect(), revoked }
    }

    pub fn accepts(&self, der: &[u8]) -> bool {
        let is_unrevoked = || parse_x509_certificate(der).is_ok_and(|(_, it)| !self.revoked.contains(&serial(&it)));
        (self.revoked.is_empty() || is_unrevoked())
            && (self.issuers.is_empty() || self.issuers.iter().any(|issuer| is_issued_by(der, issuer)))
    }
}

/// The serial number in lowercase hexadecimal, without leading zero bytes.
///
/// A fingerprint cannot identify a revoked certificate: its holder can turn an ECDSA signature into another valid one.
pub fn serial(certificate: &X509Certificate<'_>) -> String {
    let digits = certificate.serial.to_str_radix(16);
    "0".repeat(digits.len() % 2) + &digits
}

/// Whether a certificate bears the signature of a CA. Both are DER.
pub fn is_issued_by(certificate: &[u8], ca: &[u8]) -> bool {
    let (Ok((_, certificate)), Ok((_, ca))) = (parse_x509_certificate(certificate), parse_x509_certificate(ca)) else {
        return false;
    };
    certificate.verify_signature(Some(ca.public_key())).is_ok()
}

/// Resolves when a connection must be closed.
pub type Revocation = oneshot::Receiver<()>;

/// The open connections that have a client certificate.
#[derive(Default)]
pub struct ClientSessions(Mutex<Sessions>);

#[derive(Default)]
struct Sessions {
    policy: ClientPolicy,
    // Invariant: the policy accepts every certificate here. Dropping a sender closes its connection.
    open: Vec<(Vec<u8>, oneshot::Sender<()>)>,
}

impl ClientSessions {
    /// Registers a connection. Returns `None` if its certificate is no longer accepted.
    pub fn admit(&self, der: &[u8]) -> Option<Revocation> {
        let Sessions { policy, open } = &mut *self.lock();
        if !policy.accepts(der) {
            return None;
        }
        if open.len() == open.capacity() {
            open.retain(|(_, connection)| !connection.is_closed());
            // Otherwise a nearly full list would be scanned for every connection.
            open.reserve(open.len());
        }
        let (sender, receiver) = oneshot::channel();
        open.push((der.to_vec(), sender));
        Some(receiver)
    }

    /// Replaces the policy, and closes the connections that it does not accept.
    pub fn enforce(&self, policy: ClientPolicy) {
        let mut sessions = self.lock();
        if sessions.policy != policy {
            sessions.open.retain(|(der, connection)| !connection.is_closed() && policy.accepts(der));
            sessions.policy = policy;
        }
    }

    fn lock(&self) -> MutexGuard<'_, Sessions> {
        self.0.lock()
    }
}

/// A stream that fails after a revocation. It stays in effect when the connection is upgraded, as for exec.
pub struct Revocable<S> {
    stream: S,
    revocation: Option<Revocation>,
}

impl<S> Revocable<S> {
    pub fn new(stream: S, revocation: Option<Revocation>) -> Revocable<S> {
        Revocable { stream, revocation }
    }

    pub fn get_ref(&self) -> &S {
        &self.stream
    }

    fn checked(&mut self, cx: &mut Context<'_>) -> io::Result<Pin<&mut S>>
    where
        S: Unpin,
    {
        if self.revocation.as_mut().is_some_and(|it| it.is_terminated() || Pin::new(it).poll(cx).is_ready()) {
            return Err(io::Error::new(io::ErrorKind::ConnectionAborted, "the client certificate was revoked"));
        }
        Ok(Pin::new(&mut self.stream))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Revocable<S> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.get_mut().checked(cx)?.poll_read(cx, buf)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Revocable<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.get_mut().checked(cx)?.poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.get_mut().checked(cx)?.poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().checked(cx)?.poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().checked(cx)?.poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, CertifiedIssuer, KeyPair, SerialNumber};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    fn ca() -> CertifiedIssuer<'static, KeyPair> {
        CertifiedIssuer::self_signed(CertificateParams::default(), KeyPair::generate().unwrap()).unwrap()
    }

    fn leaf(ca: &CertifiedIssuer<'static, KeyPair>, serial: u8) -> Vec<u8> {
        let mut params = CertificateParams::default();
        params.serial_number = Some(SerialNumber::from_slice(&[serial]));
        params.signed_by(&KeyPair::generate().unwrap(), ca).unwrap().der().to_vec()
    }

    #[test]
    fn policy_checks_serial_and_signature() {
        let (trusted, same_name) = (ca(), ca());
        let policy = ClientPolicy::new(&trusted.pem(), ["0a".to_owned(), "ff".to_owned()].into());
        assert!(policy.accepts(&leaf(&trusted, 1)));
        for der in [leaf(&trusted, 10), leaf(&trusted, 255), leaf(&same_name, 1), b"nonsense".to_vec()] {
            assert!(!policy.accepts(&der));
        }
    }

    #[tokio::test]
    async fn revocation_fails_only_the_streams_of_its_certificate() {
        let (ca, sessions) = (ca(), ClientSessions::default());
        let (first, second) = tokio::io::duplex(8);
        let mut revoked = Revocable::new(first, sessions.admit(&leaf(&ca, 1)));
        let mut kept = Revocable::new(second, sessions.admit(&leaf(&ca, 2)));
        let revoke = async { sessions.enforce(ClientPolicy::new("", ["01".to_owned()].into())) };
        let (read, ()) = tokio::join!(revoked.read_u8(), revoke);
        assert!(read.is_err() && revoked.write_u8(0).await.is_err());
        assert!(kept.write_u8(0).await.is_ok());
        assert!(sessions.admit(&leaf(&ca, 1)).is_none());
    }
}
