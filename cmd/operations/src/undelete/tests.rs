//! Which objects belong to a deletion.

use std::collections::BTreeSet;

use api::{
    cluster_api::trash::{DeletedObject, RecordId},
    meta,
    well_known::{LOCAL_PROVISIONER, VOLUME_NODE_LABEL},
};
use node::volumes::trash::protocol::Entry;
use serde_json::{Value, json};

use super::{
    bulk, choice,
    claims::{self, Candidates},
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
    assert_eq!(
        uids(&claims::needed_by((&contents.objects[5], &set), &Candidates::besides(&[], &contents.objects), &existing)),
        "c"
    );
    let saved = [set];
    assert_eq!(Vec::from_iter(claims::lost(&saved, &existing).into_iter().map(|(_, id)| id.name)), ["data-db-0"]);
}

/// Like [`trash`], with `TIME USER` before each line.
fn timed_trash(lines: &[&str]) -> Contents {
    let words = Vec::from_iter(lines.iter().map(|line| Vec::from_iter(line.splitn(3, ' '))));
    let mut contents = trash(&Vec::from_iter(words.iter().map(|words| words[2])));
    for (object, words) in contents.objects.iter_mut().zip(&words) {
        object.time = words[0].parse().expect("a time");
        object.user = words[1].to_owned();
        if object.kind == "PersistentVolume" {
            object.namespace_uid.clear();
        }
    }
    contents
}

fn target(kind: &str, namespace: &str, name: &str) -> Target {
    Target::Object { id: ObjectId::new(("", kind), namespace, name), api_version: "v1".into() }
}

#[test]
fn namespace_has_the_burst_that_it_ended() {
    for (earlier, expected) in [
        (["2 al a Secret x - -", "6 al b Claim y - -"], &["Namespace shop: a b c ns"][..]),
        (["0 al a Secret x - -", "6 al b Claim y - -"], &["Secret x: a", "Namespace shop: b c ns"]),
        (["8 al a Secret x - -", "9 bo b Claim y - -"], &["PersistentVolumeClaim y: b", "Namespace shop: a c ns"]),
        (["8 al a Secret x - -", "9 al b Secret x - -"], &["Secret x: a", "Namespace shop: b c ns"]),
        (["8 al a Secret x - -", "9 al b Secret z - -"], &["Secret z: b", "Namespace shop: a c ns"]),
    ] {
        let contents = timed_trash(&[earlier[0], earlier[1], "10 al ns Namespace shop - -", "11 gc c Secret z ns -"]);
        assert_eq!(listed(&contents), expected, "{earlier:?}");
    }
}

#[test]
fn existing_namespace_means_its_latest_burst_unless_it_was_deleted_too() {
    let mut contents = timed_trash(&[
        "0 al old Namespace shop - -",
        "10 al a Secret x - -",
        "20 al b Secret y - -",
        "21 al c Claim y - -",
        "90 system:serviceaccount:shop:operator d Secret z - -",
    ]);
    contents.objects[0].namespace_uid = "old".into();
    let shop = target("Namespace", "", "shop");
    let chosen = |contents: &Contents, id| {
        let deletions = choice::of_existing_namespace(contents, &shop, "ns", id)?;
        choice::choose(contents, &shop, id, deletions).map(|it| uids(&it.deletion.members))
    };
    let error = chosen(&contents, None).expect_err("ambiguous").to_string();
    assert!(error.contains("--id old for the namespace, or --id c for"), "{error}");
    for (id, expected) in [("old", "old"), ("a", "a"), ("b", "b c"), ("d", "d")] {
        assert_eq!(chosen(&contents, Some(id)).expect("found"), expected);
    }
    contents.objects.remove(0);
    let error = chosen(&contents, None).expect_err("ambiguous").to_string();
    assert!(error.contains("Add --id d for what was") && error.contains(", or --id c for"), "{error}");
    contents.objects.pop();
    assert_eq!(chosen(&contents, None).expect("found"), "b c");
}

#[test]
fn workload_gets_what_it_had_and_reports_a_replaced_claim() {
    let container =
        json!({"envFrom": [{"secretRef": {"name": "login"}}, {"secretRef": {"name": "extra", "optional": true}}]});
    let volumes = json!([{"configMap": {"name": "conf"}}, {"persistentVolumeClaim": {"claimName": "data"}}]);
    let set = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"namespace": "shop", "name": "db"},
        "spec": {"template": {"spec": {"containers": [container], "volumes": volumes}}}});
    let contents = timed_trash(&[
        "0 al a Secret extra - -",
        "0 al b ConfigMap conf - -",
        "0 al c Secret login - -",
        "900 al w Deployment db - -",
        "900 al d Claim data - -",
        "900 al e Secret conf - -",
        "900 al f Secret login - -",
        "990 al g Claim data - -",
        "990 al h Secret login - -",
    ]);
    for (kind, name, created, expected) in [
        (CLAIM, "other", 0, "b d f"),
        ("Secret", "login", 950, "b d"),
        (CLAIM, "data", 950, "b d f"),
        (CLAIM, "data", 0, "b f"),
    ] {
        let mut existing = reference(kind, "shop", name);
        existing["metadata"]["creationTimestamp"] = meta::time::rfc3339(created).into();
        let needed =
            claims::needed_by((&contents.objects[3], &set), &Candidates::besides(&[], &contents.objects), &[existing]);
        assert_eq!(uids(&needed), expected, "{kind} {name} {created}");
    }
}

