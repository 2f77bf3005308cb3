//! Lists all keys in pages of a bounded size.
//!
//! etcd limits a page only by its keys, and counts the rest of the range for each. So a page asks for many keys, and
//! asks again for fewer if the response is too large.

use bytes::Bytes;
use utils::memory::fit;

use super::{
    connection::{Connection, Failure},
    keyspace::Keyspace,
};
use crate::etcd::messages::{RangeRequest, RangeResponse};

/// As in client-go.
const MAX_PAGE_KEYS: i64 = 500;
/// A page is in memory three times: as received, decoded, and as records.
const MAX_PAGE_BYTES: usize = 16 << 20;

pub struct Pager {
    /// `None` after the last page.
    start: Option<Bytes>,
    end: Bytes,
    revision: i64,
    keys: i64,
}

impl Pager {
    pub fn new(keyspace: &Keyspace, etcd_revision: i64) -> Pager {
        let end = keyspace.range_end(Some(b"".as_slice())).into();
        Pager { start: Some(keyspace.key(b"").into()), end, revision: etcd_revision, keys: MAX_PAGE_KEYS }
    }

    pub async fn next(&mut self, connection: &Connection) -> Result<Option<RangeResponse>, Failure> {
        let Some(start) = self.start.take() else { return Ok(None) };
        let page = loop {
            let max_bytes = if self.keys == 1 { usize::MAX } else { fit(MAX_PAGE_BYTES) };
            let request = RangeRequest {
                key: start.clone(),
                range_end: self.end.clone(),
                limit: self.keys,
                revision: self.revision,
                ..RangeRequest::default()
            };
            match connection.range_within(request, max_bytes).await? {
                Some(page) => break page,
                None => self.keys = (self.keys / 4).max(1),
            }
        };
        let bytes: usize = page.kvs.iter().map(|kv| kv.key.len() + kv.value.len()).sum();
        if bytes < fit(MAX_PAGE_BYTES) / 4 {
            self.keys = MAX_PAGE_KEYS.min(self.keys * 2);
        }
        let last = page.kvs.last().filter(|_| page.more);
        self.start = last.map(|last| Bytes::from([&last.key[..], b"\0".as_slice()].concat()));
        Ok(Some(page))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::{Config, Op, Store, Txn, etcd, external::Datastore};

    #[tokio::test]
    async fn pages_stay_small_when_large_values_follow_small_ones() {
        const KEYS: usize = 620;
        let store = Store::in_memory(Config::new("")).await.unwrap();
        let keyspace = Keyspace::new("/a", 0);
        for index in 0..KEYS {
            let key = keyspace.key(format!("{index:03}").as_bytes()).into();
            let value = vec![0; if index < 600 { 1 } else { fit(MAX_PAGE_BYTES) / 16 }].into();
            store.txn(Txn { then: vec![Op::Put { key, value, lease: None }], ..Txn::default() }).await.unwrap();
        }
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let mut pager = Pager::new(&keyspace, store.revision() as i64);
        tokio::spawn(etcd::serve(store, Arc::new(etcd::SingleMember), listener, || None, std::future::pending()));
        let connection = Connection::new(&Datastore::new(vec![url.clone()]), &url).unwrap();
        let mut keys = 0;
        while let Some(page) = pager.next(&connection).await.unwrap() {
            assert!(page.kvs.iter().map(|kv| kv.value.len()).sum::<usize>() <= fit(MAX_PAGE_BYTES));
            keys += page.kvs.len();
        }
        assert_eq!(keys, KEYS);
    }
}
