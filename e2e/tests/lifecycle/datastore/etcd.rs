//! A real etcd cluster that requires client certificates, with one member per host.

use std::{env, fs, path::PathBuf};

use anyhow::{Context, Result};
use base64::{Engine, prelude::BASE64_STANDARD};
use e2e::{
    host::{Host, Network, Running, sh},
    tools,
    wait::{seconds, wait},
};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use serde_json::{Value, json};
use store::external::{ClientCertificate, Datastore};
use tempfile::TempDir;

pub struct Etcd {
    hosts: Vec<Host>,
    processes: Vec<Option<Running>>,
    dir: TempDir,
}

impl Etcd {
    /// Starts the members on the hosts `e0`, `e1` and so on.
    pub fn start(network: &mut Network, test: &str, members: usize) -> Result<Etcd> {
        let hosts = (0..members).map(|i| network.host(test, &format!("e{i}"), &format!("10.77.0.{}", 51 + i)));
        let (hosts, processes) = (hosts.collect::<Result<_>>()?, (0..members).map(|_| None).collect());
        let mut etcd = Etcd { hosts, processes, dir: tempfile::tempdir()? };
        etcd.write_certificates()?;
        (0..members).try_for_each(|member| etcd.start_member(member))?;
        etcd.wait_healthy()?;
        Ok(etcd)
    }

    /// Members and clients share one certificate.
    fn write_certificates(&self) -> Result<()> {
        let mut ca = CertificateParams::default();
        ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        ca.distinguished_name.push(DnType::CommonName, "etcd-ca");
        let (ca, key) = (CertifiedIssuer::self_signed(ca, KeyPair::generate()?)?, KeyPair::generate()?);
        let addresses: Vec<String> = self.hosts.iter().map(|host| host.address.clone()).collect();
        fs::write(self.path("ca.crt"), ca.pem())?;
        fs::write(self.path("ca.key"), ca.key().serialize_pem())?;
        fs::write(self.path("tls.crt"), CertificateParams::new(addresses)?.signed_by(&key, &ca)?.pem())?;
        Ok(fs::write(self.path("tls.key"), key.serialize_pem())?)
    }

    /// `EXTERNAL_ETCD` selects another binary than the reference cluster's.
    pub fn start_member(&mut self, member: usize) -> Result<()> {
        let peer_url = |member: usize| format!("http://{}:2380", self.hosts[member].address);
        let peers: Vec<String> = (0..self.hosts.len()).map(|i| format!("e{i}={}", peer_url(i))).collect();
        let (client, peer, peers) = (self.url(member), peer_url(member), peers.join(","));
        let flags = format!(
            "--name e{member} --data-dir e{member} --initial-cluster {peers} --listen-peer-urls {peer}
             --initial-advertise-peer-urls {peer} --listen-client-urls {client} --advertise-client-urls {client}
             --cert-file tls.crt --key-file tls.key --trusted-ca-file ca.crt --client-cert-auth"
        );
        let mut command = self.hosts[member].command(&env::var("EXTERNAL_ETCD").or_else(|_| tools::reference("etcd"))?);
        let log = fs::File::create(self.path(&format!("e{member}.log")))?;
        let child = command.args(flags.split_whitespace()).current_dir(self.dir.path()).stderr(log).spawn()?;
        self.processes[member] = Some(Running(child));
        Ok(())
    }

    pub fn kill(&mut self, member: usize) {
        self.processes[member] = None;
    }

    pub fn signal(&self, member: usize, signal: &str) -> Result<()> {
        sh(&format!("kill -{signal} {}", self.processes[member].as_ref().context("the member is down")?.0.id()))
    }

    pub fn wait_healthy(&self) -> Result<()> {
        for member in 0..self.hosts.len() {
            let read = || self.call(member, "kv/range", &json!({"key": BASE64_STANDARD.encode("health")})).map(Some);
            wait("healthy etcd member", seconds(90), read)
                .with_context(|| fs::read_to_string(self.path(&format!("e{member}.log"))).unwrap_or_default())?;
        }
        Ok(())
    }

    /// Writes a key of another application. Returns the revision.
    pub fn write_foreign_key(&self) -> Result<Value> {
        Ok(self.call(0, "kv/put", &json!({"key": BASE64_STANDARD.encode("/other")}))?["header"]["revision"].take())
    }

