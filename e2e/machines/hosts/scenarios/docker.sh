# shellcheck shell=bash
# The web app beside Docker, which drops forwarded packets by default.

must 'Docker starts' systemctl start docker
expect 'the forward policy is DROP' prints '-P FORWARD DROP' iptables --list-rules FORWARD
start_minik8s
deploy_web_app
