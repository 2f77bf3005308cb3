//! Issues leaf certificates, and reuses the stored ones while they are current.

use std::{collections::BTreeSet, net::IpAddr, path::Path, time::Duration};

use rcgen::{
    CertificateParams, DnType, ExtendedKeyUsagePurpose, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, SanType,
};
use tls_verify::clients::{ClientPolicy, is_issued_by};

use super::{
    DAY_SECONDS, EARLIEST_PLAUSIBLE_TIME, LEAF_VALIDITY, Leaf, SERVING_COMMON_NAME, authority::LoadedCa,
    parse_certificate, set_validity, since_epoch,
};
use crate::{
    error::Error,
    util::data_dir::{read_replaceable, write},
};

/// A third of the leaf lifetime.
const RENEW_BEFORE: Duration = Duration::from_secs(122 * DAY_SECONDS);

/// A leaf certificate's subject, SANs and usages.
pub(super) struct Profile {
    pub(super) common_name: String,
    pub(super) organization: Option<&'static str>,
    pub(super) sans: BTreeSet<String>,
    pub(super) usages: Vec<ExtendedKeyUsagePurpose>,
}

impl Profile {
    pub(super) fn server(sans: BTreeSet<String>) -> Self {
        let usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        Self { common_name: SERVING_COMMON_NAME.into(), organization: None, sans, usages }
    }

    /// A client certificate with administrator rights.
    pub(super) fn client(name: &str) -> Self {
        Self {
            common_name: name.into(),
            organization: Some("system:masters"),
            sans: BTreeSet::new(),
            usages: vec![ExtendedKeyUsagePurpose::ClientAuth],
        }
    }

    pub(super) fn params(&self, now: i64) -> Result<CertificateParams, rcgen::Error> {
        let mut params = CertificateParams::default();
        params.distinguished_name = rcgen::DistinguishedName::new();
        if let Some(organization) = self.organization {
            params.distinguished_name.push(DnType::OrganizationName, organization);
        }
        params.distinguished_name.push(DnType::CommonName, self.common_name.as_str());
        for san in &self.sans {
            params.subject_alt_names.push(match san.parse::<IpAddr>() {
                Ok(ip) => SanType::IpAddress(ip),
                Err(_) => SanType::DnsName(san.as_str().try_into()?),
            });
        }
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = self.usages.clone();
        params.use_authority_key_identifier_extension = true;
        set_validity(&mut params, now, LEAF_VALIDITY);
        // The clock may be years ahead. Once it is corrected, a node could not renew a certificate that is not yet
        // valid, and copies of the kubeconfig would stop working. A server reissues its serving certificate instead,
        // because Apple's systems refuse one that is valid for over 825 days.
        if self.common_name != SERVING_COMMON_NAME {
            params.not_before =
                params.not_before.min(rcgen::date_time_ymd(1970, 1, 1) + since_epoch(EARLIEST_PLAUSIBLE_TIME));
        }
        Ok(params)
    }
}

pub(super) fn load_or_issue_leaf(
    tls_dir: &Path,
    name: &str,
    ca: &LoadedCa,
    policy: &ClientPolicy,
    now: i64,
    profile: &Profile,
) -> Result<Leaf, Error> {
    let (certificate_path, key_path) = (tls_dir.join(format!("{name}.crt")), tls_dir.join(format!("{name}.key")));
    let mut previous_validity = None;
    if let (Some(certificate), Some(key)) = (read_replaceable(&certificate_path)?, read_replaceable(&key_path)?) {
        let is_accepted =
            parse_certificate(&certificate).is_ok_and(|der| policy.accepts(&der) && is_issued_by(&der, &ca.der));
        if is_accepted && is_current(&certificate, &key, now, profile) {
            return Ok(Leaf { certificate, key });
        }
        previous_validity = validity_of(&certificate);
    }
    let issue_error = |source| Error::Issue { subject: profile.common_name.clone(), source };
    let pair = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(issue_error)?;
    let signed = profile.params(now).and_then(|mut params| {
        // The clock is behind the one that signed the previous certificate. Make the new certificate valid by both
        // clocks.
        if let Some((_, not_after)) =
            previous_validity.filter(|(_, not_after)| *not_after > params.not_after.unix_timestamp())
        {
            params.not_after = rcgen::date_time_ymd(1970, 1, 1) + since_epoch(not_after);
        }
        params.signed_by(&pair, &ca.issuer)
    });
    let certificate = signed.map_err(issue_error)?.pem();
    let leaf = Leaf { certificate, key: pair.serialize_pem() };
    write(&key_path, leaf.key.as_bytes())?;
    write(&certificate_path, leaf.certificate.as_bytes())?;
    Ok(leaf)
}

/// Returns the validity period in Unix seconds.
pub(super) fn validity_of(certificate: &str) -> Option<(i64, i64)> {
    let der = parse_certificate(certificate).ok()?;
    let (_, x509) = x509_parser::parse_x509_certificate(&der).ok()?;
    let validity = x509.validity();
    Some((validity.not_before.timestamp(), validity.not_after.timestamp()))
}

/// Whether a certificate matches its profile and key and is not due for renewal.
fn is_current(certificate: &str, key: &str, now: i64, profile: &Profile) -> bool {
    let Ok(der) = parse_certificate(certificate) else { return false };
    let Ok((_, x509)) = x509_parser::parse_x509_certificate(&der) else { return false };
    let Ok(pair) = KeyPair::from_pem(key) else { return false };
    let (begins, expires) = (x509.validity().not_before.timestamp(), x509.validity().not_after.timestamp());
    let sans = x509.subject_alternative_name().ok().flatten().map(|e| names(&e.value.general_names));
    begins <= now
        && expires - now > RENEW_BEFORE.as_secs() as i64
        && sans.unwrap_or_default() == profile.sans
        && x509.public_key().subject_public_key.data.as_ref() == pair.public_key_raw()
}

pub(super) fn names(names: &[x509_parser::extensions::GeneralName<'_>]) -> BTreeSet<String> {
    use x509_parser::extensions::GeneralName;
    let name = |n: &GeneralName<'_>| match n {
        GeneralName::DNSName(name) => Some((*name).to_owned()),
        GeneralName::IPAddress(b) => match b.len() {
            4 => <[u8; 4]>::try_from(*b).ok().map(|b| IpAddr::from(b).to_string()),
            _ => <[u8; 16]>::try_from(*b).ok().map(|b| IpAddr::from(b).to_string()),
        },
        _ => None,
    };
    names.iter().filter_map(name).collect()
}