    pub fn has_revision(&self, revision: &Value) -> Result<bool> {
        match self.call(0, "kv/range", &json!({"key": BASE64_STANDARD.encode("/other"), "revision": revision})) {
            Err(error) if error.to_string().contains("has been compacted") => Ok(false),
            result => result.map(|_| true),
        }
    }

    /// Discards all history.
    pub fn compact(&self) -> Result<()> {
        self.call(0, "kv/compaction", &json!({"revision": self.write_foreign_key()?, "physical": true})).map(drop)
    }

    pub fn delete_all(&self) -> Result<()> {
        let unbounded = BASE64_STANDARD.encode("\0");
        self.call(0, "kv/deleterange", &json!({"key": unbounded, "range_end": unbounded})).map(drop)
    }

    /// `action` is `ACTIVATE` or `DEACTIVATE`.
    pub fn set_space_alarm(&self, action: &str) -> Result<()> {
        self.call(0, "maintenance/alarm", &json!({"action": action, "memberID": "1", "alarm": "NOSPACE"})).map(drop)
    }

    /// Issues a certificate without extensions, which OpenSSL before 3.2 writes as X.509 v1.
    pub fn user_certificate(&self, user: &str) -> Result<ClientCertificate> {
        self.hosts[0].sh(&format!(
            "cd {} && openssl req -new -newkey rsa:2048 -nodes -keyout user.key -subj /CN={user} | \
             openssl x509 -req -CA ca.crt -CAkey ca.key -set_serial 2 -out user.crt",
            self.dir.path().display()
        ))?;
        Ok(ClientCertificate { cert_file: self.path("user.crt"), key_file: self.path("user.key") })
    }

    /// Enables authentication, with a user who may only read and write keys. etcd then refuses [`Self::call`].
    pub fn restrict(&self, user: &str) -> Result<()> {
        for name in ["root", user] {
            self.call(0, "auth/role/add", &json!({"name": name}))?;
            self.call(0, "auth/user/add", &json!({"name": name, "password": "unused"}))?;
            self.call(0, "auth/user/grant", &json!({"user": name, "role": name}))?;
        }
        let [start, end] = ["/", "0"].map(|key| BASE64_STANDARD.encode(key));
        let permission = json!({"permType": "READWRITE", "key": start, "range_end": end});
        self.call(0, "auth/role/grant", &json!({"name": user, "perm": permission}))?;
        self.call(0, "auth/enable", &json!({})).map(drop)
    }

    pub fn get(&self, path: &str) -> Result<String> {
        self.curl(0, path)
    }

    fn call(&self, member: usize, method: &str, body: &Value) -> Result<Value> {
        Ok(serde_json::from_str(&self.curl(member, &format!("/v3/{method} -d '{body}'"))?)?)
    }

    fn curl(&self, member: usize, path_and_flags: &str) -> Result<String> {
        let curl = "curl -sS --fail-with-body -m 20 --noproxy '*' --cacert ca.crt --cert tls.crt --key tls.key";
        self.hosts[member].sh(&format!(
            "cd {} && {curl} {}{path_and_flags}",
            self.dir.path().display(),
            self.url(member)
        ))
    }

    pub fn url(&self, member: usize) -> String {
        format!("https://{}:2379", self.hosts[member].address)
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub fn datastore(&self) -> Datastore {
        let certificate = ClientCertificate { cert_file: self.path("tls.crt"), key_file: self.path("tls.key") };
        let datastore = Datastore::new((0..self.hosts.len()).map(|member| self.url(member)).collect());
        Datastore { ca_file: Some(self.path("ca.crt")), client_certificate: Some(certificate), ..datastore }
    }

    /// The endpoints, the CA, the certificate and the key, in this order.
    pub fn server_flags(&self) -> Vec<&'static str> {
        let file = |flag: &str, name: &str| format!("--datastore-{flag}={}", self.path(name).display());
        let endpoints = format!("--datastore-endpoint={}", self.datastore().endpoints.join(","));
        let flags = [endpoints, file("cafile", "ca.crt"), file("certfile", "tls.crt"), file("keyfile", "tls.key")];
        flags.into_iter().map(|flag| &*flag.leak()).collect()
    }
}
