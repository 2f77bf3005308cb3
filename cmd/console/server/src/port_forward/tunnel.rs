//! Carries one TCP connection over the WebSocket of `pods/portforward`. The first byte of a message is its channel.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use admin_client::AdminClient;
use base64::{Engine, prelude::BASE64_STANDARD};
use futures_util::{SinkExt, StreamExt};
use reporting::{Context, Error, Result, bail};
use reqwest::{Method, StatusCode, Upgraded, header};
use serde_json::Value;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::timeout,
};
use tokio_tungstenite::{
    WebSocketStream,
    tungstenite::{Message, protocol::Role},
};

use super::target::{Endpoint, Target};
use crate::relay;

const PROTOCOL: &str = "v4.channel.k8s.io";
const DATA_CHANNEL: u8 = 0;
const ERROR_CHANNEL: u8 = 1;
/// The node's read size.
const BLOCK_BYTES: usize = 32 << 10;
/// The protocol has no half-close. After the client's, the connection ends once the pod has been silent for this long.
const HALF_CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

pub async fn run(client: &AdminClient, target: &Target, local: &mut TcpStream) -> Result<()> {
    let (mut sink, messages) = connect(client, target).await?.split();
    // Each of the two channels starts with a message that repeats the port.
    let mut messages = messages.skip(2);
    local.set_nodelay(true)?;
    let (mut reader, mut writer) = local.split();
    let is_half_closed = AtomicBool::new(false);
    let to_pod = async {
        let mut block = vec![DATA_CHANNEL; 1 + BLOCK_BYTES];
        while let Ok(length @ 1..) = reader.read(&mut block[1..]).await {
            if sink.send(Message::binary(block[..=length].to_vec())).await.is_err() {
                break;
            }
        }
        is_half_closed.store(true, Ordering::Relaxed);
        std::future::pending::<Result<()>>().await
    };
    let to_client = async {
        loop {
            let was_half_closed = is_half_closed.load(Ordering::Relaxed);
            let message = match timeout(HALF_CLOSE_TIMEOUT, messages.next()).await {
                Err(_) if !was_half_closed => continue,
                Err(_) | Ok(None | Some(Ok(Message::Close(_)))) => return Ok(()),
                Ok(Some(message)) => message.map_err(Error::library).context("lost the connection to the pod")?,
            };
            let Message::Binary(message) = message else { continue };
            let data = match &message[..] {
                [DATA_CHANNEL, data @ ..] => data,
                [ERROR_CHANNEL, text @ ..] => bail!("{}", String::from_utf8_lossy(text)),
                _ => continue,
            };
            if writer.write_all(data).await.is_err() {
                return Ok(());
            }
        }
    };
    tokio::select! {
        result = to_pod => result,
        result = to_client => result,
    }
}

async fn connect(client: &AdminClient, target: &Target) -> Result<WebSocketStream<Upgraded>> {
    let Endpoint { pod, port } = target.resolve(client).await?;
    let request = client
        .request(Method::GET, &format!("/api/v1/namespaces/{}/pods/{pod}/portforward?ports={port}", target.namespace))
        .header(header::CONNECTION, "Upgrade")
        .header(header::UPGRADE, "websocket")
        .header(header::SEC_WEBSOCKET_VERSION, "13")
        .header(header::SEC_WEBSOCKET_KEY, BASE64_STANDARD.encode(fastrand::u128(..).to_le_bytes()))
        .header(header::SEC_WEBSOCKET_PROTOCOL, PROTOCOL);
    let response = relay::send(client, request).await?;
    let code = response.status();
    if code != StatusCode::SWITCHING_PROTOCOLS {
        let status: Value = response.json().await.unwrap_or_default();
        bail!("cannot connect to pod {pod}: {}", status["message"].as_str().unwrap_or(&code.to_string()));
    }
    Ok(WebSocketStream::from_raw_socket(response.upgrade().await?, Role::Client, None).await)
}
