# shellcheck shell=bash
# The web app beside a name server that listens on every address.

must 'dnsmasq starts' systemctl start dnsmasq
must 'dnsmasq holds port 53' prints '0\.0\.0\.0:53 ' ss --udp --listening --numeric
start_minik8s
deploy_web_app
expect 'dnsmasq still runs' systemctl is-active dnsmasq
