//! Adds log lines and key names to the evidence of findings.

use anyhow::Result;
use client::request::{ResourcePath, with_query};
use doctor::{Attachment, Finding, Skipped};
use futures_util::future::join_all;
use serde_json::Value;

use super::reader::{JSON, Reader, reason, relayed};
use crate::util::admin_client::status_of;

/// More findings than anyone reads at once.
const MAX_ATTACHMENTS: usize = 30;
const LOG_LINES: usize = 10;
const MAX_LOG_BYTES: usize = 64 << 10;
const MAX_LINE_CHARS: usize = 300;

pub async fn fetch(reader: &Reader, findings: &mut [Finding]) -> Option<Skipped> {
    let mut requests: Vec<_> =
        findings.iter_mut().filter(|it| it.attachment.is_some()).map(|it| relayed(attach(reader, it))).collect();
    let too_many = (requests.len() > MAX_ATTACHMENTS).then(|| format!("one run reads {MAX_ATTACHMENTS}; use -n"));
    requests.truncate(MAX_ATTACHMENTS);
    let failure = join_all(requests).await.into_iter().find_map(Result::err).map(|error| reason(&error));
    failure.or(too_many).map(|reason| Skipped { check: "the logs or keys of some findings".to_owned(), reason })
}

async fn attach(reader: &Reader, finding: &mut Finding) -> Result<()> {
    let object = &finding.object;
    let namespace = object.namespace.as_deref().unwrap_or_default();
    match &finding.attachment {
        Some(Attachment::Log { pod, container, previous }) => {
            let pod = ResourcePath { group: "", version: "v1", namespace, plural: "pods", name: pod };
            let query = [
                ("container", container.clone()),
                ("tailLines", LOG_LINES.to_string()),
                ("limitBytes", MAX_LOG_BYTES.to_string()),
            ];
            let path = with_query(format!("{pod}/log"), &query);
            let log = match reader.get(&format!("{path}&previous={previous}"), "*/*", "read a log").await {
                Ok(log) if *previous || !log.is_empty() => log,
                Err(error) if status_of(&error) != Some(reqwest::StatusCode::BAD_REQUEST) => return Err(error),
                // The container may have restarted since the pods were listed.
                _ => {
                    reader.get(&format!("{path}&previous={}", !previous), "*/*", "read a log").await.unwrap_or_default()
                }
            };
            let log = strip_colors(&String::from_utf8_lossy(&log));
            let lines = log.lines().filter(|line| !line.trim().is_empty()).take(LOG_LINES);
            finding.evidence.extend(lines.map(|line| format!("log: {}", shorten(&line.replace('\t', "  ")))));
        }
        Some(Attachment::Keys) => {
            let plural = format!("{}s", object.kind.to_lowercase());
            let path =
                ResourcePath { group: "", version: "v1", namespace, plural: &plural, name: &object.name }.to_string();
            let content: Value = serde_json::from_slice(&reader.get(&path, JSON, "read keys").await?)?;
            let maps = ["data", "binaryData"].into_iter().filter_map(|field| content[field].as_object());
            let keys = maps.flat_map(|map| map.keys().map(String::as_str)).collect::<Vec<_>>().join(", ");
            finding.evidence.push(format!("Its keys: {}", shorten(if keys.is_empty() { "none" } else { &keys })));
        }
        None => {}
    }
    Ok(())
}

fn shorten(line: &str) -> String {
    line.char_indices().nth(MAX_LINE_CHARS).map_or_else(|| line.to_owned(), |(end, _)| format!("{}...", &line[..end]))
}

/// Removes SGR sequences. Other control characters stay, and are escaped on output.
fn strip_colors(log: &str) -> String {
    const CSI: &str = "\x1b[";
    let mut parts = log.split(CSI);
    let mut plain = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        match part.trim_start_matches(|c: char| c.is_ascii_digit() || c == ';').strip_prefix('m') {
            Some(text) => plain.push_str(text),
            None => plain.extend([CSI, part]),
        }
    }
    plain
}

#[cfg(test)]
mod tests {
    use super::strip_colors;

    #[test]
    fn strips_only_color_sequences() {
        assert_eq!(strip_colors("5m \x1b[1;31mred\x1b[m \x1b[2J\x1b["), "5m red \x1b[2J\x1b[");
    }
}
