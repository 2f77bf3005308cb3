use std::{collections::BTreeSet, fs};

use tempfile::{TempDir, tempdir};

use super::*;
use crate::replicated_log::{
    log::{Config, Log},
    record::Cursor,
};

const MAX_BYTES: usize = 256 << 10;

fn open(dir: &TempDir, cluster: &str) -> Log<TrashPolicy> {
    let config = Config { dir: dir.path().join("trash"), cluster: cluster.into(), max_bytes: MAX_BYTES };
    Log::open(config, TrashPolicy::default(), 0).unwrap()
}

fn deletion(uid: &str, class: Class, namespace: &str, deleted_with: &str) -> Draft {
    let summary = DeletedObject { uid: uid.into(), deleted_with: deleted_with.into(), ..DeletedObject::default() };
    let deletion = Deletion { attempt: 0, key: String::new(), resource_version: 1, store_bytes: 0, summary };
    let entry = Entry::Deletion(Box::new(deletion));
    Draft { entry, sealed: format!("content-of-{uid}"), revision: 0, class, namespace: namespace.into() }
}

/// A record's sequence number and time equal its revision.
fn append(log: &mut Log<TrashPolicy>, revision: Revision, drafts: impl IntoIterator<Item = Draft>) {
    let mut lines = Vec::new();
    for (revision, draft) in (revision..).zip(drafts) {
        Draft { revision, ..draft }.encode(Position { origin: 1, sequence: revision }, revision as i64, &mut lines);
    }
    log.append(&lines).unwrap();
}

fn uids(log: &Log<TrashPolicy>) -> BTreeSet<String> {
    let mut uids = BTreeSet::new();
    let add = |record: &Record<'_>| {
        if let Some((Entry::Deletion(deletion), _)) = decode(record) {
            uids.insert(deletion.summary.uid);
        }
    };
    log.snapshot().unwrap().for_each(add).unwrap();
    uids
}

#[test]
fn churn_displaces_neither_a_users_cascade_nor_another_namespace() {
    for (class, namespace) in [(Class::User, "loud"), (Class::ServiceAccount, "shop"), (Class::Automatic, "shop")] {
        let dir = tempdir().unwrap();
        let mut log = open(&dir, "c");
        let cascade = [
            deletion("set", Class::User, "shop", ""),
            deletion("claim", Class::Automatic, "shop", "set"),
            deletion("volume", Class::Automatic, "shop", "claim"),
        ];
        append(&mut log, 1, cascade);
        append(&mut log, 4, (0..2000).map(|number| deletion(&number.to_string(), class, namespace, "")));
        let kept = uids(&log);
        assert!(log.has_overflowed && log.bytes() <= MAX_BYTES && !kept.contains("0"), "{class:?}");
        assert!(["set", "claim", "volume", "1999"].into_iter().all(|uid| kept.contains(uid)), "{class:?}");

        log.shrink(MAX_BYTES / 16).unwrap();
        assert!(log.bytes() <= MAX_BYTES / 16 && uids(&log).contains("volume"), "{class:?}");
    }
}

#[test]
fn holds_a_whole_store_that_exceeds_the_limit_also_after_a_restart() {
    const OBJECTS: usize = 300;
    const OBJECT_BYTES: usize = 4 << 10;
    let dir = tempdir().unwrap();
    let drafts = (0..OBJECTS).map(|number| {
        let mut draft = deletion(&number.to_string(), Class::User, "shop", "");
        let Entry::Deletion(deletion) = &mut draft.entry else { unreachable!() };
        deletion.store_bytes = (OBJECTS - number) * OBJECT_BYTES;
        Draft { sealed: "x".repeat(OBJECT_BYTES * 4 / 3), ..draft }
    });
    append(&mut open(&dir, "c"), 1, drafts);
    let log = open(&dir, "c");
    assert!(log.bytes() > MAX_BYTES);
    assert_eq!(uids(&log).len(), OBJECTS);
}

#[test]
fn purge_outlasts_expiry_and_a_restart_but_spares_a_later_deletion() {
    for purge in [Entry::Purge(vec!["a".into()]), Entry::PurgeAll] {
        let dir = tempdir().unwrap();
        let mut log = open(&dir, "c");
        append(&mut log, 1, [deletion("a", Class::User, "n", ""), Draft::purge(purge, 0)]);
        let files = fs::read_dir(dir.path().join("trash")).unwrap();
        let content: String = files.map(|file| fs::read_to_string(file.unwrap().path()).unwrap()).collect();
        assert!(!content.contains("content-of-a"), "{content}");
        log.expire(&log.stored()).unwrap();

        let mut log = open(&dir, "c");
        let mut from_a_peer = Vec::new();
        deletion("a", Class::User, "n", "").encode(Position { origin: 2, sequence: 1 }, 1, &mut from_a_peer);
        log.append(&from_a_peer).unwrap();
        assert!(uids(&log).is_empty());
        append(&mut log, 3, [deletion("a", Class::User, "n", "")]);
        assert!(uids(&log).contains("a"));
    }
}

#[test]
fn another_clusters_records_are_hidden_until_they_expire() {
    let dir = tempdir().unwrap();
    append(&mut open(&dir, "c"), 1, [deletion("a", Class::User, "n", "")]);
    let mut other = open(&dir, "other");
    other.expire(&Cursor::default()).unwrap();
    assert!(uids(&other).is_empty());
    assert!(uids(&open(&dir, "c")).contains("a"));
    other.expire(&other.stored()).unwrap();
    assert!(uids(&open(&dir, "c")).is_empty());
}

#[test]
fn purge_of_a_namespace_covers_only_what_was_deleted_with_it() {
    let dir = tempdir().unwrap();
    let mut log = open(&dir, "c");
    let mut drafts =
        [("earlier", ""), ("ns", ""), ("content", "ns")].map(|(uid, parent)| deletion(uid, Class::User, "n", parent));
    for draft in &mut drafts {
        if let Entry::Deletion(deletion) = &mut draft.entry {
            deletion.summary.namespace_uid = "ns".into();
        }
    }
    append(&mut log, 1, drafts);
    append(&mut log, 4, [Draft::purge(Entry::Purge(vec!["ns".into()]), 0)]);
    assert_eq!(Vec::from_iter(uids(&log)), ["earlier"]);
}
