//! Repositories that restic changes, and locks.

use rustic_core::FileType;
use serde_json::{Value, json};

use super::*;

fn put(repository: &Repository, folder: &str, content: &[u8]) -> String {
    let sealed = key::seal(&repository.master_key, content.to_vec()).unwrap();
    let key = format!("{folder}/{}", session::hash(&sealed).to_hex().as_str());
    repository.storage.put(&key, sealed.into()).unwrap();
    key
}

fn snapshot_file(repository: &Repository, backup: &Backup) -> Value {
    serde_json::from_slice(&library(repository).cat_file(FileType::Snapshot, &backup.id).unwrap()).unwrap()
}

/// Like `restic tag --set keep` of restic 0.14, which also drops the `dropped` fields.
fn set_tag(repository: &Repository, backup: &Backup, dropped: &[&str]) {
    let mut file = snapshot_file(repository, backup);
    let fields = ["time", "tree", "paths", "hostname", "excludes"];
    file.as_object_mut()
        .unwrap()
        .retain(|name, _| fields.contains(&name.as_str()) && !dropped.contains(&name.as_str()));
    file["tags"] = json!(["keep"]);
    file["original"] = backup.id.as_str().into();
    put(repository, "snapshots", file.to_string().as_bytes());
    repository.delete(&backup.id).unwrap();
}

fn lock_as_restic(repository: &Repository, exclusive: bool) -> String {
    let lock = json!({"exclusive": exclusive, "hostname": "nas"}).to_string();
    put(repository, "locks", &[vec![2], zstd::encode_all(lock.as_bytes(), 0).unwrap()].concat())
}

fn lacking_volume() -> Volumes {
    Volumes { missing: vec![MissingVolume { volume: "v".into(), ..MissingVolume::default() }], ..Volumes::default() }
}

#[test]
fn tagged_backup_keeps_its_place_its_volumes_and_its_sizes() {
    let (repository, _, _dir) = create();
    let first = start(&repository, b"first").unwrap().commit(&lacking_volume()).unwrap();
    let second = back_up(&repository, b"second").unwrap();
    set_tag(&repository, &first, &[]);
    let tagged = repository.find(Some(first.short_id()), None).unwrap();
    let expected = Backup { id: tagged.id.clone(), original: Some(first.id.clone()), scheduled: false, ..first };
    assert_eq!(repository.list().unwrap().backups, [expected, second]);
}

#[test]
fn tagged_backup_of_0_3_0_is_described_by_its_contents() {
    let (repository, _, _dir) = create();
    let repository = repository.with_contents_reader(|reader| {
        let revision = reader.read(Path::new("file"))?[0].into();
        Ok(Some(Contents { volumes: lacking_volume(), store: StoreVersion { revision, ..StoreVersion::default() } }))
    });
    let back_up_at = |revision: u8| {
        let mut writer = repository.writer(NewBackup::default()).unwrap();
        writer.set_store_version(StoreVersion { revision: revision.into(), ..StoreVersion::default() });
        writer.add(&Entry::file("file", 1), &mut &[revision][..]).unwrap();
        writer.commit(&Volumes::default()).unwrap()
    };
    let backups = [1, 2, 3].map(back_up_at);
    set_tag(&repository, &backups[1], &["excludes"]);
    back_up_at(4);
    let listed = repository.list().unwrap().backups;
    assert_eq!(Vec::from_iter(listed.iter().map(|it| restore(&repository, it).unwrap()[0])), [1, 2, 3, 4]);
    assert!(listed[1].incomplete && !listed[1].may_have("v"));
}

#[test]
fn rewritten_backup_is_described_by_its_contents_and_precedes_its_original() {
    let (repository, _, _dir) = create();
    let other = back_up(&repository, b"less").unwrap();
    repository.delete(&other.id).unwrap();
    let original = back_up(&repository, b"content").unwrap();
    let mut file = snapshot_file(&repository, &original);
    file["tree"] = json!(other.tree);
    file["original"] = original.id.as_str().into();
    put(&repository, "snapshots", file.to_string().as_bytes());
    let repository =
        repository.with_contents_reader(|_| Ok(Some(Contents { volumes: lacking_volume(), ..Contents::default() })));
    let [rewritten, listed] = &repository.list().unwrap().backups[..] else { panic!("two backups") };
    assert!(rewritten.incomplete && rewritten.sequence() == original.sequence());
    assert_eq!(*listed, original);
}

