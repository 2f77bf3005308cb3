# shellcheck shell=bash
# Network namespaces on one bridge, `switch`, in a /24 whose router has the address 254. The bridge is in the caller's
# network namespace, or in the one that SWITCH_NETNS names.

create_switch() { # ADDRESS
  switch_ip link set lo up
  # Without a MAC address of its own, a bridge changes it as ports come and go.
  switch_ip link add switch address "$(mac_address "$1")" up type bridge
  switch_ip addr add "$1/24" dev switch
}

# Adds a host that has only its own network. Its port on the bridge has the same name by default.
add_netns() { # NAME ADDRESS [PORT]
  ip netns add "$1"
  connect_netns "/run/netns/$1" "$2" "${3:-$1}"
}

# `ip netns exec` would hide the cgroup mounts.
in_netns() { # NAME COMMAND...
  nsenter --net="/run/netns/$1" "${@:2}"
}

connect_netns() { # NETNS-FILE ADDRESS PORT
  switch_ip link add name "$3" up master switch type veth peer name eth0 address "$(mac_address "$2")" netns "$1"
  nsenter --net="$1" ip -batch - <<IP
link set lo up
link set eth0 up
addr add $2/24 dev eth0
route add default via ${2%.*}.254
IP
}

# A host keeps its MAC address across reboots, so its peers' ARP caches stay valid.
mac_address() { printf '02:77:00:00:00:%02x' "${1##*.}"; }

switch_ip() { ip ${SWITCH_NETNS:+-netns "$SWITCH_NETNS"} "$@"; }
