//! A multipart upload. Its object appears only when it is complete.

use bytes::Bytes;
use http::HeaderMap;
use object_store::{
    MultipartId,
    multipart::{MultipartStore, PartId},
    path::Path,
};

use super::{S3, content_md5};
use crate::{Result, storage::stream::Upload};

/// Dropping it aborts the upload, because a bucket keeps and bills the parts of an unfinished one.
pub struct Multipart<'a> {
    s3: &'a S3,
    key: String,
    path: Path,
    id: MultipartId,
    parts: Vec<PartId>,
    is_complete: bool,
}

impl<'a> Multipart<'a> {
    pub fn begin(s3: &'a S3, key: &str) -> Result<Multipart<'a>> {
        let path = s3.object_path(key)?;
        let id = s3.send(&path, HeaderMap::new(), |client, path| async move { client.create_multipart(&path).await });
        let id = id.map_err(|failure| s3.error("write", key, failure))?;
        Ok(Multipart { s3, key: key.to_owned(), path, id, parts: Vec::new(), is_complete: false })
    }
}

impl Upload for Multipart<'_> {
    fn add_part(&mut self, content: Bytes) -> Result<()> {
        let index = self.parts.len();
        let part = self.s3.send(&self.path, content_md5(&content), |client, path| {
            let (id, content) = (self.id.clone(), content.clone());
            async move { client.put_part(&path, &id, index, content.into()).await }
        });
        self.parts.push(part.map_err(|failure| self.s3.error("write", &self.key, failure))?);
        Ok(())
    }

    fn complete(&mut self) -> Result<()> {
        let completed = self.s3.send(&self.path, HeaderMap::new(), |client, path| {
            let (id, parts) = (self.id.clone(), self.parts.clone());
            async move { client.complete_multipart(&path, &id, parts).await }
        });
        self.is_complete = completed.is_ok();
        completed.map(drop).map_err(|failure| self.s3.error("write", &self.key, failure))
    }
}

impl Drop for Multipart<'_> {
    fn drop(&mut self) {
        if self.is_complete {
            return;
        }
        let aborted = self.s3.send(&self.path, HeaderMap::new(), |client, path| {
            let id = self.id.clone();
            async move { client.abort_multipart(&path, &id).await }
        });
        if let Err(failure) = aborted {
            tracing::warn!("{}", self.s3.error("remove the uploaded parts of", &self.key, failure));
        }
    }
}
