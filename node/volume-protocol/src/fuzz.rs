//! Fuzzes the streams between `minik8s backup` and a node. [`fuzz`] explains how to run longer.

use std::{io, path::Path};

use files::{Entry, FileVersion, Kind};
use fuzz::Target;

use super::{Frame, HookCommand, Limits, Request, Restore, Summary, Volume, read_entries, write_entry};

const TARGETS: &[Target] = &[
    Target { name: "backup streams", corpus: streams, read: read_stream },
    Target { name: "backup frames", corpus: frame_bodies, read: read_frame_body },
];

#[test]
fn backup_protocol_survives_fuzzed_input() {
    fuzz::run(TARGETS);
}

fn entries() -> [Entry; 6] {
    let kinds = [
        Kind::Directory,
        Kind::File(5),
        Kind::SparseFile { size: 4000 << 30, extents: vec![0..2, 16_384..16_387] },
        Kind::Symlink("../x".into()),
        Kind::HardLink("v/a".into()),
        Kind::CharDevice(1),
    ];
    let xattrs = vec![("user.a".to_owned(), vec![0, 255])];
    kinds.map(|kind| Entry {
        path: "v/b".into(),
        kind,
        mode: 0o644,
        uid: 1,
        gid: 2,
        mtime: (3, 4),
        xattrs: xattrs.clone(),
        version: Some(FileVersion { inode: 5, ctime: (6, 7) }),
    })
}

fn streams() -> Vec<Vec<u8>> {
    let mut stream = Frame::Heartbeat.encode();
    for entry in entries() {
        write_entry(entry, &mut io::repeat(7), &mut stream).expect("written");
    }
    let ends = [Frame::End(Summary::default()), Frame::Error("failed".to_owned())];
    ends.iter().map(|end| [stream.clone(), end.encode()].concat()).collect()
}

/// Without their lengths, frames are JSON, which is mutated structurally.
fn frame_bodies() -> Vec<Vec<u8>> {
    let hook = HookCommand { pod_uid: "u".to_owned(), container: "c".to_owned(), command: vec!["sync".to_owned()] };
    let limits = Limits {
        capacity_bytes: 1,
        hook_seconds: 2,
        admitted_hooks: vec![hook],
        denied_pod_uids: vec!["u".to_owned()],
    };
    let requests =
        [Request::CaptureWithLimits { volumes: vec![Volume::default()], limits }, Request::Restore(Restore::default())];
    let frames = entries().map(Frame::Entry).into_iter().chain(requests.map(Frame::Request));
    frames.map(|frame| serde_json::to_vec(&frame).expect("JSON")).collect()
}

fn read_frame_body(body: &[u8]) {
    read_stream(&[&(body.len() as u32).to_be_bytes(), body].concat());
}

/// An entry that is accepted stays in its volume, has no more data than its size, and survives a round trip.
fn read_stream(mut stream: &[u8]) {
    let _ = read_entries(&mut stream, &mut |entry, content| {
        let is_inside = |path: &Path| path.is_relative() && path.iter().all(|name| name != "..");
        assert!(is_inside(entry.path.as_ref()));
        match &entry.kind {
            Kind::HardLink(target) => assert!(is_inside(target.as_ref())),
            Kind::SparseFile { size, .. } => assert!(entry.size() <= *size),
            _ => {}
        }
        assert!(io::copy(content, &mut io::sink())? <= entry.size());
        let frame = Frame::Entry(entry);
        assert_eq!(Frame::read(&mut &frame.encode()[..]).expect("a frame"), frame);
        Ok(())
    });
}
