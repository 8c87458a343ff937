//! The advice that follows a failed login, TLS handshake or script. It is chosen by the message, because the client
//! libraries pass on little else.

/// For an authentication failure with this message.
pub(crate) fn for_login(cause: &str) -> &'static str {
    let says = |words: &[&str]| words.iter().any(|words| cause.contains(words));
    if says(&["pg_hba.conf"]) {
        "admit this host, user and database in the server's pg_hba.conf, or use the sslmode that it requires"
    } else if says(&["permission denied for database"]) {
        "grant CONNECT on the database to this user"
    } else if says(&["authentication failed for user", "SASL authentication failed", "role \""]) {
        "check the user and its password, which can come from a credentials file, the connection string, \
         PGPASSWORD or ~/.pgpass"
    } else {
        "give user and password in the URL, as user:password@host:port"
    }
}

/// Describes a key that holds no lock of ours, for this reason.
pub(crate) fn for_occupied_key(cause: &str) -> String {
    if lacks_ttl(cause) {
        return "the key has no TTL".to_owned();
    }
    format!("the key is not a lock: {cause}; choose another resource name")
}

pub(crate) fn lacks_ttl(cause: &str) -> bool {
    cause.contains("has no TTL")
}

/// What to add to the advice of `redis+cluster://`, after a shard's error with this message.
pub(crate) fn for_shard(cause: &str) -> String {
    match cause.to_ascii_uppercase().contains("CROSSSLOT") {
        true => format!("; or, {HASH_TAG}"),
        false => String::new(),
    }
}

/// Some services look like one server, but refuse a script with keys of several hash slots.
pub(crate) const HASH_TAG: &str = "if the service hides its shards behind one address, keep redis:// and use a \
    namespace with a hash tag, as in --namespace '{app}:' or REDFENCE_NAMESPACE";

/// For a TLS failure with this message, unless trusting the server's CA is the likely remedy.
pub(crate) fn for_tls(cause: &str) -> Option<&'static str> {
    let says = |words: &[&str]| words.iter().any(|words| cause.contains(words));
    Some(if is_wrong_name(cause) {
        "connect by a name that the certificate lists, or reissue it for this name"
    } else if says(&["CaUsedAsEndEntity"]) {
        "the server's certificate is marked as a CA, as self-signed ones often are; give that certificate itself \
         as the CA (--node-ca or sslrootcert), or reissue it with CA:FALSE"
    } else if says(&["UnsupportedCertVersion"]) {
        "the certificate has X.509 version 1; reissue it as version 3, by adding a subjectAltName"
    } else if says(&["certificate expired", "certificate: Expired", "not valid yet", "NotValidYet"]) {
        "renew the certificate, or correct this machine's clock"
    } else if says(&["alert: CertificateRequired", "alert: BadCertificate", "alert: UnknownCA"]) {
        "the server requires a client certificate from a CA that it trusts (--node-certificate and --node-key, \
         or sslcert and sslkey)"
    } else {
        return None;
    })
}

/// Whether the certificate is trusted, but for another host.
pub(crate) fn is_wrong_name(cause: &str) -> bool {
    cause.contains("not valid for name") || cause.contains("NotValidForName")
}

#[cfg(test)]
mod tests {
    use crate::lease::report::NodeError;

    #[test]
    fn each_tls_failure_has_its_own_advice() {
        for (cause, advice) in [
            ("invalid peer certificate: UnknownIssuer", "give the CA that signed"),
            (
                "invalid peer certificate: certificate not valid for name \"db\"",
                "a name that the certificate lists",
            ),
            ("invalid peer certificate: Other(OtherError(CaUsedAsEndEntity))", "self-signed"),
            ("invalid peer certificate: Other(OtherError(UnsupportedCertVersion))", "version 3"),
            ("invalid peer certificate: Expired", "renew"),
            ("received fatal alert: CertificateRequired", "--node-certificate"),
        ] {
            let message = NodeError::Tls(cause.to_owned()).to_string();
            assert!(message.contains(advice), "{message}");
            assert_eq!(message.contains("give the CA"), cause.ends_with("UnknownIssuer"), "{message}");
        }
    }
}
