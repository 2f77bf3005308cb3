//! Challenges the node IPs of other nodes, and answers their challenges. `node_ips` decides what follows.

use std::{
    collections::HashSet,
    fs, future, io,
    net::IpAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use api::net::ip_family::Family;
use client::{events::EventNote, state_file::StateFile};
use futures_util::{StreamExt, future::join_all, stream};
use k8s_openapi::jiff::Timestamp;
use nix::libc::{BPF_B, BPF_IMM, BPF_IND, BPF_JEQ, BPF_JMP, BPF_LD, BPF_LDX, BPF_MSH, BPF_RET, BPF_W};
use parking_lot::Mutex;
use ring::rand::{SecureRandom, SystemRandom};
use socket2::{Domain, Protocol, SockFilter, Socket, Type};
use tokio::{
    net::UdpSocket,
    sync::{Notify, watch},
    time::{sleep, timeout},
};

use super::{
    answer_limit::AnswerLimit,
    challenge::{self, Nonce, Signer},
    key_file,
    node_ips::{Claim, Claims, NodeIps, Proofs, RENEW_INTERVAL},
    plan::Identity,
};
use crate::{
    Config,
    error::{Error, Result},
};

const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Each has a socket of its own, so that one node's packets cannot displace another's answer.
const MAX_OPEN_CHALLENGES: usize = 128;
/// Bounds the time spent on wrong answers.
const WRONG_ANSWER_DELAY: Duration = Duration::from_millis(1);
/// More than a challenge with the longest IPv4 header.
const BUFFER_BYTES: usize = 256;
/// Keeps the message short when many nodes fail. The log names each.
const MAX_REPORTED_CLAIMS: usize = 5;

const CURE: &str =
    "open UDP port 51820 (this node's --wireguard-port) or 8472 there, start its agent, or delete the Node";

pub struct Verifier {
    config: Arc<Config>,
    file: StateFile,
    proofs: Mutex<Proofs>,
    answer_limit: Mutex<AnswerLimit>,
    claims_changed: Notify,
    node_ips: watch::Sender<NodeIps>,
    /// `None` while the node has no WireGuard key.
    signer: watch::Sender<Option<Arc<Signer>>>,
}

impl Verifier {
    pub async fn restore(config: Arc<Config>) -> Verifier {
        let file = StateFile::new(config.data_dir.join("network/node-ip-proofs"));
        let proofs = Proofs::restore(file.load().await.unwrap_or_default(), now(), Timestamp::now());
        let verifier = Verifier {
            config,
            file,
            node_ips: watch::Sender::new(NodeIps::default()),
            proofs: Mutex::new(proofs),
            answer_limit: Mutex::default(),
            claims_changed: Notify::new(),
            signer: watch::Sender::new(None),
        };
        verifier.load_key();
        verifier
    }

    /// Runs until dropped. Needs no API server.
    pub async fn run(self: Arc<Verifier>) {
        tokio::join!(self.send_challenges(), self.answer_challenges());
    }

    /// Replaces the claims, and returns what holds for them now.
    pub fn set_claims(&self, claims: Claims) -> NodeIps {
        self.proofs.lock().set_claims(claims, now());
        self.claims_changed.notify_one();
        self.publish()
    }

    /// Sets the senders whose challenges are answered even during a flood.
    pub(crate) fn set_node_addresses(&self, addresses: HashSet<IpAddr>) {
        self.answer_limit.lock().set_node_addresses(addresses);
    }

    pub fn watch_node_ips(&self) -> watch::Receiver<NodeIps> {
        self.node_ips.subscribe()
    }

    /// Records an event when an address stays blocked whose node may be behind NAT. Runs until dropped.
    pub async fn report_blocked(&self, record_event: &(dyn Fn(EventNote) + Sync)) {
        let mut node_ips = self.watch_node_ips();
        let mut reported = Claims::new();
        loop {
            let overdue = node_ips.borrow_and_update().overdue.clone();
            if let Some(note) = blocked_note(&overdue, &reported) {
                record_event(note);
            }
            reported = overdue;
            if node_ips.changed().await.is_err() {
                return;
            }
        }
    }

    /// Follows the WireGuard key file. Returns the identity to publish, if there is a key.
    pub fn load_key(&self) -> Option<Identity> {
        let signer = fs::read(key_file(&self.config)).ok().and_then(|key| Signer::derive(&key));
        let key = signer.as_ref().and_then(Signer::public_key);
        if self.signer.borrow().as_ref().and_then(|signer| signer.public_key()) != key {
            self.signer.send_replace(signer.map(Arc::new));
        }
        Some(Identity { key: key?, port: self.config.wireguard_port })
    }

    fn publish(&self) -> NodeIps {
        // The lock keeps an older result from overwriting a newer one.
        let proofs = self.proofs.lock();
        let node_ips = proofs.node_ips(now());
        if *self.node_ips.borrow() != node_ips {
            let old = self.node_ips.send_replace(node_ips.clone());
            for Claim { node, ip } in node_ips.overdue.keys().filter(|claim| !old.overdue.contains_key(claim)) {
                tracing::warn!(
                    node, %ip,
                    "node does not answer at its InternalIP, so pods cannot reach that address; unless the node is \
                     behind NAT, {CURE}"
                );
            }
        }
        node_ips
    }

    async fn send_challenges(&self) {
        let mut saved_ips = NodeIps::default().verified;
        let mut saved_at = now();
        loop {
            let due = self.proofs.lock().start_challenges(now());
            let verify = async |(claim, identity): (Claim, Identity)| {
                if let Ok(Ok(())) = timeout(ANSWER_TIMEOUT, self.challenge(&claim, identity)).await {
                    self.proofs.lock().record(&claim, now());
                    self.publish();
                }
            };
            let challenges = Vec::from_iter(due.into_iter().map(&verify));
            stream::iter(challenges).for_each_concurrent(MAX_OPEN_CHALLENGES, |challenge| challenge).await;
            let verified = self.publish().verified;
            // Not after each renewal: an older expiry in the file is safe.
            if verified != saved_ips || (!verified.is_empty() && now() >= saved_at + RENEW_INTERVAL) {
                let saved = self.proofs.lock().save(now(), Timestamp::now());
                self.file.save(saved).await;
                saved_ips = verified;
                saved_at = now();
            }
            let has_claims = self.proofs.lock().has_claims();
            tokio::select! {
                () = self.claims_changed.notified() => {}
                () = sleep(RETRY_INTERVAL), if has_claims => {}
            }
        }
    }

    /// Returns once the node has answered correctly.
    async fn challenge(&self, claim: &Claim, identity: Identity) -> io::Result<()> {
        let mut nonce = Nonce::default();
        SystemRandom::new().fill(&mut nonce).map_err(|_| io::Error::other("no random numbers"))?;
        let socket = UdpSocket::bind((Family::of(claim.ip).unspecified(), 0)).await?;
        for port in challenge::ports(self.config.wireguard_port) {
            // The host's firewall may refuse one of the ports.
            _ = socket.send_to(&challenge::challenge(&nonce), (claim.ip, port)).await;
        }
        let mut buffer = [0; BUFFER_BYTES];
        loop {
            let (length, _) = socket.recv_from(&mut buffer).await?;
            if challenge::is_answer(&identity.key, claim, &nonce, &buffer[..length]) {
                return Ok(());
            }
            sleep(WRONG_ANSWER_DELAY).await;
        }
    }

    async fn answer_challenges(&self) {
        let mut signers = self.signer.subscribe();
        loop {
            let signer = signers.borrow_and_update().clone();
            let answer = async {
                match &signer {
                    Some(signer) => {
                        _ = join_all(self.config.node_ips.iter().map(|ip| self.answer_at(ip, signer))).await
                    }
                    None => future::pending().await,
                }
            };
            tokio::select! {
                () = answer => {}
                _ = signers.changed() => {}
            }
        }
    }

    async fn answer_at(&self, ip: IpAddr, signer: &Signer) {
        let claim = Claim { node: self.config.node_name.clone(), ip };
        let mut has_warned = false;
        loop {
            if let Err(error) = answer(&claim, signer, &self.answer_limit).await
                && !std::mem::replace(&mut has_warned, true)
            {
                tracing::warn!(%ip, %error, "failed to prove the node IP to other nodes; retrying");
            }
            sleep(RETRY_INTERVAL).await;
        }
    }
}

/// Returns an error for the node IPs that stay blocked, unless NAT may be the cause.
pub(crate) fn check_overdue(node_ips: &NodeIps) -> Result<()> {
    let failed = node_ips.overdue.iter().filter(|(_, claimant)| !claimant.may_be_behind_nat);
    unproved_error(failed.map(|(claim, _)| claim)).map_or(Ok(()), Err)
}

/// Returns the event for the new ones of the claims that [`check_overdue`] leaves out.
fn blocked_note(overdue: &Claims, reported: &Claims) -> Option<EventNote> {
    let new = overdue.iter().filter(|(claim, claimant)| claimant.may_be_behind_nat && !reported.contains_key(claim));
    let error = unproved_error(new.map(|(claim, _)| claim))?;
    Some(EventNote::warning("NodeIPBlocked", format!("{error}. For a node behind NAT, this is expected")))
}

fn unproved_error<'a>(claims: impl Iterator<Item = &'a Claim>) -> Option<Error> {
    let claims = Vec::from_iter(claims.take(MAX_REPORTED_CLAIMS).map(|it| format!("{} of node {}", it.ip, it.node)));
    (!claims.is_empty()).then(|| Error::UnprovedNodeIps { claims: claims.join(", "), cure: CURE })
}

