//! Pairs a client certificate with its key. As with OpenSSL's clients, only the server validates the
//! certificate.

use std::path::Path;

use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use rustls::{Error, InconsistentKeys};
use x509_cert::der::{Decode, Encode};
use x509_cert::{Certificate, TbsCertificate};

use crate::net::crypto;

const MAX_DER_BYTES: u64 = 64 << 10;

/// `key` is in PEM or DER. A chain of one certificate is completed from `authorities`.
pub(super) fn certified(
    mut chain: Vec<CertificateDer<'static>>,
    key: &[u8],
    authorities: Vec<CertificateDer<'static>>,
) -> Result<CertifiedKey, String> {
    let key = crypto::provider()?.key_provider.load_private_key(private_key(key)?).or(Err(
        "the key of the TLS client certificate is damaged or of an unsupported type; use RSA with 2048, 3072 \
         or 4096 bits, ECDSA with P-256 or P-384, or Ed25519",
    ))?;
    if chain.len() == 1 {
        add_intermediates(&mut chain, authorities);
    }
    let identity = CertifiedKey::new(chain, key);
    match keys_match(&identity) {
        Some(true) => Ok(identity),
        Some(false) => Err("the TLS client certificate does not match its key".to_owned()),
        None => Err("the TLS client certificate cannot be read: invalid X.509".to_owned()),
    }
}

/// The contents of a key file in DER, which libpq accepts. A pipe is left unread.
pub(super) fn der_file(path: &Path) -> Option<Vec<u8>> {
    path.metadata().ok().filter(|file| file.is_file() && file.len() <= MAX_DER_BYTES)?;
    std::fs::read(path).ok().filter(|bytes| PrivateKeyDer::try_from(&bytes[..]).is_ok())
}

/// The parsers' errors are not passed on, because they can quote the key.
fn private_key(bytes: &[u8]) -> Result<PrivateKeyDer<'static>, &'static str> {
    match PrivateKeyDer::from_pem_slice(bytes).or_else(|_| bytes.to_vec().try_into()) {
        Ok(key) => Ok(key),
        Err(_) if String::from_utf8_lossy(bytes).contains("ENCRYPTED") => {
            Err("the key of the TLS client certificate is encrypted; decrypt it with `openssl pkey`")
        }
        Err(_) => Err("the key of the TLS client certificate cannot be read: no unencrypted PEM private key"),
    }
}

/// `None` if the certificate is malformed.
fn keys_match(identity: &CertifiedKey) -> Option<bool> {
    match identity.keys_match() {
        Ok(()) | Err(Error::InconsistentKeys(InconsistentKeys::Unknown)) => Some(true),
        Err(Error::InconsistentKeys(_)) => Some(false),
        // rustls parses neither version 1 nor an unknown critical extension.
        Err(_) => {
            let certified = parse(identity.cert.first()?)?.subject_public_key_info().to_der().ok()?;
            Some(identity.key.public_key()?.as_ref() == certified)
        }
    }
}

/// Appends the intermediate certificates, because the server may know only the root.
fn add_intermediates(
    chain: &mut Vec<CertificateDer<'static>>,
    mut authorities: Vec<CertificateDer<'static>>,
) {
    while let Some(last) = chain.last().and_then(parse) {
        let is_issuer = |it: TbsCertificate| it.subject() == last.issuer() && it.subject() != it.issuer();
        let before = chain.len();
        chain.extend(authorities.extract_if(.., |it| parse(it).is_some_and(is_issuer)));
        if chain.len() == before {
            return;
        }
    }
}

fn parse(certificate: &CertificateDer<'_>) -> Option<TbsCertificate> {
    Some(Certificate::from_der(certificate).ok()?.tbs_certificate().clone())
}

#[cfg(test)]
mod tests {
    use redfence_testing::{Certificates, Issued};
    use x509_cert::der::{Any, Tagged};

    use super::*;
    use crate::net::tls::{Client, Tls};

    /// Removes the tagged fields, which are the version and the extensions. The signature is not updated.
    fn as_version_1(certificate: &[u8]) -> Vec<u8> {
        let mut parts = Vec::<Any>::from_der(certificate).unwrap();
        let mut fields: Vec<Any> = parts[0].decode_as().unwrap();
        fields.retain(|field| !field.tag().is_context_specific());
        parts[0] = Any::encode_from(&fields).unwrap();
        let old = parts.to_der().unwrap();
        assert_eq!(Certificate::from_der(&old).unwrap().tbs_certificate().version(), x509_cert::Version::V1);
        old
    }

    #[test]
    fn version_1_is_accepted_only_with_its_own_key() {
        let [own, other] = [(); 2].map(|()| Issued::authority("client", &[]));
        for der in [as_version_1(&own.der), own.der.clone()] {
            let with = |key: &Issued| certified(vec![der.clone().into()], &key.key_der(), Vec::new());
            with(&own).unwrap();
            assert!(with(&other).unwrap_err().contains("does not match"));
        }
    }

    #[test]
    fn concatenated_files_lose_no_certificate_silently() {
        let folder = tempfile::tempdir().unwrap();
        let own = Issued::authority("client", &[]);
        let path = Certificates::write(folder.path(), &own, &own).authority;
        let chain = format!("\u{feff}{}", std::fs::read_to_string(&path).unwrap()).repeat(2);
        std::fs::write(&path, &chain).unwrap();
        let from_file = Tls { authority_file: Some(path), ..Tls::default() }.load().unwrap();
        assert_eq!(from_file.authorities().unwrap().unwrap().len(), 2);
        let one = chain.split('\u{feff}').nth(1).unwrap();
        for joint in ["\n\u{feff}", "\n  ", ""] {
            let pem = format!("{}{joint}{one}", one.trim_end());
            let given = Tls { authority: Some(pem.into_bytes()), ..Tls::default() };
            assert!(given.authorities().unwrap_err().contains("does not start its line"), "{joint:?}");
        }
    }

    #[test]
    fn a_key_file_may_be_der_but_not_encrypted() {
        let (folder, own) = (tempfile::tempdir().unwrap(), Issued::authority("client", &[]));
        let Certificates { authority, certificate, key } = Certificates::write(folder.path(), &own, &own);
        let tls = Tls {
            authority_file: Some(authority),
            identity_files: Some((certificate, key.clone())),
            ..Tls::default()
        };
        let encrypted = std::fs::read_to_string(&key).unwrap().replace("PRIVATE", "ENCRYPTED PRIVATE");
        std::fs::write(&key, encrypted).unwrap();
        assert!(Client::new(&tls).err().unwrap().contains("is encrypted"));
        std::fs::write(&key, own.key_der()).unwrap();
        assert_eq!(Client::new(&tls).err(), None);
    }

    #[test]
    fn the_chain_is_completed_from_the_authorities() {
        let root = Issued::authority("root", &[]);
        let [middle, other] = ["middle", "other"].map(|name| root.sign(name, &[]));
        let own = middle.sign("client", &[]);
        let der = |all: &[&Issued]| Vec::from_iter(all.iter().map(|it| CertificateDer::from(it.der.clone())));
        let identity = certified(der(&[&own]), &own.key_der(), der(&[&root, &other, &middle])).unwrap();
        assert_eq!(identity.cert, der(&[&own, &middle]));
    }
}