/// `restic rewrite` refuses any other encoding.
#[test]
fn trees_are_encoded_as_by_restic() {
    let (repository, _, _dir) = create();
    let mut writer = repository.writer(NewBackup::default()).unwrap();
    let xattrs = vec![("user.a".to_owned(), vec![1])];
    let link = Entry { kind: Kind::Symlink { target: "a&b".into() }, xattrs, ..Entry::file("<\u{1}\u{a0}é", 0) };
    writer.add(&Entry { mtime: Timestamp::constant(1, 500_000_000), ..link }, &mut io::empty()).unwrap();
    let tree = writer.commit(&Volumes::default()).unwrap().tree;
    let expected = [
        r#"{"nodes":[{"name":"\u003c\\x01\\u00a0é","type":"symlink","mode":134218112,"#,
        r#""mtime":"1970-01-01T00:00:01.5Z","atime":"1970-01-01T00:00:01.5Z","ctime":"1969-12-31T23:59:59Z","#,
        &format!(r#""uid":0,"gid":0,"device_id":{},"#, library(&repository).config().id.as_u32()),
        r#""linktarget":"a\u0026b","extended_attributes":[{"name":"user.a","value":"AQ=="}],"content":null}]}"#,
        "\n",
    ];
    let json = repository.blobs().unwrap().read(&tree, BlobType::Tree).unwrap();
    assert_eq!(String::from_utf8(json).unwrap(), expected.concat());
}

#[test]
fn backup_waits_only_for_an_exclusive_lock_of_restic() {
    let (repository, _, _dir) = create();
    for exclusive in [false, true] {
        let key = lock_as_restic(&repository, exclusive);
        assert_eq!(repository.try_lock(Mode::Shared).unwrap().is_none(), exclusive);
        assert_eq!(prune(&repository), Ok(false));
        repository.storage.delete(&key).unwrap();
    }
}

#[test]
fn backup_holds_a_lock_of_restic_and_fails_without_it() {
    let (repository, _, _dir) = create();
    let running = start(&repository, b"content").unwrap();
    let key = &repository.storage.list("locks").unwrap()[0].key;
    let lock = key::decrypt(&repository.master_key, repository.storage.get(key).unwrap().unwrap().into()).unwrap();
    assert_eq!(serde_json::from_slice::<Value>(&lock).unwrap()["exclusive"], false);
    repository.storage.delete(key).unwrap();
    assert_eq!(running.commit(&Volumes::default()), Err(Error::LockExpired("faulty".into())));
}

#[test]
fn backup_fails_if_restic_has_overlooked_its_lock() {
    let (repository, _, _dir) = create();
    let running = start(&repository, b"content").unwrap();
    lock_as_restic(&repository, true);
    assert_eq!(running.commit(&Volumes::default()), Err(Error::LockExpired("faulty".into())));
    assert!(repository.storage.list("index").unwrap().is_empty());
}

#[test]
fn backup_fails_if_a_prune_has_removed_its_data_and_the_next_one_succeeds() {
    for is_reused in [true, false] {
        let (repository, _, _dir) = create();
        if is_reused {
            repository.delete(&back_up(&repository, b"content").unwrap().id).unwrap();
        }
        let mut running = start(&repository, b"content").unwrap();
        if !is_reused {
            // Stores the packs.
            running.restart().unwrap();
        }
        let pruned = ["data"].into_iter().chain(is_reused.then_some("index"));
        for object in pruned.flat_map(|folder| repository.storage.list(folder).unwrap()) {
            repository.storage.delete(&object.key).unwrap();
        }
        assert!(running.commit(&Volumes::default()).is_err());
        assert_eq!(restore(&repository, &back_up(&repository, b"content").unwrap()).unwrap(), b"content");
    }
}

#[test]
fn abandoned_backup_leaves_no_index_of_pruned_packs() {
    let (repository, _, _dir) = create();
    let mut running = start(&repository, b"content").unwrap();
    running.restart().unwrap();
    for object in repository.storage.list("data").unwrap() {
        repository.storage.delete(&object.key).unwrap();
    }
    drop(running);
    assert_eq!(restore(&repository, &back_up(&repository, b"content").unwrap()).unwrap(), b"content");
}

#[test]
fn abandoned_backup_keeps_the_index_files_whose_packs_exist() {
    let (repository, _, _dir) = create();
    let lock = repository.try_lock(Mode::Shared).unwrap().unwrap();
    let (session, _) = repository.session(Some(&lock)).unwrap();
    let write = |file_type, content: &'static str| {
        let id = crate::session::hash(content.as_bytes());
        session.write(file_type, &id, content.into()).unwrap();
        id
    };
    write(FileType::Pack, "used by another backup");
    let needed_index = write(FileType::Index, "first");
    let pruned = write(FileType::Pack, "pruned");
    write(FileType::Index, "second");
    session.delete(FileType::Pack, &pruned).unwrap();

    session.clean_up().unwrap();
    let index_files = session.files(FileType::Index).unwrap();
    assert_eq!(Vec::from_iter(index_files.into_iter().map(|(id, _)| id)), [needed_index]);
}
