//! Test hosts and pods in network namespaces, and an in-memory API server.

#![expect(clippy::disallowed_methods, reason = "tests wait with a deadline")]

pub mod api;
pub mod frames;

use std::{
    fs::File,
    future::Future,
    io::{Read, Write},
    net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket},
    path::PathBuf,
    process::Command,
    sync::{
        atomic::{AtomicUsize, Ordering},
        mpsc,
    },
    thread,
    time::{Duration, Instant},
};

use nix::sched::{CloneFlags, setns};

pub const TEST_TIMEOUT: Duration = Duration::from_secs(15);

/// Timeout for connections that are expected to be dropped.
pub const DROP_TIMEOUT: Duration = Duration::from_millis(800);

static NEXT_NETNS_NUMBER: AtomicUsize = AtomicUsize::new(0);

/// The result of running a program.
#[derive(Debug, PartialEq, Eq)]
pub struct Output {
    pub success: bool,
    /// Standard output, then standard error.
    pub text: String,
}

/// A network namespace, deleted on drop.
pub struct Netns {
    pub name: String,
}

impl Netns {
    pub fn new(label: &str) -> Netns {
        assert!(nix::unistd::geteuid().is_root(), "these tests make network namespaces, for which they must be root");
        let name =
            format!("mk8st-{}-{}-{label}", std::process::id(), NEXT_NETNS_NUMBER.fetch_add(1, Ordering::Relaxed));
        run("ip", &["netns", "add", &name]);
        let netns = Netns { name };
        netns.ip("link set lo up");
        netns
    }

    pub fn path(&self) -> PathBuf {
        PathBuf::from("/var/run/netns").join(&self.name)
    }

    /// Runs `ip` in this namespace.
    pub fn ip(&self, args: &str) -> String {
        let args: Vec<&str> = ["-n", &self.name].into_iter().chain(args.split_whitespace()).collect();
        run("ip", &args)
    }

    /// Runs a program in this namespace.
    pub fn exec(&self, program: &str, args: &str) -> Output {
        let net = format!("--net={}", self.path().display());
        let output = Command::new("nsenter").arg(net).arg(program).args(args.split_whitespace()).output().unwrap();
        let text = [output.stdout, output.stderr].concat();
        Output { success: output.status.success(), text: String::from_utf8_lossy(&text).into_owned() }
    }