#[test]
fn workload_gets_no_secret_that_was_revoked_or_replaced() {
    let container = json!({"envFrom": [{"secretRef": {"name": "login"}}]});
    let set = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"namespace": "shop", "name": "db"},
        "spec": {"template": {"spec": {"containers": [container]}}}});
    for (earlier, later, expected) in [
        ("0 al old Secret login - -", "900 al x Secret other - -", ""),
        ("899 al old Secret login - -", "901 al new Secret login - -", "new"),
    ] {
        let contents = timed_trash(&[earlier, "900 al w Deployment db - -", later]);
        assert_eq!(
            uids(&claims::needed_by((&contents.objects[1], &set), &Candidates::besides(&[], &contents.objects), &[])),
            expected
        );
    }
}

#[test]
fn restored_deletion_points_to_the_later_one_and_is_not_suggested() {
    let mut contents =
        trash(&["a Claim data - -", "p PersistentVolume v a -", "b Claim data - -", "q PersistentVolume v b -"]);
    contents.volumes.push(report("n", "q", "b"));
    assert_eq!(["a", "b"].map(|uid| contents.successor(uid).map(|it| it.uid.as_str())), [Some("b"), None]);
    let data = target(CLAIM, "shop", "data");
    let notes =
        |contents: &Contents| choice::choose(contents, &data, None, contents.deletions_of(&data)).expect("found").notes;
    assert_eq!(notes(&contents).len(), 1);
    contents.objects[1].name = "other".into();
    assert!(notes(&contents)[1].ends_with("add --id a"));
}

#[test]
fn larger_earlier_deletion_is_pointed_out() {
    let contents = trash(&["a Claim data - -", "p PersistentVolume v a -", "b Claim data - -"]);
    let data = target(CLAIM, "shop", "data");
    let notes = choice::choose(&contents, &data, None, contents.deletions_of(&data)).expect("found").notes;
    assert!(notes[1].ends_with("add --id a: it has 2 objects, and this one only 1"), "{notes:?}");
}

#[test]
fn missing_name_leads_to_its_namespace_or_its_definition() {
    let mut contents = trash(&[
        "a Secret login - -",
        "r Secret sh.helm.release.v1.db.v1 - db",
        "d CustomResourceDefinition policies.ex.io - -",
        "w Policy a d -",
    ]);
    contents.uninstalls.insert("r".into(), Vec::new());
    for (target, expected) in [
        (target("Secret", "default", "login"), "use -n shop"),
        (Target::Release { namespace: "default".into(), name: "db".into() }, "use -n shop"),
        (target("ConfigMap", "default", "login"), "lists what it has"),
    ] {
        let message = choice::not_found(&contents, &target, None).to_string();
        assert!(message.ends_with(expected), "{message}");
    }
    for (kind, is_found) in [("policy", true), ("policies", true), ("policies.ex.io", true), ("widget", false)] {
        let target = Target::Unserved { kind: kind.into(), namespace: "shop".into(), name: "a".into() };
        let expected = is_found.then_some("minik8s undelete crd policies.ex.io");
        assert_eq!(choice::definition_command(&contents, &target).as_deref(), expected, "{kind}");
    }
}

#[test]
fn purge_lists_each_deletion() {
    let contents = trash(&["a Secret x - -", "b Secret x - -", "c Secret y b -", "d Secret z - -"]);
    assert_eq!(
        purge::describe(&contents, Some(&target("Secret", "shop", "x")), &BTreeSet::from(["a", "b", "c"])),
        [
            "to purge: Secret shop/x with the ID a, deleted at 1970-01-01T00:00:00Z",
            "to purge: Secret shop/x with the ID b, deleted at 1970-01-01T00:01:40Z"
        ]
    );
}

#[test]
fn id_keeps_later_deletions_out_of_a_release_whose_record_is_left() {
    let contents = trash(&["a Secret login - db", "b Service db - db", "c Secret login - db"]);
    let parts = [part("Secret", "login"), part("Service", "db")];
    for (id, expected) in [(None, "b c"), (Some("b"), "a b")] {
        assert_eq!(uids(&contents.rest_of_release(("shop", "db"), &parts, id).expect("found").members), expected);
    }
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
fn list_keeps_only_the_records_of_what_a_namespace_took_with_it() {
    let mut lines = Vec::from_iter((0..1000).map(|number| format!("u{number} ConfigMap c{number} ns -")));
    let head = ["old ConfigMap c0 - -", "ns Namespace shop - -", "s Service web ns -", "r Secret login ns db"];
    lines.splice(0..0, head.map(str::to_owned));
    let mut objects = trash(&Vec::from_iter(lines.iter().map(String::as_str))).objects;
    objects.iter_mut().for_each(|object| object.record = Some(RecordId { origin: 1, sequence: object.revision }));
    let json = json!({"objects": objects, "warnings": ["w"], "remaining": []}).to_string();
    for (target, in_memory) in [
        (None, 5),
        (Some(target("Namespace", "", "shop")), 5),
        (Some(target("ConfigMap", "shop", "c7")), 6),
        (Some(target("Pod", "other", "web")), 5),
        (Some(target("Pod", "shop", "web")), 1004),
    ] {
        let contents = bulk::parse_list(json.as_bytes(), target.as_ref()).expect("parsed");
        assert_eq!((contents.objects.len(), contents.warnings.len()), (in_memory, 1));
        let count =
            |deletion: &super::contents::Deletion<'_>| contents.count(deletion.members.iter().map(|it| &*it.uid));
        assert_eq!(Vec::from_iter(contents.deletions().iter().map(count)), [1, 1003]);
    }
    assert!(bulk::parse_list(&json.as_bytes()[..json.len() / 2], None).is_err());
}
