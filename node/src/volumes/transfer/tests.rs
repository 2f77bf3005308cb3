use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    time::SystemTime,
};

use files::{Kind, pass::Pass};
use host::paths::StorageDirs;
use k8s_openapi::api::core::v1::PersistentVolume;
use rustix::fs::{XattrFlags, getxattr, removexattr, setxattr};
use serde_json::{from_value, json};
use volume_protocol::{
    Volume,
    moves::{Holder, Message, Move, Reply, Sink},
};

use super::{
    Error,
    marker::{Marker, Phase},
    source,
    target::{Replicas, Target},
};
use crate::{
    eviction::{self, Amount, Signal},
    volumes::local,
};

const LIST: &str = r"find . -printf '%p %y %m %U:%G %n %T@ %l\n' | sort; find . -type f -exec cksum {} + | sort";

type Messages = Vec<(Message, Vec<u8>)>;

/// Moves the volume `v` to a node with `--default-local-storage-path`.
struct Fixture {
    root: tempfile::TempDir,
    from: StorageDirs,
    to: StorageDirs,
    eviction: eviction::Config,
    replicas: Replicas,
    request: Move,
}

impl Fixture {
    fn new(script: &str) -> Fixture {
        // On a disk, `syncfs` would wait for the writes of all other tests.
        let root = tempfile::tempdir_in("/dev/shm").expect("a directory");
        let fixture = Fixture {
            from: StorageDirs { default_dir: root.path().join("a"), configured_dir: None },
            to: StorageDirs { default_dir: root.path().join("b"), configured_dir: Some(root.path().join("disk")) },
            root,
            eviction: keeping_free(0),
            replicas: Replicas::default(),
            request: Move {
                id: "1".to_owned(),
                volume: Volume { handle: "v".to_owned(), ..Volume::default() },
                holder: Holder::default(),
            },
        };
        fs::create_dir_all(dir(&fixture.from)).expect("created");
        sh(&dir(&fixture.from), script);
        fixture.target().begin(0, false).expect("begun");
        fixture
    }

    fn target(&self) -> Target<'_> {
        Target::new(&self.to, &self.eviction, &self.replicas, &self.request).expect("valid")
    }

    fn changes(&self, pass: Pass) -> Messages {
        let index = encode(&collect(|sink| self.target().index(sink)));
        collect(|sink| source::send(&self.from, &self.request, pass, &mut &index[..], sink))
    }

    fn receive(&self, pass: Pass, messages: &[(Message, Vec<u8>)]) -> Result<(), Error> {
        self.target().receive(pass, &mut &encode(messages)[..])
    }

    /// Returns the bytes of data sent.
    fn pass(&self, pass: Pass) -> usize {
        let changes = self.changes(pass);
        self.receive(pass, &changes).expect("received");
        changes.iter().map(|(_, payload)| payload.len()).sum()
    }

    fn commit(&self) -> Option<PathBuf> {
        self.pass(Pass::Final);
        let kept = self.target().commit(false).expect("committed");
        assert_eq!(sh(&dir(&self.to), LIST), sh(&dir(&self.from), LIST));
        kept
    }

    fn delete_source(&self) -> Option<PathBuf> {
        self.target().confirm(true).expect("confirmed");
        source::delete(&self.from, &self.request, false).expect("deleted")
    }

    fn begin_move_back(&mut self) {
        std::mem::swap(&mut self.from, &mut self.to);
        self.request.id = "2".to_owned();
        self.target().begin(0, false).expect("begun");
    }
}

fn keeping_free(bytes: u64) -> eviction::Config {
    eviction::Config { hard: [(Signal::NodeFsAvailable, Amount::Units(bytes))].into(), ..Default::default() }
}

fn dir(storage: &StorageDirs) -> PathBuf {
    local::directory(storage, "v").expect("valid")
}

fn listed(storage: &StorageDirs) -> usize {
    local::list(storage).expect("listed").len()
}

fn volume_on(node: &str) -> PersistentVolume {
    let term = json!({"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": [node]}]});
    from_value(json!({
        "metadata": {"labels": {"minik8s.io/node": node}, "annotations": {"minik8s.io/directory": "created"}},
        "spec": {
            "csi": {"driver": "local.minik8s.io", "volumeHandle": "v"},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}},
        },
    }))
    .expect("a volume")
}

