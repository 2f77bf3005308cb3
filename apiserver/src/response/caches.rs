//! The state that lets identical requests share one encoded response.

use std::sync::Arc;

use crate::{
    endpoints::discovery_cache::Documents,
    response::{encode_cache::FrameCache, open_lists::OpenLists},
    watch_fanout::WatchGroups,
};

#[derive(Default)]
pub struct ResponseCaches {
    /// Encoded watch events.
    pub watch_frames: FrameCache,
    pub watch_groups: WatchGroups,
    pub open_lists: Arc<OpenLists>,
    /// Discovery and OpenAPI documents.
    pub documents: Documents,
}
