//! What is reported also if nothing is wrong: the age of backups and snapshots, when certificates expire, and notes.

use api::{
    cluster_api::{CertificateExpiry, ScheduleStatus},
    meta::time::human_duration,
};

use crate::{Servers, quorum, text};

/// Empty if the status was forbidden.
pub fn lines(servers: &Servers) -> Vec<String> {
    let status = &servers.status;
    let Some(now) = status.time else { return Vec::new() };
    let backup = match &status.last_backup {
        Some(backup) if backup.id.is_empty() => text::ago(backup.time, now),
        Some(backup) => format!("{} ({} in {})", text::ago(backup.time, now), backup.id, backup.repository),
        None => "none recorded".to_owned(),
    };
    let mut lines = vec![format!("Last complete backup: {backup}")];
    if let Some(owner) = status.last_backup.as_ref().and_then(|it| it.same_file_system_as.as_ref()) {
        lines.push(format!("That backup is on the same file system as the data of {owner}, and is lost with it"));
    }
    lines.extend(status.backup_schedule.map(|it| schedule("backup", it, now)));
    lines.extend(status.s3_snapshot_schedule.map(|it| schedule("snapshot in S3", it, now)));
    for member in &status.members {
        let subject = format!("snapshot on {}", member.name.as_ref().unwrap_or(&member.id));
        lines.extend(member.snapshots.map(|it| schedule(&subject, it, now)));
    }
    lines.push(format!("Certificates expire: {}", first_of_each_role(status.certificates.clone(), now)));
    // Without a leader, this is part of the finding.
    if status.has_leader() {
        lines.extend(quorum::moves(status));
    }
    for server in servers.settings.servers.iter().filter(|server| !server.overridden.is_empty()) {
        lines.push(format!(
            "Note: the cluster's settings replace these in the flags or config files of {}: {}",
            server.name,
            server.overridden.join(", ")
        ));
    }
    lines
}

fn schedule(subject: &str, status: ScheduleStatus, now: i64) -> String {
    let last = status.last_success.map_or_else(|| "none".to_owned(), |time| text::ago(time, now));
    let mut notes = match status.interval_seconds {
        0 => "disabled".to_owned(),
        seconds => format!("every {}", human_duration(seconds)),
    };
    if let Some(failures @ 1..) = status.failures {
        notes += &format!("; {failures} failed or incomplete since");
    }
    if status.overdue {
        notes += "; OVERDUE";
    }
    format!("Last scheduled {subject}: {last} ({notes})")
}

fn first_of_each_role(mut certificates: Vec<CertificateExpiry>, now: i64) -> String {
    certificates.sort_by_key(|it| (it.role, it.not_after));
    certificates.dedup_by_key(|it| it.role);
    let describe = |it: &CertificateExpiry| match it.not_after - now {
        ..0 => format!("{} EXPIRED", it.role.name()),
        left => format!("{} in {}", it.role.name(), human_duration(left)),
    };
    Vec::from_iter(certificates.iter().map(describe)).join(", ")
}
