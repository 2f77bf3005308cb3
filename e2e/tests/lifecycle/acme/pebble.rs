//! Pebble, Let's Encrypt's test CA, and its DNS server on a host of their own.

use std::{fs, path::PathBuf};

use anyhow::Result;
use e2e::{
    Cluster,
    host::{Host, Running},
    tools,
    wait::{seconds, wait},
};
use serde_json::json;

const ADDRESS: &str = "10.77.0.50";
const EAB_KEY_ID: &str = "customer";
const EAB_HMAC_KEY: &str = "dGhlIEhNQUMga2V5IG9mIHRoZSBleHRlcm5hbCBhY2NvdW50";

pub struct Options {
    /// Of the certificates, in seconds.
    pub lifetime: u64,
    /// The address of a name server to use in place of Pebble's own.
    pub nameserver: Option<&'static str>,
    /// Whether accounts need an external account binding.
    pub requires_binding: bool,
}

pub struct Pebble {
    host: Host,
    dir: PathBuf,
    _processes: [Running; 2],
}

impl Pebble {
    /// Starts a CA whose certificates last `lifetime` seconds, and restarts the cluster's server with it.
    pub fn attach(cluster: &mut Cluster, lifetime: u64) -> Result<Pebble> {
        Pebble::attach_with(cluster, Options { lifetime, nameserver: None, requires_binding: false })
    }

    pub fn attach_with(cluster: &mut Cluster, options: Options) -> Result<Pebble> {
        let host = cluster.network.host(&cluster.test, "ca", ADDRESS)?;
        let pebble = Pebble::start(host, cluster.path("pebble"), &options)?;
        let mut flags = vec![
            "--acme-email=admin@example.test".to_owned(),
            format!("--acme-directory=https://{ADDRESS}:14000/dir"),
            format!("--acme-ca-file={}/tls.crt", pebble.dir.display()),
        ];
        if options.requires_binding {
            fs::write(pebble.dir.join("eab.key"), format!("{EAB_HMAC_KEY}\n"))?;
            flags.push(format!("--acme-eab-key-id={EAB_KEY_ID}"));
            flags.push(format!("--acme-eab-hmac-key-file={}/eab.key", pebble.dir.display()));
        }
        cluster.server_flags.extend(flags.into_iter().map(|flag| &*flag.leak()));
        cluster.stop_server()?;
        cluster.start_server()?;
        Ok(pebble)
    }

    fn start(host: Host, dir: PathBuf, options: &Options) -> Result<Pebble> {
        fs::create_dir(&dir)?;
        let serving = rcgen::generate_simple_self_signed([ADDRESS.to_owned()])?;
        fs::write(dir.join("tls.crt"), serving.cert.pem())?;
        fs::write(dir.join("tls.key"), serving.signing_key.serialize_pem())?;
        let config = json!({"pebble": {"listenAddress": ":14000", "managementListenAddress": ":15000", "httpPort": 80,
            "tlsPort": 443, "certificate": "tls.crt", "privateKey": "tls.key",
            "certificateValidityPeriod": options.lifetime, "externalAccountBindingRequired": options.requires_binding,
            "externalAccountMACKeys": {EAB_KEY_ID: EAB_HMAC_KEY}}});
        fs::write(dir.join("config.json"), config.to_string())?;
        let spawn = |program: &str, args: &str| -> Result<Running> {
            let log = fs::File::create(dir.join(format!("{program}.log")))?;
            let mut command = host.command(&tools::find(program)?);
            // No random delays or rejections, and every order is validated.
            command.envs([("PEBBLE_VA_NOSLEEP", "1"), ("PEBBLE_WFE_NONCEREJECT", "0"), ("PEBBLE_AUTHZREUSE", "0")]);
            Ok(Running(command.args(args.split(' ')).current_dir(&dir).stdout(log.try_clone()?).stderr(log).spawn()?))
        };
        let nameserver = options.nameserver.map_or(format!("{ADDRESS}:8053"), |address| format!("{address}:53"));
        let processes = [
            spawn("pebble-challtestsrv", "-defaultIPv4= -defaultIPv6= -http01= -https01= -tlsalpn01=")?,
            spawn("pebble", &format!("-config config.json -dnsserver {nameserver}"))?,
        ];
        let root = format!("--cacert {0}/tls.crt -o {0}/root.crt https://{ADDRESS}:15000/roots/0", dir.display());
        wait("Pebble", seconds(60), || host.curl(&root).map(Some))?;
        Ok(Pebble { host, dir, _processes: processes })
    }

    /// Adds a DNS record. Other names do not resolve.
    pub fn add_host(&self, host: &str, address: &str) -> Result<()> {
        let record = json!({"host": host, "addresses": [address]});
        self.host.curl(&format!("-d '{record}' http://{ADDRESS}:8055/add-a")).map(drop)
    }

    /// Returns curl's arguments for a request to one node that verifies the certificate with this CA.
    pub fn https_url(&self, host: &str, address: &str) -> String {
        format!("-m 10 --cacert {}/root.crt --resolve {host}:443:{address} https://{host}/", self.dir.display())
    }

    pub fn accounts(&self) -> Result<usize> {
        Ok(self.log()?.matches("accounts in memory").count())
    }

    pub fn orders(&self) -> Result<usize> {
        Ok(self.log()?.matches("Added order").count())
    }

    pub fn log(&self) -> Result<String> {
        Ok(fs::read_to_string(self.dir.join("pebble.log"))?)
    }
}
