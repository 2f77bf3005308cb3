# shellcheck shell=bash
# The web app with ufw, configured as docs/networking/firewalls.md says.

must "the API server's port is open" ufw allow 6443/tcp
must 'ufw is enabled' ufw --force enable
start_minik8s
deploy_web_app
