use std::{
    fs,
    os::unix::fs::{MetadataExt, symlink},
};

use backup::{NewBackup, Storage};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::*;
use crate::{
    backup::{
        delete,
        manifest::{MANIFEST_FILE, Manifest, OBJECTS_FILE, VOLUME},
    },
    cluster::reference,
    interrupt::Interrupt,
};

/// The first backup has the namespace `shop` with the claim `data`, and the second has nothing.
fn two_backups() -> (Repository, [Backup; 2], TempDir) {
    let dir = tempfile::tempdir().expect("a directory");
    let repository =
        Repository::open_or_init(&Storage::directory(dir.path().join("r")), "passphrase").expect("created");
    let secret = json!({
        "apiVersion": "v1", "kind": "Secret", "data": {"on": "eQ=="},
        "metadata": {"name": "db", "namespace": "shop", "uid": "1", "resourceVersion": "2"},
    });
    let config_map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "db", "namespace": "shop"}});
    let files = [
        ("v", Kind::Directory),
        ("v/a", Kind::File { size: 4 }),
        ("v/dir", Kind::Directory),
        ("v/dir/\x1b[2J", Kind::File { size: 4 }),
        ("v/dir/device", Kind::BlockDevice { device: 1 }),
        ("v/dir/hard", Kind::HardLink { target: "v/a".into() }),
        ("v/dir/soft", Kind::Symlink { target: dir.path().into() }),
        ("v/dir/sparse", Kind::SparseFile { size: 9, extents: vec![1..2, 4..6] }),
        ("v/other", Kind::HardLink { target: OBJECTS_FILE.into() }),
        ("v/through", Kind::Directory),
        ("v/through/a", Kind::Symlink { target: dir.path().join("r") }),
        ("v/through/b", Kind::HardLink { target: "v/through/a/config".into() }),
    ];
    let backups = [
        back_up(&repository, &[reference("Namespace", "", "shop"), secret, config_map], &files),
        back_up(&repository, &[], &[]),
    ];
    (repository, backups, dir)
}

fn back_up(repository: &Repository, objects: &[Value], files: &[(&str, Kind)]) -> Backup {
    let mut writer = repository.writer(NewBackup::default()).expect("started");
    let lines: String = objects.iter().map(|object| format!("{object}\n")).collect();
    writer.add(&Entry::file(OBJECTS_FILE, lines.len() as u64), &mut lines.as_bytes()).expect("added");
    for (path, kind) in files {
        let entry = Entry { kind: kind.clone(), mode: 0o6755, ..Entry::file(*path, 0) };
        writer.add(&entry, &mut &b"data"[..]).expect("added");
    }
    let volume = files.first().map(|(root, _)| SavedVolume {
        namespace: "shop".to_owned(),
        claim: "data".to_owned(),
        path: Some(PathBuf::from(root)),
        persistent_volume: reference(VOLUME, "", "pv"),
        ..SavedVolume::default()
    });
    let manifest = Manifest { volumes: Vec::from_iter(volume), ..Manifest::default() };
    let json = serde_json::to_vec(&manifest).expect("JSON");
    writer.add(&Entry::file(MANIFEST_FILE, json.len() as u64), &mut &json[..]).expect("added");
    writer.commit(&manifest.summary()).expect("committed")
}

fn in_claim(path: &str) -> ClaimPath {
    ClaimPath { namespace: "shop".to_owned(), claim: "data".to_owned(), path: path.into() }
}

fn extract(browser: &Browser, wanted: &ClaimPath, to: &Path) -> Result<PathBuf> {
    run(browser.extraction(wanted, to)?, false)
}

fn run(extraction: Extraction, is_interrupted: bool) -> Result<PathBuf> {
    let (_request, requested) = tokio::sync::watch::channel(is_interrupted);
    let runtime = tokio::runtime::Builder::new_current_thread().build()?;
    runtime.block_on(extraction.run(Interrupt::Request(requested), &Reporter::to_log()))
}

