//! Caches a plugin's credentials by image, by registry or for all images, as its response asks. Pure.

use std::{collections::HashMap, time::Instant};

use super::exec::{CacheKeyType, Credentials, Response};
use crate::Reference;

/// Exceeds the number of repositories that a node uses. While the cache is full, every uncached pull runs the plugin.
const MAX_ENTRIES: usize = 1024;

/// Credentials and their expiry.
#[derive(Default)]
pub(super) struct Cache(HashMap<(CacheKeyType, String), (Credentials, Instant)>);

impl Cache {
    pub fn get(&self, image: &Reference, now: Instant) -> Option<Credentials> {
        let types = [CacheKeyType::Image, CacheKeyType::Registry, CacheKeyType::Global];
        let mut entries = types.into_iter().filter_map(|key_type| self.0.get(&key(key_type, image)));
        entries.find(|(_, expiry)| now < *expiry).map(|(credentials, _)| credentials.clone())
    }

    pub fn insert(&mut self, image: &Reference, response: &Response, now: Instant) {
        self.0.retain(|_, (_, expiry)| now < *expiry);
        if !response.cache_duration.is_zero() && self.0.len() < MAX_ENTRIES {
            let entry = (response.credentials.clone(), now + response.cache_duration);
            self.0.insert(key(response.cache_key_type, image), entry);
        }
    }
}

fn key(key_type: CacheKeyType, image: &Reference) -> (CacheKeyType, String) {
    let value = match key_type {
        CacheKeyType::Image => image.name(),
        CacheKeyType::Registry => image.registry.clone(),
        CacheKeyType::Global => String::new(),
    };
    (key_type, value)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn entry_covers_its_key_type_until_it_expires() {
        let image = |name: &str| Reference::parse(name).unwrap();
        let (now, minute) = (Instant::now(), Duration::from_secs(60));
        for (cache_key_type, cache_duration, expected) in [
            (CacheKeyType::Image, minute, [true, false, false]),
            (CacheKeyType::Registry, minute, [true, true, false]),
            (CacheKeyType::Global, minute, [true, true, true]),
            (CacheKeyType::Global, Duration::ZERO, [false, false, false]),
        ] {
            let mut cache = Cache::default();
            cache.insert(
                &image("a.io/x:1"),
                &Response { cache_key_type, cache_duration, credentials: Vec::new() },
                now,
            );
            let hits = |at| ["a.io/x:2", "a.io/y", "b.io/x"].map(|name| cache.get(&image(name), at).is_some());
            assert_eq!((hits(now), hits(now + minute)), (expected, [false; 3]), "{cache_key_type:?}");
        }
    }
}
