"""A backend on port 81 that discards uploads, and echoes on connections that are upgraded to WebSocket."""

import asyncio
import base64
import hashlib
import http.client
import io

# RFC 6455, section 1.3.
WEBSOCKET_GUID = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11"
READ_BYTES = 1 << 20


async def echo(key: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    accept = base64.b64encode(hashlib.sha1((key + WEBSOCKET_GUID).encode()).digest())
    writer.write(b"HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: websocket\r\n")
    writer.write(b"Sec-WebSocket-Accept: " + accept + b"\r\n\r\n")
    while data := await reader.read(READ_BYTES):
        writer.write(data)


async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    try:
        while True:
            await reader.readuntil(b"\r\n")
            headers = http.client.parse_headers(io.BytesIO(await reader.readuntil(b"\r\n\r\n")))
            if key := headers.get("Sec-WebSocket-Key"):
                return await echo(key, reader, writer)
            remaining = int(headers.get("Content-Length", 0))
            while remaining:
                remaining -= len(await reader.readexactly(min(remaining, READ_BYTES)))
            writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
    except (asyncio.IncompleteReadError, ConnectionError):
        pass
    finally:
        writer.close()


async def main() -> None:
    server = await asyncio.start_server(serve, "0.0.0.0", 81, limit=READ_BYTES)
    await server.serve_forever()


asyncio.run(main())
