apiVersion: v1
kind: Node
metadata: {name: made-up, labels: {kubernetes.io/hostname: made-up, kubernetes.io/os: linux, node-role.kubernetes.io/worker: ""}}
spec: {podCIDR: 10.99.0.0/24, podCIDRs: [10.99.0.0/24]}
status:
  addresses: [{type: InternalIP, address: 10.0.0.9}, {type: Hostname, address: made-up}]
  capacity: {cpu: "4", memory: 8Gi, pods: "110", ephemeral-storage: 100Gi}
  allocatable: {cpu: "4", memory: 8Gi, pods: "110", ephemeral-storage: 100Gi}
  conditions:
  - {type: Ready, status: "True", reason: KubeletReady, message: up, lastHeartbeatTime: "2099-01-01T00:00:00Z"}
  nodeInfo:
    {architecture: amd64, bootID: a, containerRuntimeVersion: "made://1", kernelVersion: "6.1", kubeProxyVersion: "",
     kubeletVersion: v1.37.0, machineID: a, operatingSystem: linux, osImage: Debian, systemUUID: a}
