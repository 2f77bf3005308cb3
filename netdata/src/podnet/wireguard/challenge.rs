//! The two UDP datagrams by which a node proves that it receives the packets for its node IP. Pure.
//!
//! A challenge carries a random nonce to that address, outside the tunnel, so only the host there learns it. The answer
//! is a signature of the nonce, the address and the node's name. Where the answer comes from does not matter.

use std::{collections::BTreeSet, net::SocketAddr};

use ring::{
    digest::{SHA256, digest},
    signature::{ED25519, Ed25519KeyPair, KeyPair, UnparsedPublicKey},
};
use shared::agent_ports::VXLAN_PORT;

use super::{node_ips::Claim, plan::Key};

/// On each Node that has a WireGuard key: the `Identity` of its [`Signer`]. An agent that answers no challenges sets
/// none. See `api::release_0_3_0`.
pub const ANNOTATION: &str = shared::annotations::NODE_IP_KEY;

/// Begins a challenge. Neither WireGuard nor VXLAN accepts a packet that begins so.
pub const MAGIC: [u8; 4] = *b"MK8?";
/// A challenge is padded beyond the length of an answer, so that answers amplify no attack.
pub const LENGTH: usize = 72;
pub const UDP_HEADER_LENGTH: usize = 8;

/// Separates this use of the key from WireGuard's.
const CONTEXT: &[u8] = b"minik8s node IP proof v1";

pub type Nonce = [u8; 32];

pub struct Signer(Ed25519KeyPair);

impl Signer {
    /// Derives the key from WireGuard's private key, which cannot sign.
    pub fn derive(private_key: &[u8]) -> Option<Signer> {
        let seed = digest(&SHA256, &[CONTEXT, private_key].concat());
        Ed25519KeyPair::from_seed_unchecked(seed.as_ref()).ok().map(Signer)
    }

    pub fn public_key(&self) -> Option<Key> {
        self.0.public_key().as_ref().try_into().ok()
    }

    /// Returns the answer to a challenge that has arrived for `claim`. Both have their UDP headers.
    pub fn answer(&self, claim: &Claim, mut sender: SocketAddr, datagram: &[u8]) -> Option<Vec<u8>> {
        let (header, payload) = datagram.split_first_chunk::<UDP_HEADER_LENGTH>()?;
        let nonce = payload.strip_prefix(&MAGIC)?.first_chunk().filter(|_| payload.len() == LENGTH)?;
        sender.set_port(u16::from_be_bytes([header[0], header[1]]));
        let receiver = SocketAddr::new(claim.ip, u16::from_be_bytes([header[2], header[3]]));
        Some(udp_datagram(receiver, sender, self.0.sign(&signed_text(claim, nonce)).as_ref()))
    }
}

/// Returns the ports to challenge: those that firewalls open between nodes. A node answers at any port, but chooses
/// none: it could name one at which another host passes the challenge on to it.
pub fn ports(own_port: u16) -> BTreeSet<u16> {
    BTreeSet::from([own_port, VXLAN_PORT])
}

pub fn challenge(nonce: &Nonce) -> Vec<u8> {
    let mut payload = [&MAGIC[..], nonce].concat();
    payload.resize(LENGTH, 0);
    payload
}

pub fn is_answer(key: &Key, claim: &Claim, nonce: &Nonce, payload: &[u8]) -> bool {
    UnparsedPublicKey::new(&ED25519, key).verify(&signed_text(claim, nonce), payload).is_ok()
}

/// With the name, a node that copies another's key gains nothing from that node's answers.
fn signed_text(claim: &Claim, nonce: &Nonce) -> Vec<u8> {
    [CONTEXT, nonce, format!("{} {}", claim.ip, claim.node).as_bytes()].concat()
}

/// Prepends a UDP header (RFC 768) to a payload of even length.
fn udp_datagram(from: SocketAddr, to: SocketAddr, payload: &[u8]) -> Vec<u8> {
    const PROTOCOL: u16 = 17;
    let length = (UDP_HEADER_LENGTH + payload.len()) as u16;
    let header = [from.port(), to.port(), length];
    let payload_words = payload.as_chunks().0.iter().map(|word| u16::from_be_bytes(*word));
    let words = header.into_iter().chain([PROTOCOL, length]).chain(payload_words).map(u128::from);
    // A ones' complement sum (RFC 1071) is the remainder of a division by 0xffff, also for the words of an address.
    let addresses = [from, to].map(|address| api::net::cidr::number(address.ip()) % 0xffff);
    let checksum = !((words.chain(addresses).sum::<u128>() % 0xffff) as u16);
    header.into_iter().chain([checksum]).flat_map(u16::to_be_bytes).chain(payload.iter().copied()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answer_proves_only_its_own_node_address_and_nonce() {
        let claim = |node: &str, host: u8| Claim { node: node.to_owned(), ip: [10, 0, 0, host].into() };
        let [signer, other_signer] = [[1; 32], [2; 32]].map(|key| Signer::derive(&key).unwrap());
        let (sender, receiver) = (([10, 0, 0, 1], 40000).into(), ([10, 0, 0, 2], 51820).into());
        let datagram = udp_datagram(sender, receiver, &challenge(&[7; 32]));
        let answer = signer.answer(&claim("a", 2), sender, &datagram).unwrap();
        assert!(answer.len() <= datagram.len());
        for (signer, claim, nonce, expected) in [
            (&signer, claim("a", 2), 7, true),
            (&other_signer, claim("a", 2), 7, false),
            (&signer, claim("b", 2), 7, false),
            (&signer, claim("a", 3), 7, false),
            (&signer, claim("a", 2), 8, false),
        ] {
            let key = signer.public_key().unwrap();
            assert_eq!(is_answer(&key, &claim, &[nonce; 32], &answer[UDP_HEADER_LENGTH..]), expected, "{claim:?}");
        }
        for length in 0..datagram.len() {
            assert_eq!(signer.answer(&claim("a", 2), sender, &datagram[..length]), None);
        }
    }

    #[test]
    fn nodes_with_different_ports_share_a_challenge_port() {
        assert_eq!(&ports(51820) & &ports(51821), [VXLAN_PORT].into());
    }
}
