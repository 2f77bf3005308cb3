//! Bounds the connections of clients that have not authenticated yet. They must neither use up the process's file
//! descriptors nor keep an administrator out.

use std::{collections::HashMap, net::IpAddr};

use tokio::sync::oneshot;

/// Several times the connections that kube-apiserver opens at startup, one for each resource.
const MAX_HANDSHAKES: usize = 512;

/// The TLS handshakes in progress, oldest first.
#[derive(Default)]
pub struct Handshakes(Vec<Handshake>);

struct Handshake {
    address: IpAddr,
    /// Dropped to evict the connection.
    eviction: oneshot::Sender<()>,
}

impl Handshakes {
    /// Records a new connection. The receiver resolves if it is evicted, and must be dropped after the handshake.
    pub fn admit(&mut self, address: IpAddr) -> oneshot::Receiver<()> {
        self.0.retain(|handshake| !handshake.eviction.is_closed());
        if self.0.len() >= MAX_HANDSHAKES {
            self.evict();
        }
        let (eviction, evicted) = oneshot::channel();
        self.0.push(Handshake { address, eviction });
        evicted
    }

    /// Evicts the oldest handshake of the address that has the most.
    fn evict(&mut self) {
        let mut counts: HashMap<IpAddr, usize> = HashMap::new();
        for handshake in &self.0 {
            *counts.entry(handshake.address).or_default() += 1;
        }
        let highest = counts.values().max();
        if let Some(position) = self.0.iter().position(|handshake| counts.get(&handshake.address) == highest) {
            self.0.remove(position);
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot::error::TryRecvError;

    use super::*;

    #[test]
    fn idle_connections_evict_only_their_own_address() {
        let is_evicted = |receiver: &mut oneshot::Receiver<()>| receiver.try_recv() == Err(TryRecvError::Closed);
        let mut handshakes = Handshakes::default();
        let mut admin = handshakes.admit(IpAddr::from([192, 0, 2, 1]));
        let other = IpAddr::from([192, 0, 2, 2]);
        let mut idle: Vec<_> = (0..=MAX_HANDSHAKES).map(|_| handshakes.admit(other)).collect();
        assert!(!is_evicted(&mut admin));
        let evicted: Vec<usize> = (0..idle.len()).filter(|index| is_evicted(&mut idle[*index])).collect();
        assert_eq!(evicted, [0, 1]);
        drop(idle);
        let _next = handshakes.admit(other);
        assert_eq!(handshakes.0.len(), 2, "finished handshakes do not count");
    }
}
