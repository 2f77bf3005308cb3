//! OpenAPI string formats for CRD schemas and CEL, as lenient as Go's libraries.

use std::{
    net::{IpAddr, Ipv6Addr},
    sync::{LazyLock, OnceLock},
};

use base64::{
    Engine,
    alphabet::STANDARD,
    engine::{GeneralPurpose, GeneralPurposeConfig},
};
use jiff::civil::Date;
use regex::Regex;

use crate::{meta::time, net::url::Url, validation::names};

/// A valid string matches the pattern and passes the check.
struct Format {
    /// The format's name without dashes. Lookups ignore dashes, so `date-time` finds `datetime`.
    name: &'static str,
    pattern: &'static str,
    /// Compiled on first use.
    compiled: OnceLock<Regex>,
    is_valid: fn(&str) -> bool,
}

static FORMATS: [Format; 26] = [
    pattern_only("bsonobjectid", "^[0-9A-Fa-f]{24}$"),
    check_only("byte", |text| !text.is_empty() && bytes(text).is_some()),
    check_only("cidr", is_cidr),
    check_only("creditcard", is_credit_card),
    pattern_and_check("date", "^[-0-9]{10}$", starts_with_date),
    pattern_and_check(
        "datetime",
        "^[-0-9]{10}[Tt](?:[01][0-9]|2[0-3])(?::[0-5][0-9]){2}(?:.[0-9]+)?(?:[Zz]|[-+][0-9]{2}:[0-9]{2})$",
        starts_with_date,
    ),
    check_only("duration", |text| duration(text).is_some()),
    check_only("email", is_email),
    pattern_only("hexcolor", "^#?(?:[0-9A-Fa-f]{3}|[0-9A-Fa-f]{6})$"),
    // A name of one label may have a dash only as its second character. In a name of several labels, the last label has
    // only letters.
    pattern_and_check(
        "hostname",
        r"^(?:[0-9\p{L}\p{S}]-?[0-9\p{L}\p{S}]*|(?:[0-9\p{L}\p{S}](?:[-0-9\p{L}\p{S}]*[0-9\p{L}\p{S}])?\.)+\p{L}{2,})$",
        |text| text.len() <= 255 && text.split('.').all(|label| label.len() <= names::LABEL_LIMIT),
    ),
    check_only("ipv4", |text| text.contains('.') && parse_ip_lenient(text).is_some()),
    check_only("ipv6", |text| text.parse::<Ipv6Addr>().is_ok()),
    check_only("isbn", |text| is_isbn10(text) || is_isbn13(text)),
    check_only("isbn10", is_isbn10),
    check_only("isbn13", is_isbn13),
    check_only("k8slongname", |text| names::dns1123_subdomain(text).is_empty()),
    check_only("k8sshortname", |text| names::dns1123_label(text).is_empty()),
    check_only("mac", is_mac),
    check_only("password", |_| true),
    pattern_and_check(
        "rgbcolor",
        r"^rgb\([\t\n\f\r ]*[0-9]+(?:[\t\n\f\r ]*,[\t\n\f\r ]*[0-9]+){2}[\t\n\f\r ]*\)$",
        |text| {
            let mut numbers = text.split(|char: char| !char.is_ascii_digit()).filter(|number| !number.is_empty());
            numbers.all(|number| number.parse::<u8>().is_ok_and(|value| value.to_string() == number))
        },
    ),
    pattern_only("ssn", "^[0-9]{3}[- ][0-9]{2}[- ][0-9]{4}$"),
    check_only("uri", |text| Url::parse(text).is_some()),
    pattern_only("uuid", "^(?i-u)[0-9a-f]{8}-?[0-9a-f]{4}-?[0-9a-f]{4}-?[0-9a-f]{4}-?[0-9a-f]{12}$"),
    pattern_only("uuid3", "^(?i-u)[0-9a-f]{8}-?[0-9a-f]{4}-?3[0-9a-f]{3}-?[0-9a-f]{4}-?[0-9a-f]{12}$"),
    pattern_only("uuid4", "^(?i-u)[0-9a-f]{8}-?[0-9a-f]{4}-?4[0-9a-f]{3}-?[89ab][0-9a-f]{3}-?[0-9a-f]{12}$"),
    pattern_only("uuid5", "^(?i-u)[0-9a-f]{8}-?[0-9a-f]{4}-?5[0-9a-f]{3}-?[89ab][0-9a-f]{3}-?[0-9a-f]{12}$"),
];

const fn pattern_and_check(name: &'static str, pattern: &'static str, is_valid: fn(&str) -> bool) -> Format {
    Format { name, pattern, compiled: OnceLock::new(), is_valid }
}

const fn pattern_only(name: &'static str, pattern: &'static str) -> Format {
    pattern_and_check(name, pattern, |_| true)
}

