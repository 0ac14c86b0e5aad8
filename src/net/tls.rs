//! TLS 1.3 as libp2p specifies it, but with AES on processors that have instructions for it.
//!
//! libp2p's own configuration always prefers ChaCha20, which takes a third of the processor time of
//! a large transfer. This one negotiates with it: the certificates are the same, and are checked by
//! the same code ([`tls::certificate`]).

use std::io;
use std::sync::Arc;

use futures::{AsyncRead, AsyncWrite};
use futures_rustls::rustls::client::danger::{
    HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier,
};
use futures_rustls::rustls::crypto::{CryptoProvider, aws_lc_rs};
use futures_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use futures_rustls::rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use futures_rustls::rustls::sign::{CertifiedKey, SingleCertAndKey};
use futures_rustls::rustls::version::TLS13;
use futures_rustls::rustls::{
    CipherSuite, ClientConfig, CommonState, DigitallySignedStruct, DistinguishedName, Error,
    PeerIncompatible, ServerConfig, SignatureScheme,
};
use futures_rustls::{TlsAcceptor, TlsConnector};
use libp2p::identity::Keypair;
use libp2p::{PeerId, tls};

use crate::model::order::Order as _;

/// The protocol that both sides name in the handshake.
const ALPN: &[u8] = b"libp2p";

/// Both ends of TLS for one identity.
#[derive(Clone)]
pub(super) struct Tls {
    acceptor: TlsAcceptor,
    connector: TlsConnector,
}

impl Tls {
    /// Creates a certificate for an identity.
    pub(super) fn new(keypair: &Keypair) -> anyhow::Result<Self> {
        let provider = Arc::new(provider(has_aes()));
        let (certificate, key) = tls::certificate::generate(keypair)?;
        // Not checked against its key here: rustls does not know libp2p's extension.
        let key = provider.key_provider.load_private_key(key)?;
        let certificate = SingleCertAndKey::from(CertifiedKey::new(vec![certificate], key));
        let certificate = Arc::new(certificate);
        let client = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&[&TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(PeerCertificate));
        let server = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])?
            .with_client_cert_verifier(Arc::new(PeerCertificate));
        let mut client = client.with_client_cert_resolver(Arc::clone(&certificate) as _);
        let mut server = server.with_cert_resolver(certificate);
        client.alpn_protocols = vec![ALPN.to_vec()];
        server.alpn_protocols = vec![ALPN.to_vec()];
        Ok(Self { acceptor: Arc::new(server).into(), connector: Arc::new(client).into() })
    }

    /// Accepts a connection. Returns who is on the other side.
    pub(super) async fn accept<C: AsyncRead + AsyncWrite + Unpin>(
        self,
        socket: C,
    ) -> Result<(PeerId, tls::TlsStream<C>), tls::UpgradeError> {
        let accepted = self.acceptor.accept(socket).await;
        let stream = accepted.map_err(tls::UpgradeError::ServerUpgrade)?;
        Ok((peer(stream.get_ref().1)?, stream.into()))
    }

    /// Opens a connection. Returns who is on the other side.
    pub(super) async fn connect<C: AsyncRead + AsyncWrite + Unpin>(
        self,
        socket: C,
    ) -> Result<(PeerId, tls::TlsStream<C>), tls::UpgradeError> {
        let connected = self.connector.connect(nobody(), socket).await;
        let stream = connected.map_err(tls::UpgradeError::ClientUpgrade)?;
        Ok((peer(stream.get_ref().1)?, stream.into()))
    }
}

/// The cryptography. Without instructions for AES, ChaCha20 is faster.
fn provider(has_aes: bool) -> CryptoProvider {
    let mut provider = aws_lc_rs::default_provider();
    provider.cipher_suites.order_by_key(|suite| {
        let is_chacha = suite.suite() == CipherSuite::TLS13_CHACHA20_POLY1305_SHA256;
        is_chacha == has_aes
    });
    provider
}

fn has_aes() -> bool {
    #[cfg(target_arch = "x86_64")]
    return std::arch::is_x86_feature_detected!("aes");
    #[cfg(target_arch = "aarch64")]
    return std::arch::is_aarch64_feature_detected!("aes");
    #[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
    return false;
}

/// The name of each server. An address is not sent to the other side.
fn nobody() -> ServerName<'static> {
    ServerName::IpAddress(std::net::Ipv4Addr::UNSPECIFIED.into())
}

/// The peer that the certificate of a connection belongs to.
fn peer(connection: &CommonState) -> Result<PeerId, tls::UpgradeError> {
    match connection.peer_certificates() {
        Some([certificate]) => Ok(tls::certificate::parse(certificate)?.peer_id()),
        // Cannot happen: `PeerCertificate` accepts exactly one.
        _ => Err(tls::UpgradeError::ServerUpgrade(io::ErrorKind::InvalidData.into())),
    }
}

/// Checks that a peer has sent one certificate, that it is signed by the peer's identity, and that
/// the peer has the key of the certificate. The identity itself is checked by libp2p, which knows
/// whom it has dialed, and by [`admission`](super::admission).
#[derive(Debug)]
struct PeerCertificate;

