//! Lets a test listen and connect from inside the network namespace of a pod or host.

use std::{
    fs::File,
    io::{self, ErrorKind},
    net::{IpAddr, Ipv6Addr, SocketAddr},
    path::Path,
    time::Duration,
};

use anyhow::{Context, Result};
use e2e::{Cluster, host::Host, wait::seconds};
use nix::sched::{CloneFlags, setns};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, copy},
    net::{TcpListener, TcpStream, UdpSocket},
    runtime::{Builder, Runtime},
    task::JoinHandle,
    time::timeout,
};

/// The network namespace of a pod or host.
pub struct Netns {
    pub name: String,
    /// The IPv4 and the IPv6 address.
    pub ips: [IpAddr; 2],
    /// Its thread runs in the namespace. Dropping it closes all listeners.
    runtime: Runtime,
}

/// The result of a connection attempt.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Outcome {
    /// The name of the responder, and the client address that it saw.
    Responded(String, IpAddr),
    /// The connection was refused, or ended without a valid greeting.
    Refused,
    /// No reply in time, or any other error.
    TimedOut,
}

impl Netns {
    pub fn host(name: &str, host: &Host) -> Result<Netns> {
        let ips = [host.address.parse()?, host.address_v6().parse()?];
        Netns::open(name, ips, &Path::new("/var/run/netns").join(&host.netns))
    }

    /// Creates [pods](pod) and waits until they are running.
    pub fn pods(cluster: &Cluster, pods: &[Value]) -> Result<Vec<Netns>> {
        cluster.create(pods)?;
        let open_pod_netns = |pod: &Value| {
            let text = |pointer: &str| {
                pod.pointer(pointer).and_then(Value::as_str).with_context(|| format!("no {pointer} in {pod}"))
            };
            let (namespace, name) = (text("/metadata/namespace")?, text("/metadata/name")?);
            let pod = cluster.wait(&format!("running pod {name}"), seconds(60), || {
                Ok(cluster
                    .get(&format!("-n {namespace} pod {name}"))?
                    .pop()
                    .filter(|it| it["status"]["phase"] == "Running"))
            })?;
            let ip = |family: usize| pod["status"]["podIPs"][family]["ip"].as_str().unwrap_or_default().parse();
            let (node, uid) = (text("/spec/nodeName")?, pod["metadata"]["uid"].as_str().unwrap_or_default());
            Netns::open(name, [ip(0)?, ip(1)?], &cluster.path(&format!("{node}-run/pods/{uid}/ns/net")))
        };
        pods.iter().map(open_pod_netns).collect()
    }

    fn open(name: &str, ips: [IpAddr; 2], netns: &Path) -> Result<Netns> {
        let netns = File::open(netns).with_context(|| format!("open {}", netns.display()))?;
        let enter = move || setns(&netns, CloneFlags::CLONE_NEWNET).expect("a network namespace");
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().on_thread_start(enter).build()?;
        Ok(Netns { name: name.to_owned(), ips, runtime })
    }

    /// Serves TCP and UDP in both families, replying with its name and the client's address. TCP then echoes.
    pub fn serve(&self, port: u16) -> Result<()> {
        let (name, bind_address) = (self.name.clone(), (Ipv6Addr::UNSPECIFIED, port));
        let greeting = move |from: SocketAddr| format!("{name} {}\n", from.ip().to_canonical());
        let bound = self
            .runtime
            .spawn(async move { tokio::try_join!(TcpListener::bind(bind_address), UdpSocket::bind(bind_address)) });
        let ((listener, socket), greet) = (self.join(bound)?, greeting.clone());
        self.runtime.spawn(async move {
            while let Ok((mut stream, from)) = listener.accept().await {
                let greeting = greet(from);
                tokio::spawn(async move {
                    let (mut read, mut write) = stream.split();
                    write.write_all(greeting.as_bytes()).await?;
                    copy(&mut read, &mut write).await
                });
            }
        });
        self.runtime.spawn(async move {
            while let Ok((_, from)) = socket.recv_from(&mut [0]).await {
                let _ = socket.send_to(greeting(from).as_bytes(), from).await;
            }
        });
        Ok(())
    }