const fn check_only(name: &'static str, is_valid: fn(&str) -> bool) -> Format {
    pattern_and_check(name, "", is_valid)
}

fn find_format(name: &str) -> Option<&'static Format> {
    let name = name.replace('-', "");
    FORMATS.iter().find(|format| format.name == name)
}

pub fn is_known(format: &str) -> bool {
    find_format(format).is_some()
}

/// Checks a string's format. Unknown formats accept everything.
pub fn has_format(format: &str, text: &str) -> bool {
    find_format(format).is_none_or(|format| {
        let pattern = format.compiled.get_or_init(|| Regex::new(format.pattern).expect("a valid regex"));
        pattern.is_match(text) && (format.is_valid)(text)
    })
}

/// Decodes base64, ignoring trailing bits.
pub fn bytes(text: &str) -> Option<Vec<u8>> {
    const LENIENT: GeneralPurpose =
        GeneralPurpose::new(&STANDARD, GeneralPurposeConfig::new().with_decode_allow_trailing_bits(true));
    LENIENT.decode(text).ok()
}

/// Duration units: the space-separated short names, the prefix of the long names, and the length in nanoseconds.
const UNITS: [(&str, &str, i64); 8] = [
    ("ns", "nano", 1),
    ("us µs", "micro", 1_000),
    ("ms", "milli", 1_000_000),
    ("s", "sec", 1_000_000_000),
    ("m", "min", 60_000_000_000),
    ("h hr", "hour", 3_600_000_000_000),
    ("d", "day", 86_400_000_000_000),
    ("w wk", "week", 604_800_000_000_000),
];

/// Parses a Go duration, or else sums all integers with a unit, as in `1 day 2 hours`. Returns nanoseconds.
pub fn duration(text: &str) -> Option<i64> {
    static PART: LazyLock<Regex> =
        LazyLock::new(|| Regex::new(r"([0-9]+)[\t\n\f\r ]*([A-Za-zµ]+)").expect("a valid regex"));
    if let Some(nanos) = time::duration(text) {
        return Some(nanos);
    }
    let mut sum = None;
    for part in PART.captures_iter(text) {
        let (count, unit) = (part[1].parse::<i64>().ok()?, part[2].to_ascii_lowercase());
        let is_unit = |short: &str, long: &str| short.split(' ').any(|short| short == unit) || unit.starts_with(long);
        if let Some((_, _, nanos)) = UNITS.iter().find(|(short, long, _)| is_unit(short, long)) {
            sum = Some(sum.unwrap_or(0_i64).wrapping_add(count.wrapping_mul(*nanos)));
        }
    }
    sum
}

/// Returns whether a string starts with a valid date.
fn starts_with_date(text: &str) -> bool {
    text.get(..10).is_some_and(|day| day.parse::<Date>().is_ok())
}

