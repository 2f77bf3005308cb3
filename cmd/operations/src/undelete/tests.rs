//! Which objects belong to a deletion.

use std::collections::BTreeSet;

use api::{
    cluster_api::trash::DeletedObject,
    meta,
    well_known::{LOCAL_PROVISIONER, VOLUME_NODE_LABEL},
};
use node::volumes::trash::protocol::Entry;
use serde_json::{Value, json};

use super::{
    claims,
    contents::{Contents, TrashedVolume},
    helm::{self, Part},
    purge, reports,
    target::{Name, Target},
    volumes::is_retained_for,
};
use crate::{backup::manifest::CLAIM, cluster::reference, migration::ObjectId};

/// Each line is `UID KIND NAME DELETED_WITH RELEASE`, with `-` for none. They are in the namespace `shop` with the UID
/// `ns`, and 100 seconds apart.
fn trash(lines: &[&str]) -> Contents {
    let object = |(index, line): (usize, &&str)| {
        let words = Vec::from_iter(line.split(' ').map(|word| if word == "-" { "" } else { word }.to_owned()));
        let [uid, kind, name, deleted_with, helm_release] = words.try_into().expect("five words");
        DeletedObject {
            time: 100 * index as i64,
            revision: index as u64,
            api_version: "v1".to_owned(),
            namespace: if kind == "Namespace" { "" } else { "shop" }.to_owned(),
            namespace_uid: "ns".to_owned(),
            kind: kind.replace("Claim", CLAIM),
            name,
            uid,
            deleted_with,
            helm_release,
            ..DeletedObject::default()
        }
    };
    Contents { objects: lines.iter().enumerate().map(object).collect(), ..Contents::default() }
}

fn uids(objects: &[&DeletedObject]) -> String {
    Vec::from_iter(BTreeSet::from_iter(objects.iter().map(|object| object.uid.as_str()))).join(" ")
}

fn listed(contents: &Contents) -> Vec<String> {
    contents.deletions().iter().map(|it| format!("{} {}: {}", it.kind(), it.name(), uids(&it.members))).collect()
}

fn part(kind: &str, name: &str) -> Part {
    Part { kind: kind.to_owned(), namespace: "shop".to_owned(), name: name.to_owned() }
}

#[test]
fn namespace_has_what_its_deletion_removed() {
    let contents = trash(&[
        "a ConfigMap old - -",
        "ns Namespace shop - -",
        "b Secret login ns db",
        "c Claim data unkept-owner -",
        "d Secret sh.helm.release.v1.db.v1 ns db",
    ]);
    assert_eq!(listed(&contents), ["ConfigMap old: a", "Namespace shop: b c d ns"]);
    let release = contents.deletions_of(&Target::Release { namespace: "shop".into(), name: "db".into() });
    assert_eq!(Vec::from_iter(release.iter().map(|it| uids(&it.members))), ["b d"]);

    let target = Target::Object { id: ObjectId::new(("", "Namespace"), "", "shop"), api_version: "v1".into() };
    for (id, expected) in [(None, "a b c d ns"), (Some("ns"), "b c d ns"), (Some("other"), "")] {
        let name = Name { kind: "ns".into(), namespace: String::new(), name: "shop".into(), id: id.map(Into::into) };
        assert_eq!(uids(&purge::of_target(&contents, &target, &name)), expected, "{id:?}");
    }
}

#[test]
fn release_has_its_last_manifest_and_not_what_upgrades_removed() {
    let mut contents = trash(&[
        "a Secret login - db",
        "b Secret sh.helm.release.v1.db.v1 - db",
        "c Secret sh.helm.release.v1.db.v1 - db",
        "d ConfigMap removed - db",
        "e Service db - db",
        "f Claim data e -",
        "g Secret sh.helm.release.v1.db.v2 - db",
    ]);
    contents.uninstalls.insert("b".into(), vec![part("Secret", "login")]);
    contents.uninstalls.insert("g".into(), vec![part("Secret", "login"), part("Service", "db")]);
    assert_eq!(listed(&contents), ["release db: a b", "ConfigMap removed: d", "release db: e f g"]);
}

#[test]
fn release_has_the_latest_copy_of_each_record() {
    let names = ["a Secret sh.helm.release.v1.db.v1 - db", "b Secret sh.helm.release.v1.db.v1 - db"];
    let mut contents = trash(&[names[0], names[1], "c Secret sh.helm.release.v1.db.v2 - db"]);
    contents.objects.iter_mut().for_each(|object| object.time = 0);
    contents.uninstalls.insert("c".into(), Vec::new());
    assert_eq!(listed(&contents), ["release db: b c"]);
}

