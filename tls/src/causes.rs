//! Explains failed TLS connections in words that name the cause.

use std::io;

use rustls::{AlertDescription, CertificateError, Error, InvalidMessage};

/// Returns why a TLS connection failed; `None` if `error` does not come from TLS. The text completes
/// a sentence such as `127.0.0.1:9001 cannot be reached: …`.
///
/// ```
/// use std::io;
/// use rustls::{CertificateError, Error};
///
/// let expired = Error::InvalidCertificate(CertificateError::Expired);
/// let cause = quorate_tls::cause(&io::Error::other(expired));
/// assert!(cause.is_some_and(|cause| cause.contains("has expired")));
/// ```
pub fn cause(error: &io::Error) -> Option<String> {
    let error = error_of(error)?;
    let text = match error {
        Error::InvalidMessage(InvalidMessage::InvalidContentType) => {
            "the other side does not use TLS, but this cluster is secured"
        }
        Error::InvalidCertificate(error) => return Some(unverified(error)),
        Error::NoCertificatesPresented => "the other side has no certificate",
        Error::NoApplicationProtocol => {
            "the other side uses another protocol: this may be the address for clients (--listen) instead of \
             the one for servers (--peer-listen), or the reverse"
        }
        Error::AlertReceived(AlertDescription::CertificateExpired) => {
            "the other side rejects this certificate as expired or not yet valid: compare the clocks of both \
             machines, and restart this server to renew its certificate"
        }
        Error::AlertReceived(AlertDescription::UnknownCA | AlertDescription::DecryptError) => {
            "the other side does not trust the authority that signed this certificate: it belongs to another \
             cluster, or the authority was replaced"
        }
        Error::AlertReceived(AlertDescription::NoApplicationProtocol) => {
            "the other side expects another protocol: use the address of --peer-listen between servers, and \
             the one of --listen for clients"
        }
        Error::AlertReceived(AlertDescription::ProtocolVersion) => "the other side does not support TLS 1.3",
        other => return Some(other.to_string()),
    };
    Some(text.to_owned())
}

/// Returns the TLS error inside `error`. Libraries may have wrapped it several times.
pub fn error_of(error: &io::Error) -> Option<&Error> {
    let inner = error.get_ref()?;
    inner.downcast_ref::<Error>().or_else(|| error_of(inner.downcast_ref::<io::Error>()?))
}

fn unverified(error: &CertificateError) -> String {
    use CertificateError as E;
    let text = match error {
        E::Expired | E::ExpiredContext { .. } => {
            "the certificate of the other side has expired, or the clock of this machine is ahead"
        }
        E::NotValidYet | E::NotValidYetContext { .. } => {
            "the certificate of the other side is not valid yet: the clock of one of the machines is wrong"
        }
        E::UnknownIssuer | E::BadSignature => {
            "the certificate of the other side was signed by an unknown authority: it belongs to another \
             cluster, the authority was replaced, or somebody intercepts the connection"
        }
        E::NotValidForNameContext { expected, .. } if !expected.to_str().ends_with(".quorate.internal") => {
            return format!("the certificate of the other side is not valid for {}", expected.to_str());
        }
        E::NotValidForName | E::NotValidForNameContext { .. } => {
            "the certificate of the other side belongs to another cluster"
        }
        other => return format!("the certificate of the other side is not accepted: {other}"),
    };
    text.to_owned()
}
