//! Decides whether a server's certificate is accepted.
//!
//! The system's authorities are held to the rules of the web. For certificates that the user names, two
//! rules of OpenSSL's clients apply as well: the server may present such a certificate itself, and a
//! certificate without alternative names is valid for its Common Name.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{self, WebPkiSupportedAlgorithms};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use x509_cert::der::oid::{AssociatedOid, ObjectIdentifier};
use x509_cert::der::{Decode, Encode};
use x509_cert::ext::pkix::{NameConstraints, SubjectAltName};
use x509_cert::{Certificate, TbsCertificate};

const COMMON_NAME: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.4.3");

/// What is required of a server's certificate.
#[derive(Clone, PartialEq, Eq, Debug)]
#[allow(dead_code, reason = "Redis and PostgreSQL each use some of them")]
pub(crate) enum Verify {
    /// It is trusted, and valid for the host of the connection.
    Host,
    /// It is trusted, and valid for that host or for one of these.
    HostOr(Vec<String>),
    /// It is trusted. Anyone can get a certificate from the system's authorities, so theirs must also be
    /// valid for the host.
    Chain,
    /// The connection is encrypted, but the server is not authenticated.
    Nothing,
}

/// The certificates that are trusted.
#[derive(Debug)]
pub(super) struct Trust {
    named: Vec<CertificateDer<'static>>,
    /// The certificates in `named`, as trust anchors.
    private: RootCertStore,
    system: RootCertStore,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Trust {
    pub(super) fn new(
        named: Vec<CertificateDer<'static>>,
        of_system: Vec<CertificateDer<'static>>,
        algorithms: WebPkiSupportedAlgorithms,
    ) -> Result<Self, String> {
        let mut private = RootCertStore::empty();
        let mut system = RootCertStore::empty();
        for authority in &named {
            private.add(authority.clone()).map_err(|error| format!("the TLS authority: {error}"))?;
        }
        // A system store can contain certificates that cannot be parsed.
        system.add_parsable_certificates(of_system);
        Ok(Self { named, private, system, algorithms })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.private.is_empty() && self.system.is_empty()
    }

    /// Succeeds if the certificate is trusted, with `true` if that is due to one that the user named.
    fn check(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<bool, Error> {
        let signed_by = |roots| {
            let parsed = ParsedCertificate::try_from(certificate)?;
            verify_server_cert_signed_by_trust_anchor(&parsed, roots, intermediates, now, self.algorithms.all)
        };
        match signed_by(&self.private) {
            Ok(()) => Ok(true),
            Err(_) if self.named.contains(certificate) => check_dates(certificate, now).map(|()| true),
            Err(error) if self.system.is_empty() => Err(error),
            Err(_) => signed_by(&self.system).map(|()| false),
        }
    }

    /// Whether a named authority or an intermediate has name constraints. They are not applied to a Common
    /// Name, so in that case a Common Name must not be accepted.
    fn constrains_names(&self, intermediates: &[CertificateDer<'_>]) -> bool {
        let constrains =
            |issuer| parse(issuer).ok().is_none_or(|issuer| has_extension::<NameConstraints>(&issuer));
        self.private.roots.iter().any(|root| root.name_constraints.is_some())
            || intermediates.iter().any(constrains)
    }
}

#[derive(Debug)]
pub(super) struct Verifier {
    pub(super) trust: Arc<Trust>,
    pub(super) verify: Verify,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if self.verify == Verify::Nothing {
            return Ok(ServerCertVerified::assertion());
        }
        let is_private = self.trust.check(certificate, intermediates, now)?;
        let check_name = |name: &ServerName<'_>| {
            let listed =
                ParsedCertificate::try_from(certificate).and_then(|it| verify_server_name(&it, name));
            let is_common_name = || {
                has_common_name(certificate, &name.to_str()) && !self.trust.constrains_names(intermediates)
            };
            listed.or_else(|error| if is_private && is_common_name() { Ok(()) } else { Err(error) })
        };
        let is_valid_for =
            |name: &String| ServerName::try_from(name.as_str()).is_ok_and(|it| check_name(&it).is_ok());
        match &self.verify {
            Verify::Chain if is_private => {}
            Verify::HostOr(names) if names.iter().any(is_valid_for) => {}
            _ => check_name(host)?,
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls12_signature(message, certificate, signature, &self.trust.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let key = match ParsedCertificate::try_from(certificate) {
            Ok(parsed) => parsed.subject_public_key_info(),
            // rustls does not parse version 1, which `openssl x509 -req` wrote until OpenSSL 3.2.
            Err(error) => parse(certificate)?.subject_public_key_info().to_der().or(Err(error))?.into(),
        };
        crypto::verify_tls13_signature_with_raw_key(message, &key, signature, &self.trust.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.trust.algorithms.supported_schemes()
    }
}

fn parse(certificate: &CertificateDer<'_>) -> Result<TbsCertificate, Error> {
    Ok(Certificate::from_der(certificate).or(Err(CertificateError::BadEncoding))?.tbs_certificate().clone())
}

fn has_extension<Extension: AssociatedOid>(certificate: &TbsCertificate) -> bool {
    certificate.extensions().into_iter().flatten().any(|extension| extension.extn_id == Extension::OID)
}

fn check_dates(certificate: &CertificateDer<'_>, now: UnixTime) -> Result<(), Error> {
    let validity = *parse(certificate)?.validity();
    match now.as_secs() {
        now if now < validity.not_before.to_unix_duration().as_secs() => {
            Err(CertificateError::NotValidYet.into())
        }
        now if now > validity.not_after.to_unix_duration().as_secs() => Err(CertificateError::Expired.into()),
        _ => Ok(()),
    }
}

/// Whether the certificate has no alternative names, and its Common Name matches the host.
fn has_common_name(certificate: &CertificateDer<'_>, host: &str) -> bool {
    let Ok(certificate) = parse(certificate) else { return false };
    let mut attributes = certificate.subject().iter();
    let Some(name) = attributes.find(|attribute| attribute.oid == COMMON_NAME) else { return false };
    let is_address = host.parse::<std::net::IpAddr>().is_ok();
    let wildcard =
        if is_address { None } else { host.split_once('.').map(|(_, domain)| format!("*.{domain}")) };
    let matches = |form: &str| name.value.value().eq_ignore_ascii_case(form.as_bytes());
    !has_extension::<SubjectAltName>(&certificate)
        && (matches(host) || wildcard.as_deref().is_some_and(matches))
}

#[cfg(test)]
mod tests {
    use redfence_testing::Issued;

    use super::*;

    /// `Err` holds the error's text.
    fn verdict(
        named: &[&Issued],
        system: &[&Issued],
        verify: Verify,
        presented: &Issued,
        host: &str,
    ) -> Result<(), String> {
        let der = |all: &[&Issued]| all.iter().map(|issued| issued.der.clone().into()).collect();
        let algorithms = crate::net::crypto::provider().unwrap().signature_verification_algorithms;
        let trust = Arc::new(Trust::new(der(named), der(system), algorithms).unwrap());
        let (presented, host) = (presented.der.clone().into(), ServerName::try_from(host).unwrap());
        let verdict =
            Verifier { trust, verify }.verify_server_cert(&presented, &[], &host, &[], UnixTime::now());
        verdict.map(drop).map_err(|error| error.to_string())
    }

    #[test]
    fn a_named_certificate_is_trusted_for_its_names_until_it_expires() {
        let [own, twin] = [(); 2].map(|()| Issued::authority("db", &["db.example"]));
        assert_eq!(verdict(&[&own], &[], Verify::Host, &own, "db.example"), Ok(()));
        assert!(verdict(&[&own], &[], Verify::Host, &own, "db").unwrap_err().contains("not valid for name"));
        assert!(verdict(&[&own], &[], Verify::Chain, &twin, "db.example").is_err());
        assert!(verdict(&[], &[&own], Verify::Host, &own, "db.example").is_err());
        let old = Issued::expired("db");
        assert!(verdict(&[&old], &[], Verify::Chain, &old, "db").unwrap_err().contains("Expired"));
    }

    #[test]
    fn each_mode_checks_what_it_promises() {
        let (authority, unrelated) = (Issued::authority("ours", &[]), Issued::authority("theirs", &[]));
        let server = authority.sign("server", &["db.example"]);
        let or = |name: &str| Verify::HostOr(vec!["other.example".to_owned(), name.to_owned()]);
        // Accepted under: a named authority, the system's, both kinds at once, an unrelated one.
        for (verify, host, expected) in [
            (Verify::Host, "db.example", [true, true, true, false]),
            (Verify::Host, "10.0.0.1", [false; 4]),
            (or("db.example"), "10.0.0.1", [true, true, true, false]),
            (or("wrong.example"), "db.example", [true, true, true, false]),
            (or("wrong.example"), "10.0.0.1", [false; 4]),
            (Verify::Chain, "db.example", [true, true, true, false]),
            (Verify::Chain, "10.0.0.1", [true, false, false, false]),
            (Verify::Nothing, "10.0.0.1", [true; 4]),
        ] {
            let trusted: [(&[&Issued], &[&Issued]); 4] = [
                (&[&authority], &[]),
                (&[], &[&authority]),
                (&[&unrelated], &[&authority]),
                (&[&unrelated], &[]),
            ];
            let accepted =
                trusted.map(|(named, system)| verdict(named, system, verify.clone(), &server, host).is_ok());
            assert_eq!(accepted, expected, "{verify:?} at {host}");
        }
    }

    #[test]
    fn a_common_name_counts_only_under_a_named_authority_and_without_alternative_names() {
        let authority = Issued::authority("ours", &[]);
        for (name, alternatives, host, expected) in [
            ("DB.example", &[][..], "db.example", true),
            ("*.example", &[], "db.example", true),
            ("*.example", &[], "a.db.example", false),
            ("*.0.0.1", &[], "10.0.0.1", false),
            ("db.example", &[], "other.example", false),
            ("db.example", &["other.example"], "db.example", false),
        ] {
            let server = authority.sign(name, alternatives);
            assert_eq!(
                verdict(&[&authority], &[], Verify::Host, &server, host).is_ok(),
                expected,
                "{name} at {host}"
            );
            assert!(verdict(&[], &[&authority], Verify::Host, &server, host).is_err(), "{name} at {host}");
        }
        let limited = Issued::authority_for("internal");
        let server = limited.sign("db.example", &[]);
        assert!(verdict(&[&limited], &[], Verify::Host, &server, "db.example").is_err());
    }
}
