//! Certificates for servers on loopback: a throw-away authority and one certificate that it signed.

use std::path::{Path, PathBuf};

use rcgen::{
    BasicConstraints, CertificateParams, DnType, GeneralSubtree, IsCa, Issuer, KeyPair, NameConstraints,
};

/// PEM files, in the folder of the server that uses them.
#[derive(Clone, Debug)]
pub struct Certificates {
    /// The CA certificate that a client must trust.
    pub authority: PathBuf,
    pub certificate: PathBuf,
    pub key: PathBuf,
}

impl Certificates {
    /// Creates an authority, and a certificate for `localhost` and `127.0.0.1`.
    pub fn create(folder: &Path) -> Self {
        let authority = Issued::authority("redfence test authority", &[]);
        Self::write(folder, &authority, &authority.sign("server", &["localhost", "127.0.0.1"]))
    }

    /// Writes the PEM files. For a self-signed certificate, pass it as both `authority` and `server`.
    pub fn write(folder: &Path, authority: &Issued, server: &Issued) -> Self {
        let file = |name: &str, pem: String| {
            let path = folder.join(name);
            std::fs::write(&path, pem).expect("a certificate can be written");
            path
        };
        Self {
            authority: file("authority.pem", authority.pem.clone()),
            certificate: file("certificate.pem", server.pem.clone()),
            key: file("key.pem", server.issuer.key().serialize_pem()),
        }
    }

    /// The client's settings for `redis::Client::build_with_tls`.
    pub fn for_client(&self) -> redis::TlsCertificates {
        let root = std::fs::read(&self.authority).expect("the authority can be read");
        redis::TlsCertificates { client_tls: None, root_cert: Some(root) }
    }
}

/// A certificate with its key.
#[derive(Debug)]
pub struct Issued {
    pub der: Vec<u8>,
    pem: String,
    issuer: Issuer<'static, KeyPair>,
}

impl Issued {
    /// Self-signed and marked `CA:TRUE`, as `openssl req -x509` makes it.
    pub fn authority(name: &str, alt_names: &[&str]) -> Self {
        Self::new(name, alt_names, None, |_| {})
    }

    /// An authority that may sign only for this domain.
    pub fn authority_for(domain: &str) -> Self {
        let permitted_subtrees = vec![GeneralSubtree::DnsName(domain.to_owned())];
        let constraints = NameConstraints { permitted_subtrees, excluded_subtrees: Vec::new() };
        Self::new(domain, &[], None, |params| params.name_constraints = Some(constraints))
    }

    /// Self-signed, and no longer valid.
    pub fn expired(name: &str) -> Self {
        Self::new(name, &[], None, |params| params.not_after = rcgen::date_time_ymd(2001, 1, 1))
    }

    /// A certificate for a server or a client.
    pub fn sign(&self, name: &str, alt_names: &[&str]) -> Self {
        Self::new(name, alt_names, Some(self), |_| {})
    }

    /// The private key in PKCS #8.
    pub fn key_der(&self) -> Vec<u8> {
        self.issuer.key().serialize_der()
    }

    fn new(
        name: &str,
        alt_names: &[&str],
        signer: Option<&Self>,
        adjust: impl FnOnce(&mut CertificateParams),
    ) -> Self {
        let alt_names: Vec<_> = alt_names.iter().map(ToString::to_string).collect();
        let mut params = CertificateParams::new(alt_names).expect("valid names");
        params.distinguished_name.push(DnType::CommonName, name);
        if signer.is_none() {
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        }
        adjust(&mut params);
        let key = KeyPair::generate().expect("a key");
        let signed =
            signer.map_or_else(|| params.self_signed(&key), |signer| params.signed_by(&key, &signer.issuer));
        let signed = signed.expect("a certificate");
        Self { der: signed.der().to_vec(), pem: signed.pem(), issuer: Issuer::new(params, key) }
    }
}
