//! What large directories, holes, files and repositories cost.

use super::*;

const VERSION: FileVersion = FileVersion { inode: 1, ctime: Timestamp::UNIX_EPOCH };

fn blob_count(repository: &Repository) -> usize {
    repository.blobs().unwrap().index.blobs.len()
}

#[test]
fn large_directory_is_held_compressed_and_read_once() {
    const FILES: usize = 12_000;
    let (repository, faulty, _dir) = create();
    let entries = Vec::from_iter((0..FILES).map(|number| Entry::file(format!("v/{number:06}"), 1)));
    let mut writer = repository.writer(NewBackup::default()).unwrap();
    // Its JSON has 3.5 MB, and the encoder takes 1.5 MB.
    writer.limits.directory_bytes = 2 << 20;
    entries.iter().for_each(|entry| writer.try_add(entry, Some(VERSION), &mut &b"x"[..]).unwrap());
    let first = writer.commit(&Volumes::default()).unwrap();

    let mut writer = repository.writer(NewBackup::default()).unwrap();
    faulty.bad_reads_left.store(0, Ordering::Relaxed);
    entries.iter().for_each(|entry| writer.try_add_unchanged(entry, VERSION).unwrap());
    let reads = -faulty.bad_reads_left.load(Ordering::Relaxed);
    assert!(reads <= 2, "{reads}");
    assert_eq!(writer.commit(&Volumes::default()).unwrap().tree, first.tree);
    assert!(repository.reader(&first).unwrap().list(Path::new("v")).unwrap() == entries);
    assert_eq!(repository.prune_now(), Ok(true));
    check(&repository);
}

#[test]
fn directory_or_index_beyond_the_memory_fails_only_its_entries() {
    for (directory_bytes, blobs, cause) in [(10_000, usize::MAX, "too many entries"), (1 << 20, 20, "index")] {
        let (repository, _, _dir) = create();
        let mut writer = repository.writer(NewBackup::default()).unwrap();
        writer.limits = writer::Limits { directory_bytes, blobs };
        let added = (0..100_u8)
            .try_for_each(|number| writer.try_add(&Entry::file(format!("v/{number:03}"), 1), None, &mut &[number][..]));
        assert!(matches!(&added, Err(Error::Entry { reason, .. }) if reason.contains(cause)), "{added:?}");
        writer.add(&Entry::file("w", 1), &mut &b"w"[..]).unwrap();
        let backup = writer.commit(&Volumes::default()).unwrap();
        assert_eq!(repository.reader(&backup).unwrap().read(Path::new("w")).unwrap(), b"w");
    }
}

#[test]
fn zeros_take_one_chunk_for_each_mebibyte() {
    let (repository, _, _dir) = create();
    let content = [vec![0; 8 << 20], b"end".to_vec()].concat();
    let backup = back_up(&repository, &content).unwrap();
    let nodes = library(&repository).to_indexed().unwrap().get_tree(&backup.tree).unwrap().nodes;
    assert_eq!(nodes[0].content.as_ref().map(Vec::len), Some(9));
    assert!(restore(&repository, &backup).unwrap() == content);
}

#[test]
fn insertion_into_a_file_of_the_store_adds_few_chunks() {
    let (repository, _, _dir) = create();
    let store = |content: &[u8]| {
        let mut writer = repository.writer(NewBackup::default()).unwrap();
        let mut file = writer.new_file();
        content.chunks(9_999).for_each(|part| writer.append(&mut file, part).unwrap());
        writer.add_new_file(Path::new("file"), file).unwrap();
        assert!(restore(&repository, &writer.commit(&Volumes::default()).unwrap()).unwrap() == content);
        blob_count(&repository)
    };
    let content = random(1, 2 << 20);
    let first = store(&content);
    let added = store(&[b"inserted", &content[..]].concat()) - first;
    assert!(added < first / 3, "{added} of {first}");
}

#[test]
fn huge_file_in_a_repository_is_refused_by_its_size() {
    let (repository, _, dir) = create();
    let backup = back_up(&repository, b"content").unwrap();
    let inflate = |key: &str| fs::File::create(dir.path().join(key)).unwrap().set_len(5 << 30).unwrap();
    for key in ["index", "snapshots"].map(|folder| format!("{folder}/{}", "0".repeat(64))) {
        inflate(&key);
    }
    assert_eq!(repository.verify(None).unwrap().damage.len(), 2);
    assert_eq!(restore(&repository, &backup).unwrap(), b"content");
    inflate("config");
    assert_eq!(repository.list().err(), Some(Error::oversized("config")));
}
