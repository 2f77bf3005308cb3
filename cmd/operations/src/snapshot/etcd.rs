//! Encrypts the snapshots that the etcd API sends, as to `etcdctl snapshot save`. Its clients cannot do that.

use std::{
    io::{self, Write},
    mem,
    path::{Path, PathBuf},
    sync::Arc,
};

use apiserver::SealFormat;
use futures_util::{StreamExt, TryStreamExt, stream};
use reporting::{Result, one_line};
use store::etcd::{Archive, Cluster, ClusterChange, ClusterError, ClusterFuture};
use utils::spawn_blocking;

use super::{Seal, Secret, passphrase::Encryptor};

/// etcdctl refuses a snapshot whose size without the checksum is no multiple of this.
const SECTOR_BYTES: u64 = 512;

/// Returns `cluster`, with its archives encrypted.
pub fn encrypting(cluster: Arc<dyn Cluster>, data_dir: &Path, secret: &Secret) -> Arc<dyn Cluster> {
    Arc::new(Encrypting { cluster, data_dir: data_dir.to_owned(), secret: secret.clone() })
}

struct Encrypting {
    cluster: Arc<dyn Cluster>,
    data_dir: PathBuf,
    secret: Secret,
}

impl Cluster for Encrypting {
    fn change(&self, change: ClusterChange) -> ClusterFuture<'_, u64> {
        self.cluster.change(change)
    }

    fn archive(&self) -> ClusterFuture<'_, Archive> {
        Box::pin(async {
            // The archive comes first, so that the tokens are at least as new as it is.
            let archive = self.cluster.archive().await?;
            let (data_dir, secret) = (self.data_dir.clone(), self.secret.clone());
            let sealed = spawn_blocking(move || encrypt(archive, secret.seal(&data_dir, SealFormat::Any)?)).await;
            let sealed = sealed.map_err(|error| ClusterError::Other(error.to_string()))?;
            sealed.map_err(|error| ClusterError::Other(one_line(&error)))
        })
    }
}

/// Encrypts a chunk when the consumer asks for it. The padding follows the archive's end marker, where readers stop.
fn encrypt(archive: Archive, seal: Seal) -> Result<Archive> {
    let seal = seal.with_checksum();
    let unpadded_len = archive.len + seal.added_bytes();
    let len = unpadded_len.next_multiple_of(SECTOR_BYTES);
    let padding_len = (len - unpadded_len) as usize;
    let encryptor = Encryptor::new(&seal, Vec::<u8>::new())?;
    let encrypted = stream::try_unfold(Some((archive.chunks, encryptor)), move |state| async move {
        let Some((mut chunks, mut encryptor)) = state else { return Ok(None) };
        let Some(chunk) = chunks.try_next().await? else {
            encryptor.write_all(&vec![0; padding_len])?;
            return Ok(Some((encryptor.finish()?, None)));
        };
        encryptor.write_all(&chunk)?;
        let output = mem::take(encryptor.get_mut());
        io::Result::<_>::Ok(Some((output, Some((chunks, encryptor)))))
    });
    Ok(Archive { len, chunks: encrypted.map_ok(|chunk: Vec<u8>| chunk.into()).boxed() })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use apiserver::Snapshot;
    use ring::digest::{SHA256, digest};
    use store::etcd::SingleMember;

    use super::*;
    use crate::snapshot::{
        Opener, read,
        tests::{archive_with_token, token},
    };

    struct WithArchive(Vec<u8>);

    impl Cluster for WithArchive {
        fn change(&self, change: ClusterChange) -> ClusterFuture<'_, u64> {
            SingleMember.change(change)
        }

        fn archive(&self) -> ClusterFuture<'_, Archive> {
            let chunks = Vec::from_iter(self.0.chunks(100_000).map(<[u8]>::to_vec));
            let chunks = stream::iter(chunks).map(|chunk: Vec<u8>| Ok(chunk.into())).boxed();
            let archive = Archive { len: self.0.len() as u64, chunks };
            Box::pin(async { Ok(archive) })
        }
    }

    #[tokio::test]
    async fn file_of_etcdctl_opens_only_with_the_secret() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("server-token"), token(1)).unwrap();
        let plain: Arc<dyn Cluster> = Arc::new(WithArchive(archive_with_token(&token(1)).await));
        assert!(encrypting(plain.clone(), dir.path(), &Secret::MissingPassphrase).archive().await.is_err());

        let cluster = encrypting(plain, dir.path(), &Secret::ServerToken);
        let Archive { len, mut chunks } = cluster.archive().await.unwrap();
        let mut sent = Vec::new();
        while let Some(chunk) = chunks.try_next().await.unwrap() {
            sent.extend_from_slice(&chunk);
        }
        assert_eq!((sent.len() as u64, len % SECTOR_BYTES), (len, 0));
        let checksum = digest(&SHA256, &sent);
        sent.extend_from_slice(checksum.as_ref());

        let (file, opener) = (dir.path().join("saved"), Opener::default().with_data_dir(dir.path()));
        let open = |content: &[u8], opener: &Opener| {
            fs::write(&file, content).unwrap();
            read(&file, opener, |archive| Snapshot::read(archive))
        };
        assert_eq!(open(&sent, &opener).unwrap().contents.summary().keys, 3);
        assert!(open(&sent, &Opener::default()).is_err());
        assert!(open(&sent[..sent.len() - 1], &opener).is_err());
    }
}