    /// Starts a `TCP` or `UDP` probe with a timeout.
    pub fn start_probe(&self, protocol: &'static str, to: SocketAddr, limit: Duration) -> JoinHandle<Outcome> {
        self.runtime.spawn(async move {
            match timeout(limit, read_greeting(protocol, to)).await {
                Ok(Ok(line)) => {
                    let reply = line.trim().split_once(' ').and_then(|(name, ip)| Some((name, ip.parse().ok()?)));
                    reply.map_or(Outcome::Refused, |(name, ip)| Outcome::Responded(name.to_owned(), ip))
                }
                Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => Outcome::Refused,
                Ok(Err(_)) | Err(_) => Outcome::TimedOut,
            }
        })
    }

    pub fn join<T>(&self, task: JoinHandle<T>) -> T {
        self.runtime.block_on(task).expect("the task does not panic")
    }

    pub fn probe(&self, protocol: &'static str, to: SocketAddr) -> Outcome {
        self.join(self.start_probe(protocol, to, Duration::from_millis(500)))
    }

    /// Makes a TCP probe that should succeed, with a timeout long enough for a busy machine.
    pub fn probe_with_long_timeout(&self, to: SocketAddr) -> Outcome {
        self.join(self.start_probe("TCP", to, seconds(10)))
    }

    /// Sends a payload of many packets and reads the echo.
    pub fn exchange_bulk(&self, to: SocketAddr) -> Result<()> {
        const BULK_BYTES: usize = 256 << 10;
        let exchange = async move {
            let (read, mut write) = TcpStream::connect(to).await?.into_split();
            let (mut read, sent, mut echoed) = (BufReader::new(read), vec![7; BULK_BYTES], vec![0; BULK_BYTES]);
            read.read_line(&mut String::new()).await?;
            tokio::try_join!(write.write_all(&sent), read.read_exact(&mut echoed)).map(drop)
        };
        let result = self.join(self.runtime.spawn(async { timeout(seconds(10), exchange).await? }));
        result.with_context(|| format!("{} failed to exchange a large payload with {to}", self.name))
    }
}

async fn read_greeting(protocol: &str, to: SocketAddr) -> io::Result<String> {
    if protocol == "TCP" {
        let mut line = String::new();
        return BufReader::new(TcpStream::connect(to).await?).read_line(&mut line).await.map(|_| line);
    }
    let (socket, mut buffer) = (UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)).await?, [0; 128]);
    socket.connect(to).await?;
    socket.send(b"?").await?;
    let length = socket.recv(&mut buffer).await?;
    Ok(String::from_utf8_lossy(&buffer[..length]).into_owned())
}

/// A sleeping pod with its name as the `app` label.
pub fn pod(namespace: &str, name: &str, node: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"namespace": namespace, "name": name, "labels": {"app": name}},
        "spec": {"nodeName": node, "containers": [{"name": "c", "image": "busybox:latest", "command": ["sleep", "86400"]}]}})
}

/// A dual-stack Service from port 80 to port 8080 of the named pod, for TCP and UDP.
pub fn service(name: &str, pod: &str) -> Value {
    let port =
        |protocol: &str| json!({"name": protocol.to_lowercase(), "protocol": protocol, "port": 80, "targetPort": 8080});
    json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name},
        "spec": {"selector": {"app": pod}, "ipFamilyPolicy": "RequireDualStack", "ports": [port("TCP"), port("UDP")]}})
}

pub fn cluster_ips(service: &Value) -> Result<[IpAddr; 2]> {
    let ip = |family: usize| service["spec"]["clusterIPs"][family].as_str().unwrap_or_default().parse();
    Ok([ip(0)?, ip(1)?])
}
