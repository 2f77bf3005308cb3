tls:
  certificates: [{certFile: "@DIR@/tls.crt", keyFile: "@DIR@/tls.key"}]
http:
  services:
    web: {loadBalancer: {servers: [url: "http://@BACKEND@:80"]}}
    stream: {loadBalancer: {servers: [url: "http://@BACKEND@:81"]}}
  # ingress.sh appends a router for each path.
  routers:
    stream: {rule: PathPrefix(`/stream`), service: stream}
