//! The built-in signers for CertificateSigningRequests.

use std::{net::IpAddr, time::Duration};

use base64::{Engine, prelude::BASE64_STANDARD};
use rcgen::{
    CertificateParams, ExtendedKeyUsagePurpose, IsCa, KeyPair, KeyUsagePurpose, SanType, SigningKey,
    SubjectPublicKeyInfo,
};
use x509_parser::{
    asn1_rs::Any,
    certification_request::X509CertificationRequest,
    extensions::{GeneralName, ParsedExtension},
    prelude::FromDer,
    x509::AttributeTypeAndValue,
};

use super::{LEAF_VALIDITY, Pki, SHORT_BACKDATE, node_user, set_validity};
use crate::request::user::NODES;

/// As in Kubernetes. Clients renew after a fraction of the validity period, so much more would make them renew at once.
const REQUESTED_LIFETIME_BACKDATE: Duration = Duration::from_secs(5 * 60);

/// A built-in signer.
/// <https://kubernetes.io/docs/reference/access-authn-authz/certificate-signing-requests/#kubernetes-signers>
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Signer {
    /// `kubernetes.io/kube-apiserver-client`
    ApiClient,
    /// `kubernetes.io/kube-apiserver-client-kubelet`
    KubeletClient,
    /// `kubernetes.io/kubelet-serving`
    KubeletServing,
}

impl Signer {
    pub fn named(name: &str) -> Option<Signer> {
        match name {
            "kubernetes.io/kube-apiserver-client" => Some(Signer::ApiClient),
            "kubernetes.io/kube-apiserver-client-kubelet" => Some(Signer::KubeletClient),
            "kubernetes.io/kubelet-serving" => Some(Signer::KubeletServing),
            _ => None,
        }
    }

    /// Returns the signer's extended key usage: its name in `spec.usages`, and its value in the certificate.
    fn purpose(self) -> (&'static str, ExtendedKeyUsagePurpose) {
        match self {
            Signer::ApiClient | Signer::KubeletClient => ("client auth", ExtendedKeyUsagePurpose::ClientAuth),
            Signer::KubeletServing => ("server auth", ExtendedKeyUsagePurpose::ServerAuth),
        }
    }

    /// Returns why a request violates the signer's rules, if it does.
    fn violation(self, csr: &ParsedCsr, usages: &[&str]) -> Option<String> {
        let (purpose, _) = self.purpose();
        if let Some(other) = usages.iter().find(|usage| ![SIGNATURE, ENCIPHERMENT, purpose].contains(usage)) {
            return Some(format!("usage {other:?} is not allowed for this signer"));
        }
        // Only the kubelet signers also require "digital signature".
        let required_usage_count = if self == Signer::ApiClient { 1 } else { 2 };
        if let Some(missing) =
            [purpose, SIGNATURE].into_iter().take(required_usage_count).find(|usage| !usages.contains(usage))
        {
            return Some(format!("usages must include {missing:?}"));
        }
        if self == Signer::ApiClient {
            return None;
        }
        if csr.organizations != [NODES] {
            return Some(format!("the subject's organization is not {NODES}"));
        }
        if csr.common_name.strip_prefix(&node_user("")).is_none_or(str::is_empty) {
            return Some(format!("the subject's common name is not {}NAME", node_user("")));
        }
        let names = &csr.sans;
        let is_address = |name: &SanType| matches!(name, SanType::DnsName(_) | SanType::IpAddress(_));
        match self {
            Signer::ApiClient | Signer::KubeletClient => {
                (!names.is_empty()).then(|| "subjectAltNames are not allowed".to_owned())
            }
            Signer::KubeletServing => (names.is_empty() || !names.iter().all(is_address)).then(|| {
                "at least one subjectAltName is required, and only DNS names and IP addresses are allowed".to_owned()
            }),
        }
    }
}

const SIGNATURE: &str = "digital signature";
const ENCIPHERMENT: &str = "key encipherment";

/// A parsed CSR with a verified signature.
pub struct ParsedCsr {
    key: SubjectPublicKeyInfo,
    /// The subject as raw DER, which is copied into the certificate unchanged.
    subject: Vec<u8>,
    /// The subjectAltNames.
    sans: Vec<SanType>,
    /// The subject's common name.
    common_name: String,
    organizations: Vec<String>,
}

