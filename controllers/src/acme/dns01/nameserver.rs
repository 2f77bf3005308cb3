//! Exchanges DNS messages with one name server, over TCP and without a cache.

use std::{
    fmt, io,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use api::validation::names::dns1123_subdomain;
use hickory_proto::{
    op::{DnsResponse, Message, Query, ResponseCode},
    rr::{Name, RData, RecordType, rdata::TXT},
};
use hickory_resolver::system_conf::read_system_conf;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    time::timeout,
};

use super::{Error, normalize};

const DNS_PORT: u16 = 53;
/// Includes the lookup of the name server's address, which may take seven seconds.
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Nameserver {
    host: String,
    port: u16,
}

impl Nameserver {
    /// Parses a name or an IP address, with an optional port.
    pub fn parse(text: &str) -> Option<Nameserver> {
        if text.parse::<IpAddr>().is_ok() {
            return Some(Nameserver { host: text.to_owned(), port: DNS_PORT });
        }
        if let Ok(address) = text.parse::<SocketAddr>() {
            return Some(Nameserver { host: address.ip().to_string(), port: address.port() });
        }
        let nameserver = match text.split_once(':') {
            Some((host, port)) => Nameserver { host: normalize(host), port: port.parse().ok()? },
            None => Nameserver { host: normalize(text), port: DNS_PORT },
        };
        dns1123_subdomain(&nameserver.host).is_empty().then_some(nameserver)
    }

    pub async fn exchange(&self, request: &Message) -> Result<DnsResponse, Error> {
        let result = timeout(EXCHANGE_TIMEOUT, self.send(request)).await;
        let result = result.unwrap_or_else(|elapsed| Err(elapsed.into()));
        let bytes = result.map_err(|error| self.error(&format!("does not respond over TCP: {error}")))?;
        let response = DnsResponse::from_buffer(bytes).ok().filter(|response| response.id == request.id);
        response.ok_or_else(|| self.error("sent an invalid response"))
    }

    pub async fn has_txt(&self, name: &str, value: &str) -> bool {
        let Ok(request) = recursive_query(name, RecordType::TXT) else { return false };
        let Ok(response) = self.exchange(&request).await else { return false };
        answers(&response, name).contains(&&txt(value))
    }

    pub fn error(&self, cause: &str) -> Error {
        Error::Nameserver { nameserver: self.clone(), cause: cause.to_owned() }
    }

    async fn send(&self, request: &Message) -> io::Result<Vec<u8>> {
        let bytes = request.to_vec().map_err(io::Error::other)?;
        let length = u16::try_from(bytes.len()).map_err(io::Error::other)?;
        let mut stream = http_client::connect(&self.host, self.port).await?;
        stream.write_all(&[&length.to_be_bytes()[..], &bytes].concat()).await?;
        let mut response = vec![0; usize::from(stream.read_u16().await?)];
        stream.read_exact(&mut response).await?;
        Ok(response)
    }
}

impl fmt::Display for Nameserver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.host.parse() {
            Ok(ip) => write!(f, "{}", SocketAddr::new(ip, self.port)),
            Err(_) => write!(f, "{}:{}", self.host, self.port),
        }
    }
}

/// Asks the first of `resolvers` that works. Without any, it asks the host's.
pub async fn resolve_cname(resolvers: &[Nameserver], name: &str) -> Result<Option<String>, Error> {
    let request = recursive_query(name, RecordType::CNAME)?;
    let resolvers = if resolvers.is_empty() { host_resolvers() } else { resolvers.to_vec() };
    let mut cause = "/etc/resolv.conf lists no name server; set recursiveNameservers".to_owned();
    for resolver in resolvers {
        cause = match resolver.exchange(&request).await {
            Ok(response) => match response.response_code {
                ResponseCode::NoError | ResponseCode::NXDomain => return Ok(cname_target(&response, name)),
                code => format!("name server {resolver} responded with {code:?}"),
            },
            Err(error) => error.to_string(),
        };
    }
    Err(Error::CnameLookup { name: name.to_owned(), cause })
}

pub fn query(name: &str, record_type: RecordType) -> Result<Message, Error> {
    let mut message = Message::query();
    message.add_query(Query::query(fqdn(name)?, record_type));
    Ok(message)
}

/// Returns the answers for exactly this name, without those for the targets of its CNAME.
pub fn answers<'a>(response: &'a Message, name: &str) -> Vec<&'a RData> {
    let own = response.answers.iter().filter(|record| normalize(&record.name.to_ascii()) == name);
    own.map(|record| &record.data).collect()
}

pub fn cname_target(response: &Message, name: &str) -> Option<String> {
    answers(response, name).into_iter().find_map(|data| match data {
        RData::CNAME(target) => Some(normalize(&target.0.to_ascii())),
        _ => None,
    })
}

pub fn fqdn(name: &str) -> Result<Name, Error> {
    Name::from_ascii(format!("{name}.")).map_err(|_| Error::InvalidName(name.to_owned()))
}

pub fn txt(value: &str) -> RData {
    RData::TXT(TXT::try_from(value.to_owned()).expect("the value of a challenge is a SHA-256 digest in base64"))
}

fn recursive_query(name: &str, record_type: RecordType) -> Result<Message, Error> {
    let mut message = query(name, record_type)?;
    message.metadata.recursion_desired = true;
    Ok(message)
}

fn host_resolvers() -> Vec<Nameserver> {
    let Ok((config, _)) = read_system_conf() else { return Vec::new() };
    config.name_servers.iter().map(|server| Nameserver { host: server.ip.to_string(), port: DNS_PORT }).collect()
}