#[test]
fn volume_without_a_kept_claim_can_come_back() {
    let mut contents = trash(&["a Claim data - -", "b Secret login - -"]);
    for (claim, claim_uid) in [("data", "a"), ("cache", "z")] {
        let (claim, claim_uid) = (claim.to_owned(), claim_uid.to_owned());
        let entry =
            Entry { time: 50, claim, claim_uid, volume: reference("PersistentVolume", "", "v"), ..Entry::default() };
        contents.volumes.push(TrashedVolume { node: "n".into(), entry });
    }
    contents.add_missing_claims();
    assert_eq!(
        listed(&contents),
        ["PersistentVolumeClaim data: a", "PersistentVolumeClaim cache: z", "Secret login: b"]
    );
}

/// What a node reports of the claim `shop/data`.
fn report(node: &str, uid: &str, claim_uid: &str) -> TrashedVolume {
    let volume = json!({
        "metadata": {"name": "v", "uid": uid, "labels": {VOLUME_NODE_LABEL: node}},
        "spec": {
            "claimRef": {"namespace": "shop", "name": "data", "uid": claim_uid},
            "csi": {"driver": LOCAL_PROVISIONER, "volumeHandle": "h"},
        },
    });
    let (namespace, claim, handle) = ("shop".to_owned(), "data".to_owned(), "h".to_owned());
    let entry = Entry { time: 999, namespace, claim, handle, claim_uid: claim_uid.into(), volume, ..Entry::default() };
    TrashedVolume { node: node.to_owned(), entry }
}

#[test]
fn volume_is_accepted_only_as_the_servers_record_it() {
    let records = [report("a", "v", "c").entry.volume];
    let mut contents = trash(&["c Claim data - -", "s Secret login - -"]);
    let mut altered = report("a", "v", "c");
    altered.entry.volume["spec"]["csi"]["driver"] = "other".into();
    let forged = [("b", "v", "c"), ("b", "x", "c"), ("a", "v", "x"), ("b", "x", "s")];
    let mut reported = vec![altered];
    reported.extend(forged.map(|(node, uid, claim_uid)| report(node, uid, claim_uid)));
    reports::accept(&mut contents, reported, &records);
    assert_eq!((contents.volumes.len(), contents.rejected.len()), (1, forged.len()));
    assert_eq!((&contents.volumes[0].entry.volume, contents.volumes[0].obstacle()), (&records[0], None));
}

#[test]
fn unrecorded_volume_is_local_and_displaces_no_deletion() {
    let mut contents = trash(&["c Claim data - -", "s Secret login - -"]);
    let mut forged = report("b", "s", "x");
    forged.entry.volume["spec"]["csi"] = json!({"driver": "other", "nodePublishSecretRef": {"name": "login"}});
    reports::accept(&mut contents, vec![forged], &[]);
    contents.add_missing_claims();
    let csi = &contents.volumes[0].entry.volume["spec"]["csi"];
    assert_eq!(*csi, json!({"driver": LOCAL_PROVISIONER, "volumeHandle": "h"}));
    assert_eq!(
        listed(&contents),
        ["PersistentVolumeClaim data: x", "PersistentVolumeClaim data: c", "Secret login: s"]
    );
}

#[test]
fn unrecorded_claim_of_two_nodes_is_refused() {
    for (node, claim_uid, expected) in [("b", "c", 2), ("b", "x", 2), ("a", "x", 0)] {
        let mut contents = Contents::default();
        reports::accept(&mut contents, vec![report("a", "v", "c"), report(node, "w", claim_uid)], &[]);
        assert_eq!(contents.volumes.iter().filter_map(TrashedVolume::obstacle).count(), expected, "{node} {claim_uid}");
    }
}

#[test]
fn repeated_purge_names_what_a_node_could_not_remove() {
    let mut contents = Contents::default();
    let mut left = report("a", "v", "c");
    left.entry.unavailable = Some("its disk is not mounted".to_owned());
    reports::accept(&mut contents, vec![left, report("a", "w", "d")], &[]);
    let failures = purge::left_behind(&contents, "shop");
    assert!(failures.len() == 1 && failures[0].contains("its disk is not mounted"), "{failures:?}");
    assert!(purge::left_behind(&contents, "other").is_empty());
}

