# shellcheck shell=bash
# Docker and systemd in pods, on cgroup v2. A script for ../../machines/hosts/boot.sh.
# cpus: 2
# memory: 4096
# linux: 6.12

must 'the host has only cgroup v2' test -e /sys/fs/cgroup/cgroup.controllers
start_minik8s
must 'the pods are created' kubectl apply --server-side --validate=false --filename cgroup-managers.yaml
eventually 'exec probes join the cgroup of a container that manages its own' is_ready nested
eventually 'exec probes work in a systemd pod' is_ready systemd
eventually 'its log has the boot' prints 'Reached target.*Basic System' logs systemd
eventually 'Docker builds and runs an image' prints 'ran what it built' logs dind || logs dind dind
for pod in dind systemd nested; do eventually "$pod is deleted" delete_pod $pod; done
expect 'the data in their VOLUME is gone' prints '^$' ls /var/lib/minik8s/containers