    /// Runs a function on a thread that is in this namespace.
    pub fn spawn_inside<T: Send + 'static>(&self, f: impl FnOnce() -> T + Send + 'static) -> thread::JoinHandle<T> {
        let path = self.path();
        thread::spawn(move || {
            setns(File::open(path).unwrap(), CloneFlags::CLONE_NEWNET).unwrap();
            f()
        })
    }

    /// Starts a TCP and UDP server that replies with its name and the client's address.
    pub fn serve(&self, name: &str, port: u16) {
        self.serve_at(name, (Ipv4Addr::UNSPECIFIED, port).into());
    }

    pub fn serve_at(&self, name: &str, address: SocketAddr) {
        let (name, (ready, wait)) = (name.to_owned(), mpsc::channel());
        self.spawn_inside(move || {
            let tcp = TcpListener::bind(address).unwrap();
            let udp = UdpSocket::bind(address).unwrap();
            ready.send(()).unwrap();
            let udp_name = name.clone();
            thread::spawn(move || {
                let mut buffer = [0; 64];
                while let Ok((_, from)) = udp.recv_from(&mut buffer) {
                    let _ = udp.send_to(format!("{udp_name} {}", from.ip()).as_bytes(), from);
                }
            });
            while let Ok((mut stream, from)) = tcp.accept() {
                let _ = stream.write_all(format!("{name} {}", from.ip()).as_bytes());
            }
        });
        wait.recv_timeout(TEST_TIMEOUT).unwrap();
    }

    /// Connects to a `serve` server. Returns its name and the client address that it saw.
    pub fn call(&self, to: impl Into<SocketAddr>) -> Result<(String, String), std::io::ErrorKind> {
        let to = to.into();
        let call = move || -> std::io::Result<String> {
            let mut stream = TcpStream::connect_timeout(&to, DROP_TIMEOUT)?;
            stream.set_read_timeout(Some(DROP_TIMEOUT))?;
            let mut text = String::new();
            stream.read_to_string(&mut text)?;
            Ok(text)
        };
        let text = self.spawn_inside(call).join().unwrap().map_err(|e| e.kind())?;
        // Other servers reply differently or close the connection.
        let (name, from) = text.split_once(' ').ok_or(std::io::ErrorKind::UnexpectedEof)?;
        Ok((name.to_owned(), from.to_owned()))
    }

    /// Waits until a connection gets no response.
    pub fn expect_dropped(&self, to: SocketAddr) {
        eventually(&format!("a connection from {} to {to} is dropped", self.name), || match self.call(to) {
            Err(std::io::ErrorKind::TimedOut) => Ok(()),
            other => Err(format!("{other:?}")),
        });
    }

    /// Downloads several megabytes, to expose MTU problems.
    pub fn download(&self, server: &Netns, to: SocketAddr) {
        const DOWNLOAD_BYTES: usize = 4 << 20;
        let (ready, wait) = mpsc::channel();
        let server = server.spawn_inside(move || {
            let listener = TcpListener::bind(to).unwrap();
            ready.send(()).unwrap();
            let (mut stream, _) = listener.accept().unwrap();
            stream.write_all(&vec![7; DOWNLOAD_BYTES]).unwrap();
        });
        wait.recv_timeout(TEST_TIMEOUT).unwrap();
        let received = self.spawn_inside(move || {
            let mut stream = eventually("the server is reached", || {
                TcpStream::connect_timeout(&to, DROP_TIMEOUT).map_err(|e| format!("{to}: {e}"))
            });
            stream.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
            let mut bytes = Vec::new();
            let result = stream.read_to_end(&mut bytes);
            (bytes.len(), result.map_err(|e| format!("{to}: {e}")))
        });
        assert_eq!(received.join().unwrap(), (DOWNLOAD_BYTES, Ok(DOWNLOAD_BYTES)));
        server.join().unwrap();
    }

    /// Connects until each named server has replied. Returns the client address that each saw.
    pub fn connect_until_all_reply(&self, to: impl Into<SocketAddr>, names: &[&str]) -> Vec<String> {
        let to = to.into();
        names
            .iter()
            .map(|name| {
                eventually(&format!("{name} answers {} at {to}", self.name), || match self.call(to) {
                    Ok((server_name, from)) if server_name == *name => Ok(from),
                    other => Err(format!("{other:?}")),
                })
            })
            .collect()
    }
}

impl Drop for Netns {
    fn drop(&mut self) {
        let _ = Command::new("ip").args(["netns", "del", &self.name]).output();
    }
}

/// A host: a namespace, and a runtime all of whose threads are in it.
pub struct Host {
    pub netns: Netns,
    /// `None` only during drop.
    runtime: Option<tokio::runtime::Runtime>,
}

impl Host {
    pub fn new(name: &str) -> Host {
        let netns = Netns::new(name);
        let build = || tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        let runtime = netns.spawn_inside(build).join().unwrap();
        Host { netns, runtime: Some(runtime) }
    }

    /// Runs a future on this host.
    pub fn block_on<T: Send + 'static>(&self, future: impl Future<Output = T> + Send + 'static) -> T {
        let (send, receive) = mpsc::channel();
        self.runtime.as_ref().unwrap().spawn(async move {
            let _ = send.send(future.await);
        });
        receive.recv_timeout(TEST_TIMEOUT * 2).expect("a task on a host took too long or panicked")
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

/// Connects two namespaces with a veth pair.
pub fn add_veth(left: &Netns, left_name: &str, right: &Netns, right_name: &str) {
    left.ip(&format!("link add {left_name} type veth peer name {right_name} netns {}", right.name));
    left.ip(&format!("link set {left_name} up"));
    right.ip(&format!("link set {right_name} up"));
}

pub fn run(program: &str, args: &[&str]) -> String {
    let output = Command::new(program).args(args).output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{program} {args:?}: {text} {}", String::from_utf8_lossy(&output.stderr));
    text
}

/// Retries until success, and panics with the last failure on timeout.
pub fn eventually<T>(description: &str, mut f: impl FnMut() -> Result<T, String>) -> T {
    let deadline = Instant::now() + TEST_TIMEOUT;
    loop {
        match f() {
            Ok(value) => return value,
            Err(last) if Instant::now() > deadline => {
                panic!("{description}: not within {TEST_TIMEOUT:?}; last: {last}")
            }
            Err(_) => thread::sleep(Duration::from_millis(10)),
        }
    }
}