fn sh(dir: &Path, script: &str) -> String {
    let output = Command::new("sh").args(["-ec", script]).current_dir(dir).output().expect("a shell");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn collect(write: impl FnOnce(&mut Sink<'_>) -> Result<(), Error>) -> Messages {
    let mut messages = Messages::new();
    let mut sink = |message: Message, payload: &[u8]| {
        messages.push((message, payload.to_vec()));
        std::io::Result::Ok(())
    };
    write(&mut sink).expect("sent");
    messages.push((Message::End(Reply::default()), Vec::new()));
    messages
}

fn encode(messages: &[(Message, Vec<u8>)]) -> Vec<u8> {
    messages.iter().flat_map(|(message, payload)| [message.encode(), payload.clone()]).collect::<Vec<_>>().concat()
}

#[test]
fn copy_equals_the_source_at_the_final_pass() {
    let test = Fixture::new("mkdir a b; echo 1 >a/f; echo 2 >gone; seq 9999 | tee cut regrown >zeroed; ln -s .. out");
    let source = dir(&test.from);
    test.pass(Pass::Live);
    sh(&source, "rm gone; mv a c; ln c/f b/link; chown 7:8 c/f b; chmod 4750 c/f; mkfifo fifo; ln -P out out2");
    sh(&source, r"truncate -s 9000 cut regrown; truncate -s 70000 regrown; touch $(printf '\377')");
    sh(&source, "dd if=/dev/zero of=zeroed bs=9000 seek=1 count=3 conv=notrunc");
    setxattr(source.join("cut"), "trusted.a", b"1", XattrFlags::empty()).expect("set");
    assert_eq!(test.commit(), None);
    assert_eq!(getxattr(test.root.path().join("disk/v/cut"), "trusted.a", &mut [0_u8; 8][..]), Ok(1));

    // The hold has expired, and the pod has run on the source again.
    removexattr(source.join("cut"), "trusted.a").expect("removed");
    sh(&source, "echo 2 >c/f");
    test.target().begin(0, false).expect("begun");
    assert_eq!(test.pass(Pass::Final), 2);
    test.commit();
    assert_eq!([test.delete_source(), test.delete_source()], [None, None]);
    assert_eq!(sh(test.root.path(), "ls -A a; ls -A disk"), ".move+1+v+deleted\nv\n");
}

#[test]
fn only_changed_blocks_are_sent_even_after_a_restart() {
    let mut test = Fixture::new("yes | head -c 81920 >f; truncate -s 4000G f; echo >>f");
    assert_eq!([test.pass(Pass::Live), test.pass(Pass::Live)], [81921, 0]);
    sh(&dir(&test.from), "mv f g; echo x | dd of=g bs=1 seek=50000 conv=notrunc");
    test.replicas = Replicas::default();
    assert_eq!(test.pass(Pass::Final), 8192);
}

#[test]
fn pass_continues_after_a_cut_at_any_message() {
    for cut in 0.. {
        let test = Fixture::new("seq 9999 >f");
        test.pass(Pass::Live);
        sh(&dir(&test.from), "seq 2 999 >f; truncate -s 20000 f");
        let changes = test.changes(Pass::Final);
        if cut == changes.len() {
            break;
        }
        assert!(test.receive(Pass::Final, &changes[..cut]).is_err());
        assert!(matches!(test.target().commit(false), Err(Error::WrongPhase)));
        test.commit();
    }
}

#[test]
fn damaged_or_lost_data_fails_verification() {
    for is_lost in [false, true] {
        let test = Fixture::new("echo 1 >f");
        let mut changes = test.changes(Pass::Final);
        let data = changes.iter_mut().find(|(_, payload)| !payload.is_empty()).expect("data");
        if is_lost {
            *data = (Message::Heartbeat, Vec::new());
        } else {
            data.1[0] ^= 1;
        }
        assert!(matches!(test.receive(Pass::Final, &changes), Err(Error::Mismatch(_))));
        test.commit();
    }
}

#[test]
fn entries_stay_beneath_the_volume() {
    let test = Fixture::new("mkdir ../outside; ln -s $(realpath ../outside) a; echo 1 >f");
    for path in ["a/f", "../../../../a/outside/f", "a"] {
        let mut changes = test.changes(Pass::Final);
        for (message, _) in &mut changes {
            if let Message::Entry { entry, .. } = message
                && matches!(entry.kind, Kind::File(_))
            {
                entry.path = path.into();
            }
        }
        assert!(test.receive(Pass::Final, &changes).is_err(), "{path}");
        assert_eq!(sh(test.root.path(), "ls a/outside"), "");
    }
}

#[test]
fn full_disk_fails_the_pass_and_an_abort_frees_it() {
    let mut test = Fixture::new("echo 1 >f");
    test.eviction = keeping_free(1 << 60);
    assert!(matches!(test.receive(Pass::Live, &test.changes(Pass::Live)), Err(Error::DiskFull(_))));
    assert_eq!(listed(&test.to), 1);
    test.target().abort(false).expect("aborted");
    assert_eq!(sh(test.root.path(), "ls -A disk; ls -A b"), ".move+1+v+aborted\n");
    assert!(matches!(test.target().begin(0, false), Err(Error::WrongPhase)));
}

#[test]
fn late_requests_change_nothing() {
    let mut test = Fixture::new("echo 1 >f");
    let first_move = test.request.clone();
    let late = test.changes(Pass::Live);
    test.pass(Pass::Live);
    assert!(matches!(test.receive(Pass::Live, &late), Err(Error::Superseded)));
    test.commit();
    assert!(matches!(test.target().index(&mut |_, _| Ok(())), Err(Error::WrongPhase)));
    assert!(matches!(test.target().confirm(false), Err(Error::WrongPhase)));
    test.delete_source();
    assert!(test.target().abort(false).expect("ended").is_some());
    test.begin_move_back();
    test.commit();
    source::delete(&test.to, &first_move, false).expect("repeated");
    assert_eq!(sh(&dir(&test.to), "cat f"), "1\n");
}

#[test]
fn abort_deletes_a_committed_copy_only_if_the_node_never_had_the_volume() {
    for (is_assigned, was_assigned) in [(false, false), (true, false), (false, true)] {
        let test = Fixture::new("echo 1 >f");
        test.commit();
        if was_assigned {
            local::sync(&test.to, &volume_on("b")).expect("synced");
            assert!(matches!(test.target().begin(0, false), Err(Error::Occupied(_))));
        }
        test.target().abort(is_assigned).expect("aborted");
        assert_eq!(listed(&test.to), usize::from(is_assigned || was_assigned));
    }
}

#[test]
fn commit_is_repeated_after_a_crash_before_its_marker() {
    let test = Fixture::new("echo 1 >f");
    test.commit();
    Marker::of(&test.to, &test.request).expect("valid").set(Phase::Verified).expect("set");
    assert_eq!(test.target().commit(false).expect("committed"), None);
    assert_eq!(sh(&dir(&test.to), "cat f"), "1\n");
}

#[test]
fn old_copy_is_neither_deleted_nor_used_nor_overwritten() {
    let mut test = Fixture::new("echo 1 >f");
    test.commit();
    sh(&dir(&test.from), "echo late >f");
    // The write may have fallen into the same clock tick as the final pass.
    let marker = Marker::of(&test.from, &test.request).expect("valid").path(Phase::Sent);
    fs::File::open(marker).and_then(|file| file.set_modified(SystemTime::UNIX_EPOCH)).expect("set");
    assert_eq!(test.delete_source(), Some(dir(&test.from)));
    let pod_on = |node: &str| from_value(json!({"spec": {"nodeName": node}})).expect("a pod");
    let provided = local::provide(&test.from, &volume_on("b"), &pod_on("a"));
    assert!(matches!(provided, Err(local::Error::OnOtherNode { .. })));

    test.begin_move_back();
    assert_eq!(sh(&test.commit().expect("an old copy"), "cat f"), "late\n");
    test.delete_source();
    assert_eq!([listed(&test.from), listed(&test.to)], [0, 2]);
}

#[test]
fn restored_store_gets_no_empty_volume_on_the_former_source() {
    let test = Fixture::new("echo 1 >f");
    test.commit();
    test.delete_source();
    let provided = local::provide(&test.from, &volume_on("a"), &Default::default());
    assert!(matches!(provided, Err(local::Error::MovedAway(_))), "{provided:?}");
}

#[test]
fn nodes_that_share_a_storage_path_are_refused() {
    let mut test = Fixture::new("echo 1 >f");
    test.to.configured_dir = Some(test.from.default_dir.clone());
    assert!(matches!(test.target().begin(0, false), Err(Error::Occupied(_))));
}

#[test]
fn request_from_before_a_takeover_does_not_withdraw_the_copy() {
    let mut test = Fixture::new("echo 1 >f");
    test.request.holder = Holder { revision: 20, serial: 5, ..Holder::default() };
    test.target().begin(0, false).expect("begun");
    test.commit();
    test.replicas = Replicas::default();
    for (revision, serial) in [(10, 99), (20, 4)] {
        test.request.holder = Holder { revision, serial, ..Holder::default() };
        assert!(matches!(test.target().begin(0, false), Err(Error::TakenOver)));
        assert_eq!(sh(&dir(&test.to), "cat f"), "1\n");
    }
}