impl ServerCertVerifier for PeerCertificate {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if !others.is_empty() {
            return Err(Error::General("a libp2p peer has exactly one certificate".into()));
        }
        tls::certificate::parse(certificate)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(PeerIncompatible::Tls12NotOffered.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let certificate = tls::certificate::parse(certificate)?;
        certificate.verify_signature(signed.scheme, message, signed.signature())?;
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![
            SignatureScheme::ECDSA_NISTP256_SHA256,
            SignatureScheme::ECDSA_NISTP384_SHA384,
            SignatureScheme::ED25519,
        ]
    }
}

/// Both sides prove themselves in the same way.
impl ClientCertVerifier for PeerCertificate {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.verify_server_cert(certificate, others, &nobody(), &[], now)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        ServerCertVerifier::verify_tls12_signature(self, message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        ServerCertVerifier::verify_tls13_signature(self, message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        ServerCertVerifier::supported_verify_schemes(self)
    }
}

#[cfg(test)]
mod tests {
    use libp2p::core::upgrade::{InboundConnectionUpgrade as _, OutboundConnectionUpgrade as _};
    use tokio_util::compat::{Compat, TokioAsyncReadCompatExt as _};

    use super::*;

    fn sockets() -> [Compat<tokio::io::DuplexStream>; 2] {
        let (near, far) = tokio::io::duplex(1 << 16);
        [near.compat(), far.compat()]
    }

    fn suite<C>(stream: &tls::TlsStream<C>) -> Option<CipherSuite> {
        Some(stream.get_ref().1.negotiated_cipher_suite()?.suite())
    }

    #[tokio::test]
    async fn both_sides_know_each_other() {
        let keys = [(); 2].map(|()| Keypair::generate_ed25519());
        let [near, far] = keys.each_ref().map(|key| Tls::new(key).unwrap());
        let [dials, listens] = sockets();
        let ((dialed, stream), (accepted, _)) =
            tokio::try_join!(near.connect(dials), far.accept(listens)).unwrap();
        assert_eq!([accepted, dialed], keys.map(|key| key.public().to_peer_id()));
        let is_chacha = suite(&stream) == Some(CipherSuite::TLS13_CHACHA20_POLY1305_SHA256);
        assert_ne!(is_chacha, has_aes());
    }

    /// Nodes of earlier versions use libp2p's own configuration.
    #[tokio::test]
    async fn it_understands_the_configuration_of_libp2p() {
        let key = Keypair::generate_ed25519();
        let peer = key.public().to_peer_id();
        let (here, there) = (Tls::new(&key).unwrap(), tls::Config::new(&key).unwrap());
        let [dials, listens] = sockets();
        let accepts = there.clone().upgrade_inbound(listens, "");
        let ((dialed, _), (accepted, _)) =
            tokio::try_join!(here.clone().connect(dials), accepts).unwrap();
        assert_eq!([dialed, accepted], [peer; 2]);
        let [dials, listens] = sockets();
        let connects = there.upgrade_outbound(dials, "");
        let ((dialed, _), (accepted, _)) =
            tokio::try_join!(connects, here.accept(listens)).unwrap();
        assert_eq!([dialed, accepted], [peer; 2]);
    }

    /// Who has only the certificate of another node cannot speak for it.
    #[tokio::test]
    async fn a_certificate_without_its_key_is_refused() {
        let [victim, liar] = [(); 2].map(|()| Keypair::generate_ed25519());
        let (certificate, _) = tls::certificate::generate(&victim).unwrap();
        let (_, key) = tls::certificate::generate(&liar).unwrap();
        let signer = aws_lc_rs::sign::any_ecdsa_type(&key).unwrap();
        let stolen = CertifiedKey::new(vec![certificate], signer);
        let stolen = Arc::new(SingleCertAndKey::from(stolen));
        let versions = &[&TLS13];
        let mut server = ServerConfig::builder_with_provider(Arc::new(provider(true)))
            .with_protocol_versions(versions)
            .unwrap()
            .with_client_cert_verifier(Arc::new(PeerCertificate))
            .with_cert_resolver(Arc::clone(&stolen) as _);
        server.alpn_protocols = vec![ALPN.to_vec()];
        let [dials, listens] = sockets();
        let here = Tls::new(&victim).unwrap();
        let accepts = TlsAcceptor::from(Arc::new(server)).accept(listens);
        let (connected, accepted) = tokio::join!(here.clone().connect(dials), accepts);
        assert!(connected.is_err() && accepted.is_err());

        let mut client = ClientConfig::builder_with_provider(Arc::new(provider(true)))
            .with_protocol_versions(versions)
            .unwrap()
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(PeerCertificate))
            .with_client_cert_resolver(stolen);
        client.alpn_protocols = vec![ALPN.to_vec()];
        let [dials, listens] = sockets();
        let connects = TlsConnector::from(Arc::new(client)).connect(nobody(), dials);
        let (_, accepted) = tokio::join!(connects, here.accept(listens));
        assert!(accepted.is_err());
    }
}
