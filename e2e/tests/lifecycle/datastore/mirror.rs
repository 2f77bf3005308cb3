//! What only the external backend has to handle: etcd's other users, compactions and restores.

use anyhow::Result;
use e2e::host::sh;
use store::{Error, MemberInfo, Membership, Op, Store, WatchError, member_key};

use super::fixture::{Fixture, bytes, put, txn, value, watch};

#[test]
fn servers_read_each_others_writes_in_a_shared_etcd() -> Result<()> {
    Fixture::run("etcd-shared", async |fixture| {
        let (first, neighbor) = (fixture.open_external("a").await?, fixture.open_external("ab").await?);
        let record = |id| Op::Put { key: member_key(id), value: MemberInfo::default().encode(), lease: None };
        first.txn(txn(vec![record(1), record(2)])).await?;
        store::prepare_join(&fixture.config("second").dir, 2)?;
        let second = Store::open_external(fixture.config("second"), fixture.datastore("a")).await?;
        for round in 0..50 {
            put(&first, "k", &round.to_string()).await?;
            put(&neighbor, "k", "other").await?;
            second.read_barrier().await?;
            assert_eq!(value(&second, "k"), Some(bytes(&round.to_string())));
        }
        assert_eq!(second.status().leader_id, 1);
        first.step_down().await;
        second.membership().wait_for(Membership::is_leader).await?;
        second.shutdown().await?;
        first.membership().wait_for(Membership::is_leader).await?;
        Ok(())
    })
}

#[test]
fn watch_survives_an_outage_unless_etcd_compacts() -> Result<()> {
    Fixture::run("etcd-outage", async |fixture| {
        let store = fixture.open_external("a").await?;
        for compacts in [false, true] {
            let mut watcher = watch(&store, 0)?;
            fixture.network.set_link("store", "down")?;
            store.membership().wait_for(|membership| membership.leader_id == 0).await?;
            let (read, write) = tokio::join!(store.read_barrier(), put(&store, "refused", ""));
            assert!(matches!((read, write), (Err(Error::Timeout { .. }), Err(Error::Unavailable))));
            if compacts {
                fixture.etcd.compact()?;
            }
            fixture.network.set_link("store", "up")?;
            store.membership().wait_for(Membership::is_leader).await?;
            let revision = put(&store, "k", "v").await?;
            match watcher.next().await {
                Ok(batch) => assert!(!compacts && batch.revision == revision),
                Err(error) => assert!(compacts && matches!(error, WatchError::Compacted { .. }), "{error}"),
            }
        }
        assert_eq!(value(&store, "refused"), None);
        Ok(())
    })
}

#[test]
fn stops_when_etcd_loses_data() -> Result<()> {
    Fixture::run("etcd-loss", async |fixture| {
        let store = fixture.open_external("a").await?;
        let data = fixture.etcd.path("e0").display().to_string();
        put(&store, "k", "kept").await?;
        sh(&format!("cp -a {data} {data}.old"))?;
        put(&store, "k", "lost").await?;
        fixture.etcd.kill(0);
        sh(&format!("mv {data} {data}.new && mv {data}.old {data}"))?;
        fixture.etcd.start_member(0)?;
        assert!(store.stopped().await.to_string().contains("lost committed writes"));

        let store = fixture.open_external("a").await?;
        fixture.etcd.delete_all()?;
        assert!(store.stopped().await.to_string().contains("does not have this server's cluster"));
        assert_eq!(value(&store, "k"), Some(bytes("kept")), "clients never see the deletion");
        assert!(fixture.open_external("a").await.is_err(), "no empty cluster takes its place");
        Ok(())
    })
}
