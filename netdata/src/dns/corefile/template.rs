//! CoreDNS' `template` plugin: responses built from the query's name. Pure.

use hickory_proto::{
    op::ResponseCode,
    rr::{Name, RData, Record, RecordType},
};
use regex::{Captures, Regex};

use super::{Defect, Question, absolute, longest_zone, parse_domain, parse_regex, parse_type, syntax::Directive};

/// For a record that gives none, as in CoreDNS.
const DEFAULT_TTL: u32 = 3600;
/// These two bound the work for one query.
const MAX_OPTIONS: usize = 64;
const MAX_RECORD_BYTES: usize = 1024;

#[derive(Debug)]
pub struct Template {
    kind: RecordType,
    zones: Vec<String>,
    /// Empty matches all names.
    patterns: Vec<Regex>,
    /// The zones in which a name that matches no pattern goes on to the next plugin, instead of failing.
    fallthrough: Vec<String>,
    code: ResponseCode,
    answers: Vec<RecordTemplate>,
    authorities: Vec<RecordTemplate>,
    additionals: Vec<RecordTemplate>,
}

pub struct Response {
    pub code: ResponseCode,
    pub answers: Vec<Record>,
    pub authorities: Vec<Record>,
    pub additionals: Vec<Record>,
}

/// A line of a zone file, with the Go template actions that only insert a value.
#[derive(Debug)]
struct RecordTemplate(Vec<Part>);

#[derive(Debug)]
enum Part {
    Text(String),
    Name,
    Zone,
    Type,
    Group(String),
    Match(usize),
}

impl Template {
    /// `block_zones` are the zones of the enclosing server block.
    pub fn parse(directive: &Directive, block_zones: &[String]) -> Result<Template, Defect> {
        let words = directive.words();
        let [_, "IN" | "ANY", kind, ref zones @ ..] = *words else { return Err(Defect::Unsupported(words.join(" "))) };
        if directive.block.len() > MAX_OPTIONS {
            return Err(Defect::TooMany(MAX_OPTIONS, "options"));
        }
        let zones_or = |zones: &[&str], default: &[String]| match zones {
            [] => default.to_vec(),
            _ => zones.iter().map(|zone| parse_domain(zone)).collect(),
        };
        let mut template = Template {
            kind: parse_type(kind)?,
            zones: zones_or(zones, block_zones),
            patterns: Vec::new(),
            fallthrough: Vec::new(),
            code: ResponseCode::NoError,
            answers: Vec::new(),
            authorities: Vec::new(),
            additionals: Vec::new(),
        };
        let records =
            |lines: &[&str]| lines.iter().map(|line| RecordTemplate::parse(line)).collect::<Result<Vec<_>, _>>();
        for option in &directive.block {
            match &*option.words() {
                ["match", patterns @ ..] => {
                    for pattern in patterns {
                        template.patterns.push(parse_regex(pattern)?);
                    }
                }
                ["answer", lines @ ..] => template.answers.extend(records(lines)?),
                ["authority", lines @ ..] => template.authorities.extend(records(lines)?),
                ["additional", lines @ ..] => template.additionals.extend(records(lines)?),
                ["rcode", code] => template.code = parse_code(code)?,
                ["fallthrough", zones @ ..] => template.fallthrough = zones_or(zones, &[String::new()]),
                // Obsolete in CoreDNS too: the target of a CNAME is always resolved.
                ["upstream", ..] => {}
                other => return Err(Defect::Unsupported(other.join(" "))),
            }
        }
        Ok(template)
    }

    /// Returns `None` if the query goes on to the next template or plugin.
    pub fn respond(&self, question: &Question) -> Option<Response> {
        let zone = longest_zone(&self.zones, &question.name)?;
        if self.kind != question.kind && ![self.kind, question.kind].contains(&RecordType::ANY) {
            return None;
        }
        let failure = Response {
            code: ResponseCode::ServFail,
            answers: Vec::new(),
            authorities: Vec::new(),
            additionals: Vec::new(),
        };
        let groups = self.patterns.iter().find_map(|pattern| pattern.captures(&question.name));
        if groups.is_none() && !self.patterns.is_empty() {
            return longest_zone(&self.fallthrough, &question.name).is_none().then_some(failure);
        }
        let render = |records: &[RecordTemplate]| -> Option<Vec<Record>> {
            records.iter().map(|record| record.render(question, zone, groups.as_ref())).collect()
        };
        Some(match (render(&self.answers), render(&self.authorities), render(&self.additionals)) {
            (Some(answers), Some(authorities), Some(additionals)) => {
                Response { code: self.code, answers, authorities, additionals }
            }
            _ => failure,
        })
    }
}

