//! Reads the items of a list, or a watch's initial objects, one batch at a time: it decrypts them and, for a kind with
//! a conversion webhook, converts and filters them.

use std::{collections::HashSet, sync::Arc};

use kinds::status::Status;
use store::{KeyValue, Revision};

use crate::{
    app::App,
    egress::conversion_webhook,
    response::{View, open_lists::OpenList},
    storage::{predicate::Filter, select},
};

/// The stored bytes in one call of a conversion webhook. They are parsed several times, each at many times that size.
pub const CONVERSION_BATCH_BYTES: usize = 256 << 10;

/// The objects that a request has selected.
#[derive(Clone)]
pub struct Selection {
    /// As [`Storage::select`](crate::storage::Storage::select) returns them.
    pub entries: Vec<Arc<KeyValue>>,
    pub revision: Revision,
    /// If the objects need a conversion webhook, the selectors have not been applied yet.
    pub filter: Arc<Filter>,
}

impl Selection {
    /// Returns all items at once. Only for a small selection.
    pub async fn items(&self, app: &App, view: &View) -> Result<Vec<Arc<KeyValue>>, Status> {
        convert(app, view, &self.filter, app.storage.store.decrypt_all(&self.entries)?).await
    }

    /// Drops the entries that do not match once they are converted.
    pub async fn apply_selectors(&mut self, app: &Arc<App>, view: &View) -> Result<(), Status> {
        if !conversion_webhook::is_needed(view) {
            return Ok(());
        }
        if select::is_small(&self.entries) {
            self.entries = self.items(app, view).await?;
            return Ok(());
        }
        let (mut reader, mut matching) = (ItemReader::open(app, view, self.clone()).await?, HashSet::new());
        while let Some(batch) = reader.next(CONVERSION_BATCH_BYTES).await? {
            matching.extend(batch.iter().map(|kv| kv.key.clone()));
        }
        self.entries.retain(|kv| matching.contains(&kv.key));
        Ok(())
    }
}

pub struct ItemReader {
    app: Arc<App>,
    view: View,
    filter: Arc<Filter>,
    list: Arc<OpenList>,
    /// The number of entries read.
    position: usize,
    first_batch: Option<Vec<Arc<KeyValue>>>,
}

impl ItemReader {
    /// Converts the first batch at once, so that a webhook that is down fails the request with its error.
    pub async fn open(app: &Arc<App>, view: &View, selection: Selection) -> Result<ItemReader, Status> {
        let Selection { entries, revision, filter } = selection;
        let list = app.caches.open_lists.open(view, entries, revision);
        let mut reader =
            ItemReader { app: app.clone(), view: view.clone(), filter, list, position: 0, first_batch: None };
        if conversion_webhook::is_needed(view) {
            reader.first_batch = reader.next(CONVERSION_BATCH_BYTES).await?;
        }
        Ok(reader)
    }

    /// Returns items of about `bytes`, or `None` at the end. A batch for a webhook has its own size, and may be empty.
    pub async fn next(&mut self, bytes: usize) -> Result<Option<Vec<Arc<KeyValue>>>, Status> {
        if let Some(batch) = self.first_batch.take() {
            return Ok(Some(batch));
        }
        if self.position > 0 {
            // A fast client would otherwise keep the thread for its whole list.
            tokio::task::yield_now().await;
        }
        let bytes = if conversion_webhook::is_needed(&self.view) { CONVERSION_BATCH_BYTES } else { bytes };
        let batch = self.list.batch(&self.app.storage.store, self.position, bytes)?;
        if batch.is_empty() {
            return Ok(None);
        }
        self.position += batch.len();
        convert(&self.app, &self.view, &self.filter, batch).await.map(Some)
    }
}

/// If the view needs a webhook, converts the items and then filters them.
async fn convert(
    app: &App,
    view: &View,
    filter: &Filter,
    items: Vec<Arc<KeyValue>>,
) -> Result<Vec<Arc<KeyValue>>, Status> {
    if !conversion_webhook::is_needed(view) {
        return Ok(items);
    }
    // Boxed, because few lists and watches need this large future.
    let mut items = Box::pin(conversion_webhook::convert_stored(&app.egress, view, items)).await?;
    items.retain(|kv| filter.matches(&kv.value));
    Ok(items)
}
