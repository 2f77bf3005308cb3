//! Decodes a message of either transport, and passes it to the handler.

use std::net::SocketAddr;

use futures_util::{FutureExt, StreamExt};
use hickory_proto::{
    op::{Header, Message, MessageType, ResponseCode},
    serialize::binary::{BinDecodable, BinDecoder},
};
use hickory_server::{
    net::{BufDnsStreamHandle, runtime::TokioTime, xfer::Protocol},
    server::{Request, RequestHandler, ResponseHandle},
};

/// Returns the response to a message, unless it is no query: two servers could be made to answer each other forever.
pub async fn respond(
    query: Vec<u8>,
    client: SocketAddr,
    protocol: Protocol,
    handler: &impl RequestHandler,
) -> Option<Vec<u8>> {
    let metadata = Header::read(&mut BinDecoder::new(&query)).ok()?.metadata;
    if metadata.message_type == MessageType::Response {
        return None;
    }
    let Ok(request) = Request::from_bytes(query, client, protocol) else {
        return Message::error_msg(metadata.id, metadata.op_code, ResponseCode::FormErr).to_vec().ok();
    };
    let (sender, mut responses) = BufDnsStreamHandle::new(client);
    handler.handle_request::<_, TokioTime>(&request, ResponseHandle::new(client, sender, protocol)).await;
    Some(responses.next().now_or_never()??.into_parts().0)
}