/// The `spec` fields that accompany a CSR.
pub struct SigningOptions<'a> {
    pub signer: Signer,
    pub usages: &'a [&'a str],
    /// `expirationSeconds`.
    pub expiration_seconds: Option<u64>,
}

impl ParsedCsr {
    pub fn read(pem: &str) -> Result<ParsedCsr, String> {
        let invalid = |error: &dyn std::fmt::Display| format!("invalid certificate request: {error}");
        let (_, pem) = x509_parser::pem::parse_x509_pem(pem.as_bytes()).map_err(|error| invalid(&error))?;
        let (_, parsed) = X509CertificationRequest::from_der(&pem.contents).map_err(|error| invalid(&error))?;
        let (subject, key) =
            (&parsed.certification_request_info.subject, &parsed.certification_request_info.subject_pki);
        let key = SubjectPublicKeyInfo::from_der(key.raw);
        let key = key.map_err(|_| "the key must be RSA, ECDSA with P-256 or P-384, or Ed25519".to_owned())?;
        parsed.verify_signature().map_err(|error| invalid(&error))?;
        // Other requested extensions are ignored.
        let names = parsed.requested_extensions().into_iter().flatten().flat_map(|extension| match extension {
            ParsedExtension::SubjectAlternativeName(names) => &names.general_names[..],
            _ => &[],
        });
        let names =
            names.map(convert_san).collect::<Option<_>>().ok_or_else(|| invalid(&"unsupported subjectAltName type"))?;
        // Reject a CN or O that cannot be decoded, rather than skip it. The subject is copied into the certificate
        // unchanged, so an extension server could decode a name that was never checked here.
        let text = |name: &AttributeTypeAndValue<'_>| {
            name.as_str().map(str::to_owned).map_err(|_| invalid(&"encode CN and O in the subject as UTF8String"))
        };
        let common_names: Vec<String> = subject.iter_common_name().map(text).collect::<Result<_, _>>()?;
        if common_names.len() > 1 {
            return Err(invalid(&"the subject has more than one CN"));
        }
        let name = common_names.into_iter().next().unwrap_or_default();
        let organizations = subject.iter_organization().map(text).collect::<Result<_, _>>()?;
        Ok(ParsedCsr { key, subject: subject.as_raw().to_vec(), sans: names, common_name: name, organizations })
    }

    pub fn in_organization(&self, name: &str) -> bool {
        self.organizations.iter().any(|organization| organization == name)
    }
}

impl Pki {
    /// Issues a non-CA certificate under the signer's rules.
    pub fn sign(&self, csr: ParsedCsr, options: &SigningOptions<'_>, now: i64) -> Result<String, String> {
        if let Some(reason) = options.signer.violation(&csr, options.usages) {
            return Err(reason);
        }
        let mut params = CertificateParams::default();
        params.subject_alt_names = csr.sans;
        let usages = [(SIGNATURE, KeyUsagePurpose::DigitalSignature), (ENCIPHERMENT, KeyUsagePurpose::KeyEncipherment)];
        let requested = usages.into_iter().filter(|(name, _)| options.usages.contains(name));
        params.key_usages = requested.map(|(_, usage)| usage).collect();
        params.extended_key_usages = vec![options.signer.purpose().1];
        params.is_ca = IsCa::ExplicitNoCa;
        params.use_authority_key_identifier_extension = true;
        let validity = options.expiration_seconds.map_or(LEAF_VALIDITY, Duration::from_secs).min(LEAF_VALIDITY);
        set_validity(&mut params, now, validity);
        if validity < LEAF_VALIDITY {
            params.not_before += SHORT_BACKDATE - REQUESTED_LIFETIME_BACKDATE;
        }
        // Nodes choose their serving SANs, so those are signed by a CA that only servers trust.
        let issuer = if options.signer == Signer::KubeletServing { &self.ca.kubelet.issuer } else { &self.ca.issuer };
        let draft = params.signed_by(&csr.key, issuer).map_err(|error| error.to_string())?;
        let der = with_subject(draft.der(), &csr.subject, issuer.key()).ok_or("the certificate cannot be signed")?;
        // 48 bytes make one PEM line of 64 characters.
        let lines: String = der.chunks(48).map(|line| BASE64_STANDARD.encode(line) + "\n").collect();
        Ok(format!("-----BEGIN CERTIFICATE-----\n{lines}-----END CERTIFICATE-----\n"))
    }
}