impl RecordTemplate {
    fn parse(line: &str) -> Result<RecordTemplate, Defect> {
        if line.len() > MAX_RECORD_BYTES {
            return Err(Defect::TooMany(MAX_RECORD_BYTES, "bytes in a record"));
        }
        let invalid = || Defect::Invalid("record", line.to_owned());
        let (mut parts, mut rest) = (Vec::new(), line);
        while let Some((text, after)) = rest.split_once("{{") {
            let (action, after) = after.split_once("}}").ok_or_else(invalid)?;
            let part = Part::parse(action).ok_or_else(|| Defect::Unsupported(action.trim().to_owned()))?;
            parts.extend([Part::Text(text.to_owned()), part]);
            rest = after;
        }
        parts.push(Part::Text(rest.to_owned()));
        // Other records are valid or not depending on the query.
        let is_checkable = parts.iter().all(|part| matches!(part, Part::Text(_) | Part::Name | Part::Zone));
        let (record, sample) = (RecordTemplate(parts), Question { name: "example.".to_owned(), kind: RecordType::A });
        if is_checkable && record.render(&sample, "example", None).is_none() { Err(invalid()) } else { Ok(record) }
    }

    fn render(&self, question: &Question, zone: &str, groups: Option<&Captures<'_>>) -> Option<Record> {
        let mut line = String::new();
        for part in &self.0 {
            match part {
                Part::Text(text) => line.push_str(text),
                Part::Name => line.push_str(&question.name),
                Part::Zone => line.push_str(&absolute(zone)),
                Part::Type => line.push_str(&question.kind.to_string()),
                Part::Group(name) => line.extend(groups?.name(name).map(|group| group.as_str())),
                Part::Match(index) => line.extend(groups?.get(*index).map(|group| group.as_str())),
            }
        }
        parse_record(&line)
    }
}

impl Part {
    fn parse(action: &str) -> Option<Part> {
        Some(match *action.split_whitespace().collect::<Vec<_>>() {
            [".Name" | ".Question.Name"] => Part::Name,
            [".Zone"] => Part::Zone,
            [".Type"] => Part::Type,
            [".Class"] => Part::Text("IN".to_owned()),
            ["index", ".Match", index] => Part::Match(index.parse().ok()?),
            [field] => Part::Group(field.strip_prefix(".Group.")?.to_owned()),
            _ => return None,
        })
    }
}

/// Parses `NAME [TTL] [IN] TYPE DATA`.
fn parse_record(line: &str) -> Option<Record> {
    let (name, mut rest) = line.trim().split_once(char::is_whitespace)?;
    let mut ttl = DEFAULT_TTL;
    loop {
        let (word, after) = rest.trim_start().split_once(char::is_whitespace)?;
        if let Ok(seconds) = word.parse::<u32>() {
            ttl = seconds;
        } else if !word.eq_ignore_ascii_case("IN") {
            let data = RData::try_from_str(parse_type(word).ok()?, after).ok()?;
            return Some(Record::from_rdata(Name::from_ascii(absolute(name)).ok()?, ttl, data));
        }
        rest = after;
    }
}

fn parse_code(text: &str) -> Result<ResponseCode, Defect> {
    Ok(match text {
        "NOERROR" => ResponseCode::NoError,
        "FORMERR" => ResponseCode::FormErr,
        "SERVFAIL" => ResponseCode::ServFail,
        "NXDOMAIN" => ResponseCode::NXDomain,
        "NOTIMP" => ResponseCode::NotImp,
        "REFUSED" => ResponseCode::Refused,
        _ => return Err(Defect::Unsupported(format!("rcode {text}"))),
    })
}