/// Accepts one RFC 5322 address, with an optional display name and comments, or as a group's only member.
fn is_email(text: &str) -> bool {
    static EMAIL: LazyLock<Regex> = LazyLock::new(|| {
        let atom = r#"[^\x00-\x20\x7f()<>\[\]:;@\\,."]"#;
        let quoted = r#""(?:[^\x00-\x08\x0a-\x1f\x7f"\\]|\\[^\x00-\x08\x0a-\x1f\x7f])"#;
        let comment = r"\((?:[^()\\]|\\.|\((?:[^()\\]|\\.)*\))*\)";
        let atoms = format!(r"{atom}+(?:\.{atom}+)*");
        let address = format!(r#"(?:{atoms}|{quoted}+")@[ \t]*(?:{atoms}|\[([^\]]*)\])"#);
        let word = format!(r#"{atom}|\.|{quoted}*""#);
        let name = format!(r"(?:{word})(?:{word}|[ \t]|{comment})*");
        let mailbox = format!("(?:{address}|(?:{name})?<{address}>)");
        let rest = format!(r"(?:[ \t]|{comment})*");
        Regex::new(&format!(r"(?s)^[ \t]*(?:{name}:[ \t]*{mailbox}{rest};|{mailbox}){rest}$")).expect("a valid regex")
    });
    // A bracketed domain must be an IP address.
    let is_ip = |text: &str| text.parse::<IpAddr>().is_ok();
    EMAIL.captures(text).is_some_and(|found| found.iter().skip(1).flatten().all(|ip| is_ip(ip.as_str())))
}

/// Parses an IP address, allowing leading zeros.
fn parse_ip_lenient(text: &str) -> Option<IpAddr> {
    let (start, numbers) = text.split_at(text.rfind(':').map_or(0, |colon| colon + 1));
    if !numbers.contains('.') {
        return text.parse().ok();
    }
    let trimmed = numbers.split('.').map(|number| match number.trim_start_matches('0') {
        "" if !number.is_empty() => "0",
        number => number,
    });
    format!("{start}{}", trimmed.collect::<Vec<_>>().join(".")).parse().ok()
}

fn is_cidr(text: &str) -> bool {
    let Some((base, length)) = text.split_once('/') else { return false };
    let max_len = if base.contains(':') { 128 } else { 32 };
    !length.starts_with('+')
        && length.parse::<u32>().is_ok_and(|length| length <= max_len)
        && parse_ip_lenient(base).is_some()
}

/// Accepts 6, 8 or 20 bytes in hex: single bytes joined by `:` or `-`, pairs of bytes joined by `.`, or no separators.
fn is_mac(text: &str) -> bool {
    let digits: Vec<char> = text.chars().filter(char::is_ascii_hexdigit).collect();
    let is_formatted_as = |size: usize, separator: &str| {
        let parts = digits.chunks(size).map(|part| part.iter().collect::<String>());
        parts.collect::<Vec<_>>().join(separator) == text
    };
    matches!(digits.len(), 12 | 16 | 40)
        && [(2, ":"), (2, "-"), (4, "."), (40, "")]
            .into_iter()
            .any(|(size, separator)| is_formatted_as(size, separator))
}

/// Checks the issuer and Luhn checksum, ignoring non-digits.
fn is_credit_card(text: &str) -> bool {
    let digits: Vec<u32> = text.chars().filter_map(|char| char.to_digit(10)).collect();
    let issuer = digits.iter().take(4).fold(0_u32, |issuer, digit| issuer * 10 + digit);
    // By length and first four digits: Visa; Mastercard, Discover and JCB; American Express and JCB; Diners Club.
    let has_known_issuer = matches!(
        (digits.len(), issuer),
        (13 | 16, 4000..=4999)
            | (16, 5100..=5599 | 6011 | 6500..=6599 | 3500..=3599)
            | (15, 3400..=3499 | 3700..=3799 | 2131 | 1800)
            | (14, 3000..=3059 | 3600..=3699 | 3800..=3899)
    );
    let weighted = digits.iter().rev().zip([1_u32, 2].into_iter().cycle()).map(|(digit, weight)| digit * weight);
    has_known_issuer && weighted.map(|digit| digit / 10 + digit % 10).sum::<u32>() % 10 == 0
}

fn is_isbn10(text: &str) -> bool {
    let number = without_separators(text);
    let (digits, last) = number.split_at_checked(9).unwrap_or_default();
    let last: Option<u32> = if last == "X" { Some(10) } else { last.parse().ok().filter(|_| last.len() == 1) };
    let digits: Option<Vec<u32>> = digits.chars().map(|char| char.to_digit(10)).chain([last]).collect();
    digits.is_some_and(|digits| digits.iter().zip(1_u32..).map(|(digit, weight)| digit * weight).sum::<u32>() % 11 == 0)
}

fn is_isbn13(text: &str) -> bool {
    let digits: Option<Vec<u32>> = without_separators(text).chars().map(|char| char.to_digit(10)).collect();
    digits.filter(|digits| digits.len() == 13).is_some_and(|digits| {
        let weighted = digits.iter().zip([1_u32, 3].into_iter().cycle()).map(|(digit, weight)| digit * weight);
        weighted.sum::<u32>() % 10 == 0
    })
}

fn without_separators(number: &str) -> String {
    number.replace(['-', ' ', '\t', '\n', '\r', '\u{c}'], "")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    /// Per format, the strings that Kubernetes accepts and those it rejects.
    const CASES: &str = include_str!("../../testdata/formats.json");

    #[test]
    fn formats_match_kubernetes() {
        let cases: BTreeMap<String, [Vec<String>; 2]> = serde_json::from_str(CASES).expect("test data is JSON");
        for format in &FORMATS {
            assert!(cases.contains_key(format.name), "{} has no test cases", format.name);
        }
        let mut mismatches = Vec::new();
        for (format, texts) in &cases {
            for (texts, is_accepted) in texts.iter().zip([true, false]) {
                let unexpected = texts.iter().filter(|text| has_format(format, text) != is_accepted);
                mismatches.extend(unexpected.map(|text| (format, text, is_accepted)));
            }
        }
        assert!(mismatches.is_empty(), "{mismatches:#?}");
    }

    #[test]
    fn durations_have_units_in_words() {
        const HOUR: i64 = 3_600_000_000_000;
        for (text, nanos) in [
            ("-1h", Some(-HOUR)),
            ("3 days", Some(72 * HOUR)),
            ("1 day 2 hours", Some(26 * HOUR)),
            ("2 w", Some(336 * HOUR)),
            // As in Kubernetes, an unknown unit is skipped, and "1.5 days" is read as "5 days".
            ("1x 1d", Some(24 * HOUR)),
            ("1.5 days", Some(120 * HOUR)),
            ("1 month", None),
        ] {
            assert_eq!(duration(text), nanos, "{text}");
        }
        assert_eq!(bytes("YR==").as_deref(), Some(&b"a"[..]));
    }
}