fn convert_san(name: &GeneralName<'_>) -> Option<SanType> {
    Some(match *name {
        GeneralName::DNSName(name) => SanType::DnsName(name.try_into().ok()?),
        GeneralName::RFC822Name(name) => SanType::Rfc822Name(name.try_into().ok()?),
        GeneralName::URI(name) => SanType::URI(name.try_into().ok()?),
        GeneralName::IPAddress(bytes) => {
            let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
            SanType::IpAddress(v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()?)
        }
        _ => return None,
    })
}

/// Replaces a certificate's subject and re-signs it, since rcgen writes at most one organization.
/// <https://www.rfc-editor.org/rfc/rfc5280#section-4.1>
fn with_subject(draft: &[u8], subject: &[u8], key: &KeyPair) -> Option<Vec<u8>> {
    const SEQUENCE: u8 = 0x30;
    const BIT_STRING: u8 = 0x03;
    let [unsigned, algorithm, _] = der_elements(draft)?[..] else { return None };
    let mut fields = der_elements(unsigned)?;
    // After version, serial number, algorithm, issuer and validity.
    *fields.get_mut(5)? = subject;
    let unsigned = der_encode(SEQUENCE, &fields.concat());
    // A BIT STRING starts with its number of unused bits.
    let signature = der_encode(BIT_STRING, &[&[0], &key.sign(&unsigned).ok()?[..]].concat());
    Some(der_encode(SEQUENCE, &[&unsigned[..], algorithm, &signature].concat()))
}

/// Splits a DER sequence into its encoded elements.
fn der_elements(sequence: &[u8]) -> Option<Vec<&[u8]>> {
    let (mut rest, mut elements) = (Any::from_der(sequence).ok()?.1.data, Vec::new());
    while !rest.is_empty() {
        let (element, next) = rest.split_at(rest.len() - Any::from_der(rest).ok()?.0.len());
        elements.push(element);
        rest = next;
    }
    Some(elements)
}

/// Encodes a DER element. A length below 0x80 is one byte; a longer one is preceded by 0x80 plus its size in bytes.
fn der_encode(tag: u8, content: &[u8]) -> Vec<u8> {
    let length = content.len().to_be_bytes();
    let length = &length[length.iter().take_while(|byte| **byte == 0).count()..];
    match length {
        [short @ ..0x80] => [&[tag, *short], content].concat(),
        long => [&[tag, 0x80 | long.len() as u8], long, content].concat(),
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{DistinguishedName, DnType, DnValue};

    use super::*;

    /// Extension servers trust the same CA, and Go decodes string types that this server does not.
    #[test]
    fn rejects_a_subject_that_cannot_be_decoded() {
        for attribute in [DnType::OrganizationName, DnType::CommonName] {
            let mut params = CertificateParams::default();
            params.distinguished_name = DistinguishedName::new();
            params.distinguished_name.push(attribute, DnValue::BmpString("system:masters".try_into().unwrap()));
            let request = params.serialize_request(&KeyPair::generate().unwrap()).unwrap();
            let error = ParsedCsr::read(&request.pem().unwrap()).err().unwrap_or_default();
            assert!(error.contains("UTF8String"), "{error:?}");
        }
    }

    /// Go reads the last CN, so an extension server would see another user than the one that was approved.
    #[test]
    fn rejects_a_subject_with_two_common_names() {
        let mut params = CertificateParams::default();
        // rcgen keeps one value per type, so the second CN is given by its OID.
        params.distinguished_name.push(DnType::CustomDnType(vec![2, 5, 4, 3]), "admin");
        let request = params.serialize_request(&KeyPair::generate().unwrap()).unwrap();
        let error = ParsedCsr::read(&request.pem().unwrap()).err().unwrap_or_default();
        assert!(error.contains("more than one CN"), "{error:?}");
    }
}
