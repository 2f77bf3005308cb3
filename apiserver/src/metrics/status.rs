//! The metrics of backups, snapshots, certificates, the disk and an external etcd. Pure.

use api::{
    cluster_api::{Datastore, LastBackup},
    metrics::{MetricType, MetricsPage},
};

use crate::cluster::status::report::Report;

pub fn write(page: &mut MetricsPage, report: &Report, last_backup: Option<&LastBackup>, uncovered: Option<usize>) {
    let mut gauge = |name: &str, help: &str, value: i64| {
        page.family(name, MetricType::Gauge, help);
        page.sample(name, &[], value as f64);
    };
    let time = last_backup.map_or(0, |backup| backup.time);
    gauge("minik8s_backup_last_complete_timestamp_seconds", "Start of the last complete backup, or 0.", time);
    if let Some(count) = uncovered {
        gauge("minik8s_backup_unprotected_claims", "Bound claims that are in no backup, nor excluded.", count as i64);
    }
    if let Some(snapshots) = report.snapshots {
        let time = snapshots.last_success.unwrap_or(0);
        gauge("minik8s_snapshot_last_success_timestamp_seconds", "Time of the newest scheduled snapshot, or 0.", time);
        gauge("minik8s_snapshot_overdue", "1 if scheduled snapshots have stopped.", snapshots.overdue.into());
    }
    if let Some(disk) = report.disk {
        gauge("minik8s_server_disk_size_bytes", "Size of the data directory's file system.", disk.size_bytes as i64);
        gauge("minik8s_server_disk_available_bytes", "Free space for the data directory.", disk.available_bytes as i64);
    }
    if let Some(datastore) = &report.datastore {
        let has_failed = datastore.compaction_error.is_some();
        gauge("minik8s_datastore_compaction_failed", "1 if the last compaction of etcd failed.", has_failed.into());
        let name = "minik8s_datastore_alarm";
        page.family(name, MetricType::Gauge, "1 if the external etcd has raised the alarm.");
        for alarm in Datastore::ALARMS {
            page.sample(name, &[("alarm", alarm)], datastore.alarms.iter().any(|active| active == alarm).into());
        }
    }
    let name = "minik8s_certificate_expiration_timestamp_seconds";
    page.family(name, MetricType::Gauge, "When a certificate expires.");
    for certificate in &report.certificates {
        let role = certificate.role.name();
        page.sample(name, &[("role", &role), ("name", &certificate.name)], certificate.not_after as f64);
    }
}
