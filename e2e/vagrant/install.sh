#!/bin/bash
# Runs in a machine: installs the binary and the token that Vagrant has put into the user's home, and starts the service.
#   install.sh ADDRESS server|agent [FLAG...]
set -euo pipefail
address=$1
command -v nft >/dev/null || { apt-get update -qq && apt-get install -y -qq nftables; }
[ ! -e token ] || export MINIK8S_TOKEN=$(cat token)
chmod +x minik8s

# By itself minik8s takes the address of the default route. Here that is Vagrant's NAT interface, by which VirtualBox's guests
# do not reach each other: all of them are 10.0.2.15 there.
./minik8s install "${@:2}" --node-ip "$address"
rm -f minik8s token
