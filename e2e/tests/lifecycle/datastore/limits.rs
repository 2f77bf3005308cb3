//! etcd's limits, permissions and alarms, and what etcd's operator sees of us.

use anyhow::Result;
use e2e::wait::{seconds, wait};
use store::{Error, Store, external::Datastore};

use super::fixture::{Fixture, put, put_op, txn};

#[test]
fn reports_etcds_limits_and_compacts_it() -> Result<()> {
    Fixture::run("etcd-limits", async |fixture| {
        let old_revision = fixture.etcd.write_foreign_key()?;
        let client_certificate = Some(fixture.etcd.user_certificate("minik8s")?);
        let datastore =
            Datastore { compaction_interval: Some(seconds(1)), client_certificate, ..fixture.datastore("a") };
        let store = Store::open_external(fixture.config("a"), datastore).await?;
        names_what_is_too_large(fixture, &store).await?;
        wait("compaction", seconds(60), || Ok((!fixture.etcd.has_revision(&old_revision)?).then_some(())))?;
        etcd_counts_lease_renewals_as_successful(fixture)?;
        restricted_user_sees_alarm_and_denied_compaction(fixture, &store)
    })
}

async fn names_what_is_too_large(fixture: &Fixture, store: &Store) -> Result<()> {
    let is_named = |error: &Error| matches!(error, Error::TooLargeForEtcd { key, .. } if key == "large");
    for size in [1600 << 10, 3 << 20] {
        let result = store.txn(txn(vec![put_op("small", ""), put_op("large", &"x".repeat(size))])).await;
        assert!(result.as_ref().is_err_and(is_named), "{size}: {result:?}");
    }
    let result = store.txn(txn((0..129).map(|n| put_op(&format!("k{n}"), "")).collect())).await;
    assert!(result.is_err_and(|error| error.to_string().contains("--max-txn-ops")));

    let embedded = Store::open(fixture.config("embedded")).await?;
    put(&embedded, "large", &"x".repeat(1600 << 10)).await?;
    store::restore(&fixture.config("moved"), embedded.export())?;
    let error = fixture.open_external("moved").await.err();
    assert!(error.as_ref().is_some_and(is_named), "{error:?}");
    Ok(())
}

fn etcd_counts_lease_renewals_as_successful(fixture: &Fixture) -> Result<()> {
    wait("successful lease renewal", seconds(60), || {
        let metrics = fixture.etcd.get("/metrics")?;
        let series = r#"grpc_server_handled_total{grpc_code="OK",grpc_method="LeaseKeepAlive""#;
        Ok(metrics.lines().any(|line| line.starts_with(series) && !line.ends_with(" 0")).then_some(()))
    })
}

fn restricted_user_sees_alarm_and_denied_compaction(fixture: &Fixture, store: &Store) -> Result<()> {
    let health = || store.datastore().expect("an external store").health;
    // Old releases, which `EXTERNAL_ETCD` may select, let every user compact.
    let needs_root = !fixture.etcd.get("/version")?.contains(r#""etcdserver":"3.4."#);
    fixture.etcd.set_space_alarm("ACTIVATE")?;
    fixture.etcd.restrict("minik8s")?;
    wait("alarm", seconds(60), || Ok(health().alarms.contains("NOSPACE").then_some(())))?;
    if needs_root {
        wait("denial", seconds(60), || Ok(health().compaction_error.filter(|error| error.contains("role root"))))?;
    }
    Ok(())
}
