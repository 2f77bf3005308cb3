//! Joining with a plain shared secret.

use std::{
    fs::{self, File},
    io::{BufRead, BufReader, Write},
    net::TcpListener,
    sync::{Arc, mpsc},
    thread,
};

use anyhow::{Context, Result, ensure};
use e2e::{
    Cluster,
    host::{Running, binary},
    wait::{seconds, wait},
};
use nix::sched::{CloneFlags, setns};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use rustls::{ServerConnection, StreamOwned, pki_types::PrivateKeyDer};

const AGENT_JOINED: &str = "hollow nodes are joining";

/// Runs minik8s on the client host with the data directory `name`, until it has printed `expected`.
fn run_until(cluster: &Cluster, name: &str, args: &str, expected: &str) -> Result<Running> {
    let log = cluster.path(&format!("{name}.log"));
    let file = File::create(&log)?;
    let mut command = cluster.client_host.command(binary()?.to_str().context("a path in UTF-8")?);
    command.args(args.split(' ')).arg("-d").arg(cluster.path(name)).stdout(file.try_clone()?).stderr(file);
    let running = Running(command.env("MINIK8S_RUN_DIR", cluster.path("run")).env("K3S_NODE_NAME", name).spawn()?);
    wait(expected, seconds(60), || Ok(fs::read_to_string(&log)?.contains(expected).then_some(())))
        .with_context(|| format!("{args}: {}", fs::read_to_string(&log).unwrap_or_default()))?;
    Ok(running)
}

fn agent(host: &str, secret: &str) -> String {
    format!("agent --hollow 1 -s https://{host}:6443 -t {secret}")
}

fn server(cluster: &Cluster, secret: &str) -> String {
    let (first, own) = (&cluster.server_host.address, &cluster.client_host.address);
    format!("server --disable-agent --bind-address {own} --server https://{first}:6443 --token {secret}")
}

#[test]
fn plain_token_joins_only_agents_until_it_is_rotated() -> Result<()> {
    let mut cluster = Cluster::start_with_server_flags("plaintok", &[], &["--token", "mysecret"])?;
    let join = agent(&cluster.server_host.address, "mysecret");
    run_until(&cluster, "a", &join, AGENT_JOINED)?;
    run_until(&cluster, "s", &server(&cluster, "mysecret"), "joins only agents")?;
    cluster.stop_server()?;
    cluster.server_flags.clear();
    cluster.start_server()?;
    let rotate = format!("{} token rotate --data-dir {}", binary()?.display(), cluster.path("m").display());
    cluster.server_host.sh(&rotate)?;
    run_until(&cluster, "b", &join, "does not know this secret")?;
    ensure!(!cluster.path("b").exists(), "a refused join left a data directory");
    // A node that has joined needs no proof.
    run_until(&cluster, "a", &join, AGENT_JOINED).map(drop)
}

#[test]
fn cluster_init_lets_servers_join() -> Result<()> {
    let flags = ["--cluster-init", "--disable-agent", "--token", "for.servers", "--agent-token", "for.agents"];
    let cluster = Cluster::start_with_server_flags("inittok", &[], &flags)?;
    run_until(&cluster, "a", &agent(&cluster.server_host.address, "for.agents"), AGENT_JOINED)?;
    run_until(&cluster, "refused", &server(&cluster, "for.agents"), "joins only agents")?;
    let _second = run_until(&cluster, "s", &server(&cluster, "for.servers"), "add a server:")?;
    run_until(&cluster, "b", &agent(&cluster.client_host.address, "for.servers"), AGENT_JOINED).map(drop)
}

#[test]
fn server_with_a_copied_proof_receives_no_token() -> Result<()> {
    let cluster = Cluster::start_with_server_flags("falsetok", &[], &["--token", "mysecret"])?;
    let url = format!("https://{}:6443/cacerts?proof=true", cluster.server_host.address);
    let response = cluster.client_host.sh(&format!("curl -ski --noproxy '*' --max-time 60 '{url}'"))?;
    let proof = response.lines().find(|line| line.starts_with("minik8s-proof")).context("a proof")?;
    let real_ca = fs::read_to_string(cluster.path("m/tls/ca.crt"))?;
    for (address, first_ca, expected) in
        [("127.0.0.2", "", "does not know this secret"), ("127.0.0.3", &real_ca, "another cluster")]
    {
        let requests = mock_server(&cluster, address, proof, first_ca)?;
        let args = format!("{} --node-ip {}", agent(address, "mysecret"), cluster.client_host.address);
        run_until(&cluster, "a", &args, expected)?;
        let requests: Vec<String> = requests.try_iter().collect();
        let is_harmless = |head: &String| head.starts_with("GET /cacerts") && !head.contains("authorization");
        ensure!(!requests.is_empty() && requests.iter().all(is_harmless), "{requests:?}");
    }
    Ok(())
}

/// Listens on the client host under a CA of its own. Responds with `header`, and with `first_ca` followed by that CA.
/// Returns the heads of the requests.
fn mock_server(cluster: &Cluster, address: &str, header: &str, first_ca: &str) -> Result<mpsc::Receiver<String>> {
    let mut ca = CertificateParams::default();
    ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    ca.distinguished_name.push(DnType::CommonName, "mock");
    let (ca, key) = (CertifiedIssuer::self_signed(ca, KeyPair::generate()?)?, KeyPair::generate()?);
    let certificate = CertificateParams::new([address.to_owned()])?.signed_by(&key, &ca)?;
    let config = utils::tls::server_builder()
        .with_no_client_auth()
        .with_single_cert(vec![certificate.der().clone()], PrivateKeyDer::Pkcs8(key.serialize_der().into()))?;
    let (config, body) = (Arc::new(config), format!("{first_ca}{}", ca.pem()));
    let response = format!("HTTP/1.1 200 OK\r\n{header}\r\ncontent-length: {}\r\n\r\n{body}", body.len());
    let netns = File::open(format!("/var/run/netns/{}", cluster.client_host.netns))?;
    let bind = || -> Result<TcpListener> {
        setns(&netns, CloneFlags::CLONE_NEWNET)?;
        Ok(TcpListener::bind((address, 6443))?)
    };
    let listener = thread::scope(|scope| scope.spawn(bind).join().expect("no panic"))?;
    let (sender, requests) = mpsc::channel();
    thread::spawn(move || -> Result<()> {
        loop {
            let mut stream = StreamOwned::new(ServerConnection::new(config.clone())?, listener.accept()?.0);
            let lines = BufReader::new(&mut stream).lines().map_while(Result::ok);
            let head: String = lines.take_while(|line| !line.is_empty()).collect();
            if !head.is_empty() {
                sender.send(head)?;
                stream.write_all(response.as_bytes())?;
            }
        }
    });
    Ok(requests)
}