#[test]
fn things_come_from_the_newest_backup_that_has_them() -> Result<()> {
    let (repository, [first, second], _dir) = two_backups();
    let browser = Browser { repository: &repository, id: None, reporter: &Reporter::to_log() };
    assert_eq!(browser.overview(None)?.id, second.id);
    let shop = browser.overview(Some("shop"))?;
    assert_eq!((&shop.id, shop.namespaces[0].objects, shop.claims[0].name.as_str()), (&first.id, 2, "data"));
    assert_eq!(Vec::from_iter(shop.objects.iter().map(|object| &object.kind)), ["ConfigMap", "Secret"]);

    let secret = input::document(&browser.object("shop", "secrets", "db")?).and_then(|node| node.to_value());
    let metadata = json!({"name": "db", "namespace": "shop"});
    let expected = json!({"apiVersion": "v1", "kind": "Secret", "data": {"on": "eQ=="}, "metadata": metadata});
    assert_eq!(secret.ok(), Some(expected));
    assert!(browser.object("shop", "cm", "db")?.contains("ConfigMap") && browser.object("blog", "cm", "db").is_err());

    let sparse = &browser.files(&in_claim("/dir/"))?.entries[4];
    assert_eq!((sparse.path.as_path(), &sparse.kind), (Path::new("dir/sparse"), &Kind::File { size: 9 }));
    assert!(browser.files(&in_claim("../objects.jsonl")).is_err());
    assert!(Browser { id: Some(&second.id), ..browser }.files(&in_claim("a")).is_err());
    Ok(())
}

#[test]
fn copy_is_private_and_replaces_nothing_and_follows_no_link() -> Result<()> {
    let (repository, _, dir) = two_backups();
    let browser = Browser { repository: &repository, id: None, reporter: &Reporter::to_log() };
    let out = dir.path().join("out");
    fs::create_dir(&out)?;
    let copy = extract(&browser, &in_claim("dir"), &out)?;
    assert_eq!([copy.metadata()?.mode(), copy.join("hard").metadata()?.mode()].map(|it| it & 0o7777), [0o700, 0o755]);
    assert_eq!(fs::read(copy.join("hard"))?, b"data");
    assert_eq!(fs::read(copy.join("sparse"))?, b"\0d\0\0at\0\0\0");
    assert!(copy.join("soft").is_symlink() && !copy.join("device").exists());
    assert_eq!(fs::read(extract(&browser, &in_claim("dir/hard"), &out.join("file"))?)?, b"data");

    symlink(dir.path().join("absent"), out.join("a"))?;
    for path in ["dir", "a", "other", "through", "dir/soft", "dir/soft/r"] {
        assert!(extract(&browser, &in_claim(path), &out).is_err(), "{path}");
    }
    assert_eq!([fs::read_dir(&out)?.count(), fs::read_dir(dir.path())?.count()], [3, 2]);
    Ok(())
}

#[test]
fn interrupted_copy_leaves_nothing() -> Result<()> {
    let (repository, _, _dir) = two_backups();
    let browser = Browser { repository: &repository, id: None, reporter: &Reporter::to_log() };
    let out = tempfile::tempdir()?;
    let error = run(browser.extraction(&in_claim("dir"), out.path())?, true).expect_err("interrupted");
    assert!(matches!(error.kind(), reporting::Cause::Interrupted), "{error:#}");
    assert_eq!(fs::read_dir(out.path())?.count(), 0);
    Ok(())
}

#[test]
fn destination_with_a_slash_is_a_directory_to_create() -> Result<()> {
    let (repository, _, dir) = two_backups();
    let browser = Browser { repository: &repository, id: None, reporter: &Reporter::to_log() };
    extract(&browser, &in_claim("a"), &dir.path().join("new/dir/"))?;
    assert_eq!(fs::read(dir.path().join("new/dir/a"))?, b"data");
    Ok(())
}

#[test]
fn deletion_names_the_last_copy_of_a_volume() -> Result<()> {
    let (repository, [first, second], _dir) = two_backups();
    let last_copies = |backups: &[&Backup]| {
        let ids = Vec::from_iter(backups.iter().map(|backup| backup.short_id().to_owned()));
        delete::plan(&repository, &ids).map(|plan| plan.last_copies)
    };
    assert_eq!([last_copies(&[&first])?, last_copies(&[&second])?], [vec!["claim shop/data"], vec![]]);
    let third = back_up(&repository, &[], &[("v", Kind::Directory)]);
    assert_eq!([last_copies(&[&first])?, last_copies(&[&first, &third])?], [vec![], vec!["claim shop/data"]]);

    delete::plan(&repository, &[first.id, second.id])?.apply(&repository, &Reporter::to_log())?;
    assert_eq!(repository.list()?.backups, [third]);
    assert!(repository.verify(None)?.is_intact());
    Ok(())
}
