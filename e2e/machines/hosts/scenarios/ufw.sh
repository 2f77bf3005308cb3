# shellcheck shell=bash
# The web app with ufw, configured as docs/networking/firewalls.md says.

must "the API server's port is open" ufw allow 6443/tcp
must 'the Ingress port is open' ufw allow 80/tcp
must 'ufw is enabled' ufw --force enable
start_minik8s
deploy_web_app
check_firewall_blocks
must 'ufw reloads under the node' ufw reload
check_web_app
