//! CoreDNS' `rewrite` plugin, for a query's name and type. Pure.

use hickory_proto::rr::RecordType;
use regex::Regex;

use super::{Defect, Question, absolute, parse_regex, parse_type, syntax::Directive};

/// The longest DNS name. It bounds what a chain of rules can expand a name to.
const MAX_NAME_BYTES: usize = 255;

#[derive(Debug)]
pub struct Rewrite {
    rule: Rule,
    /// Whether later rules apply after this one has matched.
    continues: bool,
}

/// What to match, and its replacement.
#[derive(Debug)]
enum Rule {
    Exact(String, String),
    Prefix(String, String),
    Suffix(String, String),
    Substring(String, String),
    /// The replacement is the whole new name, with groups as `${1}`.
    Regex(Regex, String),
    Type(RecordType, RecordType),
}

impl Rewrite {
    pub fn parse(directive: &Directive) -> Result<Rewrite, Defect> {
        // The lines of a block continue the arguments.
        let words: Vec<&str> = [directive].into_iter().chain(&directive.block).flat_map(Directive::words).collect();
        let (continues, arguments) = match &words[1..] {
            [mode @ ("continue" | "stop"), rest @ ..] => (*mode == "continue", rest),
            rest => (false, rest),
        };
        let rule = match *arguments {
            ["type", from, to] => Rule::Type(parse_type(from)?, parse_type(to)?),
            ["name", from, to] => Rule::for_name("exact", from, to)?,
            ["name", matching, from, to, ref options @ ..] => {
                check_answer_options(options)?;
                Rule::for_name(matching, from, to)?
            }
            _ => return Err(Defect::Unsupported(arguments.join(" "))),
        };
        Ok(Rewrite { rule, continues })
    }
}

/// Applies rules in order. Returns whether any matched.
pub fn apply(rewrites: &[Rewrite], question: &mut Question) -> bool {
    let mut has_matched = false;
    for rewrite in rewrites {
        let Some(rewritten) = rewrite.rule.apply(question) else { continue };
        (*question, has_matched) = (rewritten, true);
        if !rewrite.continues || question.name.len() > MAX_NAME_BYTES {
            break;
        }
    }
    has_matched
}

/// Accepts the options that restore the queried name in the answer, which the server always does.
fn check_answer_options(mut options: &[&str]) -> Result<(), Defect> {
    loop {
        options = match options {
            [] => return Ok(()),
            ["answer", "auto", rest @ ..] | ["answer", "name", _, _, rest @ ..] => rest,
            _ => return Err(Defect::Unsupported(options.join(" "))),
        };
    }
}

impl Rule {
    fn for_name(matching: &str, from: &str, to: &str) -> Result<Rule, Defect> {
        if to.len() > MAX_NAME_BYTES {
            return Err(Defect::Invalid("name", to.to_owned()));
        }
        Ok(match matching {
            "exact" => Rule::Exact(absolute(from), absolute(to)),
            "prefix" => Rule::Prefix(from.to_lowercase(), to.to_lowercase()),
            "suffix" => Rule::Suffix(absolute(from), absolute(to)),
            "substring" => Rule::Substring(from.to_lowercase(), to.to_lowercase()),
            "regex" => Rule::Regex(parse_regex(from)?, to.replace('{', "${")),
            _ => return Err(Defect::Unsupported(matching.to_owned())),
        })
    }

    fn apply(&self, Question { name, kind }: &Question) -> Option<Question> {
        let name = match self {
            Rule::Type(from, to) => return (from == kind).then(|| Question { name: name.clone(), kind: *to }),
            Rule::Exact(from, to) => (name == from).then(|| to.clone())?,
            Rule::Prefix(from, to) => format!("{to}{}", name.strip_prefix(from.as_str())?),
            Rule::Suffix(from, to) => format!("{}{to}", name.strip_suffix(from.as_str())?),
            Rule::Substring(from, to) => name.contains(from.as_str()).then(|| name.replace(from.as_str(), to))?,
            Rule::Regex(from, to) => {
                let mut expanded = String::new();
                from.captures(name)?.expand(to, &mut expanded);
                expanded
            }
        };
        Some(Question { name: absolute(&name), kind: *kind })
    }
}
