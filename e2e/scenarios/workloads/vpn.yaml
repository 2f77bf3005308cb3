# A server that routes its client, 10.8.0.2, to the host `external` without NAT.
apiVersion: v1
kind: Service
metadata: {name: server}
spec: {selector: {app: server}, ports: [{port: 1194, protocol: UDP}]}
---
apiVersion: v1
kind: Pod
metadata: {name: server, labels: {app: server}}
spec:
  securityContext: {sysctls: [{name: net.ipv4.ip_forward, value: "1"}]}
  containers:
  - name: main
    image: debian:test
    securityContext: {capabilities: {add: [NET_ADMIN]}}
    command: [sh, -ec, 'mkdir /dev/net; mknod /dev/net/tun c 10 200; exec openvpn --dev tun --ifconfig 10.8.0.1 10.8.0.2']
---
apiVersion: v1
kind: Pod
metadata: {name: client}
spec:
  volumes: [{name: tun, hostPath: {path: /dev/net/tun}}]
  containers:
  - name: main
    image: debian:test
    securityContext: {capabilities: {add: [NET_ADMIN]}}
    volumeMounts: [{name: tun, mountPath: /dev/net/tun}]
    command: [openvpn, --dev, tun, --remote, server, --ifconfig, 10.8.0.2, 10.8.0.1, --route, 10.77.0.8]