/// Answers the challenges for one node IP until the socket fails.
async fn answer(claim: &Claim, signer: &Signer, limit: &Mutex<AnswerLimit>) -> io::Result<()> {
    let socket = open_raw_socket(claim.ip)?;
    let mut buffer = [0; BUFFER_BYTES];
    loop {
        let (length, sender) = socket.recv_from(&mut buffer).await?;
        // A pause would let a flood fill the socket's buffer, and displace the challenges of nodes.
        if !limit.lock().admit(sender.ip(), now()) {
            continue;
        }
        // Only an IPv4 socket sees the IP header.
        let header_length = if claim.ip.is_ipv4() { usize::from(buffer[0] & 0xf) * 4 } else { 0 };
        let datagram = buffer.get(header_length..length).unwrap_or_default();
        if let Some(answer) = signer.answer(claim, sender, datagram) {
            // The sender's address may be forged, and have no route.
            _ = socket.send_to(&answer, sender).await;
        }
    }
}

/// The kernel's tunnels own the ports, so a raw socket receives copies of the challenges.
fn open_raw_socket(ip: IpAddr) -> io::Result<UdpSocket> {
    let address = (ip, 0).into();
    let socket = Socket::new(Domain::for_address(address), Type::RAW.nonblocking(), Some(Protocol::UDP))?;
    let statement = |code: u32, value: u32| SockFilter::new(code as u16, 0, 0, value);
    let header_length = if ip.is_ipv4() { BPF_B | BPF_MSH } else { BPF_IMM };
    socket.attach_filter(&[
        statement(BPF_LDX | header_length, 0),
        statement(BPF_LD | BPF_W | BPF_IND, challenge::UDP_HEADER_LENGTH as u32),
        SockFilter::new((BPF_JMP | BPF_JEQ) as u16, 0, 1, u32::from_be_bytes(challenge::MAGIC)),
        statement(BPF_RET, u32::MAX),
        statement(BPF_RET, 0),
    ])?;
    socket.bind(&address.into())?;
    UdpSocket::from_std(socket.into())
}

#[expect(clippy::disallowed_methods, reason = "the shell reads the clock")]
fn now() -> Instant {
    Instant::now()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::podnet::wireguard::node_ips::Claimant;

    #[test]
    fn blocked_address_is_a_failure_or_with_nat_one_event() {
        let claimant = |may_be_behind_nat| Claimant { identity: None, needs_tunnel: true, may_be_behind_nat };
        let mut node_ips = NodeIps::default();
        node_ips.overdue.insert(Claim { node: "home".to_owned(), ip: [192, 168, 1, 2].into() }, claimant(true));
        assert!(check_overdue(&node_ips).is_ok());
        node_ips.overdue.insert(Claim { node: "cloud".to_owned(), ip: [11, 0, 0, 2].into() }, claimant(false));
        let expected = format!("pods cannot reach 11.0.0.2 of node cloud, where challenges get no answer; {CURE}");
        assert_eq!(check_overdue(&node_ips).unwrap_err().to_string(), expected);
        let message = blocked_note(&node_ips.overdue, &Claims::new()).unwrap().message;
        assert!(message.starts_with("pods cannot reach 192.168.1.2 of node home, where"), "{message}");
        assert_eq!(blocked_note(&node_ips.overdue, &node_ips.overdue), None);
    }
}
