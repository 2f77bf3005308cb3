//! The ingress proxy: its addresses, and its traffic while the agent restarts.

use std::{
    fs::{self, File},
    io::{Read, Write},
    net::{TcpListener, TcpStream},
    sync::mpsc::{self, Receiver, TryRecvError},
    thread,
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use e2e::{Cluster, host::Host, objects::ingress, wait::seconds};
use nix::sched::{CloneFlags, setns};
use serde_json::json;

const RESTARTS: usize = 10;
/// Sent through each long connection after every restart.
const CHUNK: [u8; 4096] = [b'x'; 4096];
/// Leaves CPU time to the cluster.
const REQUEST_PAUSE: Duration = Duration::from_millis(2);

#[test]
fn ten_restarts_and_an_upgrade_fail_no_request() -> Result<()> {
    let mut cluster = Cluster::start("restarts", &["a --ingress-access-log"])?;
    let node = cluster.workers[0].host.address.clone();
    let client = cluster.client_host.clone();
    let backend = on_host(&client, || Ok(TcpListener::bind((client.address.as_str(), 8080))?))?;
    deploy(&cluster)?;
    let length = CHUNK.len() * (RESTARTS + 1);
    let mut download = open(&cluster, &backend, "Accept: */*", &format!("200 OK\r\nContent-Length: {length}"))?;
    let upgrade = "Connection: Upgrade\r\nUpgrade: websocket";
    let mut websocket = open(&cluster, &backend, upgrade, &format!("101 Switching Protocols\r\n{upgrade}"))?;
    let loads = ["close", "keep-alive"].map(|connection| {
        let (running, stopped) = mpsc::channel();
        let client = client.clone();
        let node = node.clone();
        (running, thread::spawn(move || on_host(&client, move || send_requests(&node, connection, &stopped))))
    });

    install_binary(&mut cluster)?;
    for round in 1..=RESTARTS + 1 {
        if round > RESTARTS {
            install_binary(&mut cluster)?;
        }
        if round % 3 == 0 {
            cluster.kill_agent(0)?
        } else {
            cluster.stop_agent(0)?
        }
        cluster.start_agent(0)?;
        wait_for_handovers(&cluster, round)?;
        pass_chunk(&mut download.backend, &mut download.client).context("the download")?;
        pass_chunk(&mut websocket.backend, &mut websocket.client).context("the WebSocket")?;
        pass_chunk(&mut websocket.client, &mut websocket.backend).context("the WebSocket")?;
    }
    for (running, load) in loads {
        drop(running);
        let sent = load.join().expect("no panic").inspect_err(|_| cluster.dump())?;
        ensure!(sent > RESTARTS, "only {sent} requests were sent");
    }

    drop((download, websocket));
    cluster.wait("the exit of the drained proxies", seconds(30), || {
        Ok((cluster.ingress_pids(0)?.len() == 1).then_some(()))
    })?;
    let log = fs::read_to_string(cluster.path("a.log"))?;
    ensure!(log.contains(&format!("\" 200 {length} ")), "the access log lacks the download");
    client.curl(&format!("-H 'Host: web.test' {node}"))?;
    let metrics = cluster.kubectl(&["get", "--raw", "/api/v1/nodes/a/proxy/metrics"])?;
    ensure!(metrics.contains(r#"ingress="web",service="web",status="2xx""#), "{metrics}");
    Ok(())
}

#[test]
fn proxy_serves_the_chosen_addresses_until_the_node_is_uninstalled() -> Result<()> {
    let mut cluster = Cluster::start("ingaddr", &["a"])?;
    let host = cluster.workers[0].host.clone();
    ensure!(cluster.ingress_pids(0)?.is_empty(), "a proxy runs without an Ingress");
    host.sh("ip addr add 10.77.1.9/32 dev eth0")?;
    let _other_program = on_host(&host, || Ok(TcpListener::bind("10.77.1.9:80")?))?;
    cluster.create(&[ingress("web", "/", json!({}))])?;
    let wait_for = |cluster: &Cluster, expected: [bool; 3]| {
        cluster.wait(&format!("{expected:?} at the node IP, localhost and the second address"), seconds(30), || {
            let answers = |ip| host.sh(&format!("curl -sS -m 2 --noproxy '*' {ip}")).is_ok();
            Ok(([host.address.as_str(), "127.0.0.1", "10.77.1.1"].map(answers) == expected).then_some(()))
        })
    };
    cluster.wait_for_events("a", "PortTaken")?;
    host.sh("ip addr add 10.77.1.1/32 dev eth0")?;
    wait_for(&cluster, [true, true, true])?;
    ensure!(!cluster.get("node a")?[0].to_string().contains("ingress-ports-taken"), "the node IP counts as taken");
    let taken = r"--for=jsonpath={.metadata.annotations.minik8s\.io/ingress-addresses-taken}=10.77.1.9:80";
    cluster.kubectl(&["wait", "node/a", taken, "--timeout=30s"])?;

    // A node's data directory may lack this file.
    cluster.stop_agent(0)?;
    fs::remove_file(cluster.path("a/agent/ingress-all-addresses"))?;
    cluster.start_agent(0)?;
    wait_for(&cluster, [true, false, false])?;

    cluster.stop_agent(0)?;
    cluster.workers[0].flags.push("--ingress-addresses=10.77.1.0/24".to_owned());
    cluster.start_agent(0)?;
    wait_for(&cluster, [true, false, true])?;

    let pid = cluster.wait("one proxy", seconds(30), || Ok(<[u32; 1]>::try_from(cluster.ingress_pids(0)?).ok()))?;
    host.sh(&format!("kill -KILL {}", pid[0]))?;
    wait_for(&cluster, [true, false, true])?;

    cluster.stop_agent(0)?;
    host.sh(&format!("{} uninstall --yes --data-dir {}", cluster.binary.display(), cluster.path("a").display()))?;
    ensure!(cluster.ingress_pids(0)?.is_empty() && !cluster.path("a-run").exists(), "the proxy or its socket is left");
    Ok(())
}

/// Routes `web.test` to a pod, and `long.test` to port 8080 of the client's host.
fn deploy(cluster: &Cluster) -> Result<()> {
    cluster.create(&[
        json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "long"}, "spec": {"ports": [{"port": 80}]}}),
        json!({"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": "IPv4",
            "metadata": {"name": "long", "labels": {"kubernetes.io/service-name": "long"}},
            "ports": [{"port": 8080}], "endpoints": [{"addresses": [cluster.client_host.address]}]}),
    ])?;
    cluster.kubectl(&["run", "web", "--image=nginx", "--port=80", "--expose"])?;
    cluster.kubectl(&["create", "ingress", "web", "--rule=web.test/*=web:80", "--rule=long.test/*=long:80"])?;
    let request = format!("-H 'Host: web.test' {}", cluster.workers[0].host.address);
    cluster.wait("the ingress", seconds(90), || cluster.client_host.curl(&request).map(Some)).map(drop)
}