#[test]
fn record_gets_only_objects_that_name_its_release_and_hides_none_elsewhere() {
    for (namespace, release, release_namespace, expected) in [
        ("shop", "db", None, &["release db: a r"][..]),
        ("shop", "web", Some("shop"), &["Role x: a", "release db: r"]),
        ("bank", "db", Some("bank"), &["Role x: a", "release db: r"]),
        ("bank", "db", Some("shop"), &["Role x: a", "release db: a r"]),
        ("", "db", None, &["Role x: a", "release db: r"]),
        ("", "db", Some("bank"), &["Role x: a", "release db: r"]),
        ("", "db", Some("shop"), &["Role x: a", "release db: a r"]),
    ] {
        let mut contents = trash(&[&format!("a Role x - {release}"), "r Secret sh.helm.release.v1.db.v1 - db"]);
        contents.objects[0].namespace = namespace.to_owned();
        contents.release_namespaces.extend(release_namespace.map(|it| ("a".to_owned(), it.to_owned())));
        contents.uninstalls.insert("r".into(), vec![Part { namespace: namespace.to_owned(), ..part("Role", "x") }]);
        assert_eq!(listed(&contents), expected, "{namespace} {release} {release_namespace:?}");
    }
}

#[test]
fn claim_gets_only_a_volume_that_names_it() {
    let saved = json!({"metadata": {"namespace": "shop", "name": "data", "uid": "c"}, "status": {"phase": "Bound"}});
    for (holder, expected) in [
        (json!({"uid": "c"}), Some(true)),
        (json!({"namespace": "shop", "name": "data"}), Some(true)),
        (json!({"namespace": "shop", "name": "data", "uid": "x"}), Some(false)),
        (Value::Null, None),
    ] {
        assert_eq!(is_retained_for(&json!({"spec": {"claimRef": holder}}), &saved).ok(), expected, "{holder}");
    }
}

#[test]
fn stateful_set_gets_the_latest_claims_of_its_pods_or_misses_them() {
    let spec = json!({"replicas": 2, "volumeClaimTemplates": [{"metadata": {"name": "data"}}]});
    let metadata = json!({"namespace": "shop", "name": "db"});
    let set = json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": metadata, "spec": spec,
        "status": {"replicas": 0}});
    let contents = trash(&[
        "a Claim data-db-7 - -",
        "b Claim data-db-0 - -",
        "c Claim data-db-0 - -",
        "d Claim data-db-1 - -",
        "e Claim other - -",
        "f StatefulSet db - -",
    ]);
    let existing = [reference(CLAIM, "shop", "data-db-1")];
    let present = BTreeSet::from_iter(existing.iter().map(ObjectId::of));
    assert_eq!(uids(&claims::needed_by((&contents.objects[5], &set), &contents.objects, &present)), "c");
    let saved = [set];
    assert_eq!(Vec::from_iter(claims::lost(&saved, &existing).into_iter().map(|(_, id)| id.name)), ["data-db-0"]);
}

fn record(revision: u8, manifest: &str) -> Value {
    let mut record = reference("Secret", "shop", &format!("sh.helm.release.v1.db.v{revision}"));
    meta::set_label(&mut record, "status", "uninstalling");
    helm::encode(&mut record, &json!({"info": {"status": "uninstalling"}, "manifest": manifest})).expect("encoded");
    record
}

#[test]
fn record_names_its_objects_and_is_deployed_again() {
    let manifest = "---\n# Source: a\nkind: Secret\nkind: Secret\nmetadata: {name: login}\n---\n# Source: empty\n---\n\
        kind: List\nitems: [{kind: Service, metadata: {name: db}}]\n---\n\
        kind: Secret\nmetadata: {name: kept, annotations: {helm.sh/resource-policy: keep}}\n";
    let mut record = record(1, manifest);
    helm::mark_deployed(&mut record).expect("marked");
    assert!(!helm::is_uninstalled(&record));
    assert_eq!(helm::parts(&record).expect("parsed"), [part("Secret", "login"), part("Service", "db")]);
}

#[test]
fn records_are_not_mixed_with_those_of_a_new_release() {
    let saved = [record(1, "old"), record(2, "old")];
    for (existing, expected) in [(record(1, "old"), 0), (record(1, "new"), 1), (record(3, "old"), 1)] {
        assert_eq!(helm::reinstalled(&saved, &[existing]).len(), expected);
    }
}
