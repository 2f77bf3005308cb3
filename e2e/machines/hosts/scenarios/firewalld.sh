# shellcheck shell=bash
# The web app with firewalld, configured as docs/networking/firewalls.md says.

must 'firewalld starts' systemctl start firewalld
must 'the pod CIDR is trusted' firewall-cmd --permanent --zone=trusted --add-source=10.244.0.0/16
must 'the Ingress port is open' firewall-cmd --permanent --add-port=80/tcp
must 'firewalld reloads' firewall-cmd --reload
start_minik8s
deploy_web_app
check_firewall_blocks
must 'firewalld reloads under the node' firewall-cmd --reload
check_web_app