/// Replaces the agent's binary with a new file, as a package upgrade does.
fn install_binary(cluster: &mut Cluster) -> Result<()> {
    let path = cluster.path("minik8s");
    e2e::host::sh(&format!("cp {0} {1}.new && mv {1}.new {1}", cluster.binary.display(), path.display()))?;
    cluster.binary = path;
    Ok(())
}

fn wait_for_handovers(cluster: &Cluster, count: usize) -> Result<()> {
    cluster.wait(&format!("handover {count}"), seconds(60), || {
        Ok((fs::read_to_string(cluster.path("a.log"))?.matches("took over the ports").count() >= count).then_some(()))
    })
}

/// Sends requests until the channel closes, and returns their number. Unlike common clients, it repeats none.
fn send_requests(node: &str, connection: &str, stopped: &Receiver<()>) -> Result<usize> {
    let request = format!("GET / HTTP/1.1\r\nHost: web.test\r\nConnection: {connection}\r\n\r\n");
    let mut stream = connect(node)?;
    let mut sent = 0;
    while stopped.try_recv() == Err(TryRecvError::Empty) {
        sent += 1;
        stream.write_all(request.as_bytes())?;
        let head = read_head(&mut stream).with_context(|| format!("request {sent} with Connection: {connection}"))?;
        ensure!(head.starts_with("http/1.1 200"), "request {sent}: {head}");
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")).context("no length")?;
        stream.read_exact(&mut vec![0; length.parse()?])?;
        if connection == "close" || head.contains("connection: close") {
            stream = connect(node)?;
        }
        thread::sleep(REQUEST_PAUSE);
    }
    Ok(sent)
}

/// Both ends of a request to `long.test`, after the response head.
struct Exchange {
    client: TcpStream,
    backend: TcpStream,
}

fn open(cluster: &Cluster, listener: &TcpListener, headers: &str, response: &str) -> Result<Exchange> {
    let node = &cluster.workers[0].host.address;
    let mut client = on_host(&cluster.client_host, || connect(node))?;
    write!(client, "GET / HTTP/1.1\r\nHost: long.test\r\n{headers}\r\n\r\n")?;
    listener.set_nonblocking(true)?;
    let (mut backend, _) = cluster.wait("the request at the backend", seconds(30), || Ok(listener.accept().ok()))?;
    backend.set_read_timeout(Some(seconds(30)))?;
    read_head(&mut backend)?;
    write!(backend, "HTTP/1.1 {response}\r\n\r\n")?;
    read_head(&mut client)?;
    Ok(Exchange { client, backend })
}

fn pass_chunk(from: &mut TcpStream, to: &mut TcpStream) -> Result<()> {
    from.write_all(&CHUNK)?;
    let mut received = [0; CHUNK.len()];
    to.read_exact(&mut received)?;
    ensure!(received == CHUNK, "other bytes have arrived");
    Ok(())
}

fn connect(node: &str) -> Result<TcpStream> {
    let stream = TcpStream::connect((node, 80)).context("connect to the ingress")?;
    stream.set_read_timeout(Some(seconds(30)))?;
    Ok(stream)
}

/// Reads the head of an HTTP message, and returns it in lower case.
fn read_head(stream: &mut TcpStream) -> Result<String> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        let mut byte = [0];
        stream.read_exact(&mut byte)?;
        head.push(char::from(byte[0].to_ascii_lowercase()));
    }
    Ok(head)
}

/// Runs `action` on a thread in the host's network namespace.
fn on_host<T: Send>(host: &Host, action: impl FnOnce() -> Result<T> + Send) -> Result<T> {
    let netns = File::open(format!("/var/run/netns/{}", host.netns))?;
    let enter_and_act = || {
        setns(&netns, CloneFlags::CLONE_NEWNET)?;
        action()
    };
    thread::scope(|scope| scope.spawn(enter_and_act).join().expect("no panic"))
}
