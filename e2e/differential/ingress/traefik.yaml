tls:
  certificates: [{certFile: "@DIR@/tls.crt", keyFile: "@DIR@/tls.key"}]
http:
  routers:
    http1: {rule: Host(`http1.test`), service: http1}
    http2: {rule: Host(`http2.test`), service: http2}
    http1-tls: {rule: Host(`http1.test`), service: http1, tls: {}}
    http2-tls: {rule: Host(`http2.test`), service: http2, tls: {}}
    grpc-tls: {rule: Host(`grpc.test`), service: grpc, tls: {}}
  services:
    http1: {loadBalancer: {servers: [url: "http://@BACKEND@:8001"]}}
    http2: {loadBalancer: {servers: [url: "h2c://@BACKEND@:8002"]}}
    grpc: {loadBalancer: {servers: [url: "h2c://@BACKEND@:8003"]}}
