# shellcheck shell=bash
# The world of a tutorial's reader: machines in 10.0.0.0/24, each with the user alice, sudo, kubectl and the release
# files. Their router is the name server, and answers for Docker Hub and Let's Encrypt. It leads to no other network.
# A script in pages/ sources this file, which isolates it, and passes on its arguments: MINIK8S IMAGES LOGS.

suite=$(dirname "$(realpath "${BASH_SOURCE[0]}")")
binary=$(realpath "$1") images=$(realpath "$2") logs=$(realpath -m "$3")
# shellcheck source=../../lib/hosts.sh
. "$suite/../../lib/hosts.sh"
# shellcheck source=../../lib/registry.sh
. "$suite/../../lib/registry.sh"
isolate "$@"

readonly GATEWAY=10.0.0.254 REGISTRY=127.0.0.1:5000 USER_ID=61001
readonly DOCKER_HUB=registry-1.docker.io LETS_ENCRYPT=acme-v02.api.letsencrypt.org
readonly TLS=$CLUSTER_DIR/tls RELEASE=$CLUSTER_DIR/release

# RECORD is NAME,ADDRESS: a name that the reader has added to DNS.
start_internet() { # [RECORD...]
  local records=("$DOCKER_HUB,$GATEWAY" "$LETS_ENCRYPT,$GATEWAY" "$@")
  umask 022
  mkdir -p "$logs" "$TLS"
  create_switch $GATEWAY
  dnsmasq --conf-file=/dev/null --pid-file --no-resolv --no-hosts --local=/#/ "${records[@]/#/--host-record=}"
  create_certificate
  serve_registry "$CLUSTER_DIR" "$logs/registry.log"
  push_layout "$images"
  serve_https
  create_release
}

# Machines trust the CAs in $TLS/trusted.crt, and no others.
create_certificate() {
  local request=(openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -days 1)
  "${request[@]}" -subj /CN=ca -keyout "$TLS/ca.key" -out "$TLS/trusted.crt"
  "${request[@]}" -subj /CN=router -keyout "$TLS/router.key" -out "$TLS/router.crt" \
    -CA "$TLS/trusted.crt" -CAkey "$TLS/ca.key" -addext basicConstraints=CA:false \
    -addext "subjectAltName=DNS:$DOCKER_HUB,DNS:$LETS_ENCRYPT,IP:127.0.0.1"
} 2>"$logs/openssl.log"

serve_https() {
  cat >"$CLUSTER_DIR/nginx.conf" <<CONF
daemon off;
pid $CLUSTER_DIR/nginx.pid;
events {}
http {
  access_log off;
  proxy_buffering off;
  proxy_set_header Host \$host;
  ssl_certificate $TLS/router.crt;
  ssl_certificate_key $TLS/router.key;
  server { listen 443 ssl; server_name $DOCKER_HUB; location / { proxy_pass http://$REGISTRY; } }
  server {
    listen 443 ssl;
    server_name $LETS_ENCRYPT;
    location = /directory { proxy_pass https://127.0.0.1:14000/dir; }
    location / { proxy_pass https://127.0.0.1:14000; }
  }
}
CONF
  nginx -e stderr -c "$CLUSTER_DIR/nginx.conf" >"$logs/nginx.log" 2>&1 &
  wait_for_daemon "$logs/nginx.log" curl --fail --cacert "$TLS/trusted.crt" https://127.0.0.1/v2/
}

# Pebble is Let's Encrypt's test CA. Start it before the machines, which must trust its root.
start_pebble() {
  jq -n --arg tls "$TLS" '{pebble: {listenAddress: "127.0.0.1:14000", managementListenAddress: "127.0.0.1:15000",
    httpPort: 80, tlsPort: 443, certificate: "\($tls)/router.crt", privateKey: "\($tls)/router.key"}}' \
    >"$TLS/pebble.json"
  PEBBLE_VA_NOSLEEP=1 PEBBLE_WFE_NONCEREJECT=0 \
    pebble -config "$TLS/pebble.json" -dnsserver $GATEWAY:53 >"$logs/pebble.log" 2>&1 &
  wait_for_daemon "$logs/pebble.log" \
    curl --fail --cacert "$TLS/trusted.crt" --output "$TLS/pebble.crt" https://127.0.0.1:15000/roots/0
  cat "$TLS/pebble.crt" >>"$TLS/trusted.crt"
}

# The files of `make dist` that install.sh reads, without a signature.
create_release() {
  local name
  name=minik8s-linux-$(dpkg --print-architecture)
  install -D -t "$RELEASE" "$suite/../../../cmd/packaging/install.sh"
  install "$binary" "$RELEASE/$name"
  (cd "$RELEASE" && sha256sum install.sh "$name" >SHA256SUMS)
}

# As `boot` of hosts.sh, which has fixed names and addresses.
add_machine() { # NAME ADDRESS
  local disk=$CLUSTER_DIR/hosts/$1 pid path
  read -r pid < <(exec setsid --fork unshare --net --mount --pid --uts --ipc --fork bash -c \
    'cd -P /proc/self && pwd | cut -d / -f 3; cd /; while :; do sleep infinity; done' </dev/null 2>/dev/null)
  mkdir -p "$disk"/{home/alice/minik8s,root,mnt,usr/local/bin,var/{cache,tmp}}
  echo "$pid" >"$disk/pid"
  mount_file_systems "$1"
  on "$1" hostname "$1"
  connect_netns "/proc/$pid/ns/net" "$2" "$1"

  add_program "$1" kubectl "$(type -P kubectl)"
  add_program "$1" systemctl "$suite/doubles/systemctl.py"
  add_program "$1" journalctl "$suite/doubles/systemctl.py"
  chmod 1777 "$disk/var/tmp"
  chown -R $USER_ID:$USER_ID "$disk/home/alice"
  for path in /home /root /mnt /usr/local /var/{cache,tmp}; do on "$1" mount --bind "$disk$path" "$path"; done
  on "$1" mount --bind --read-only "$RELEASE" /home/alice/minik8s
  on "$1" bash -es <<SH
echo 'nameserver $GATEWAY' >/etc/resolv.conf
printf '127.0.0.1 localhost\n127.0.1.1 $1\n' >/etc/hosts
find /etc/ssl/certs -mindepth 1 -delete
cp $TLS/trusted.crt /etc/ssl/certs/ca-certificates.crt
rm -rf /etc/systemd/system /etc/environment
mkdir -p /run/systemd/system /etc/systemd/system/multi-user.target.wants
sed -i '/^alice:/d' /etc/{passwd,group,shadow}
echo 'alice:x:$USER_ID:$USER_ID::/home/alice:/bin/bash' >>/etc/passwd
echo 'alice:*:::::::' >>/etc/shadow
echo 'alice:x:$USER_ID:' >>/etc/group
echo 'alice:1000000:65536' | tee /etc/subuid >/etc/subgid
echo 'alice ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/alice
install -d -m 700 -o alice -g alice /run/user/$USER_ID
mount -t tmpfs -o mode=755 tmpfs /dev/net
mknod --mode 666 /dev/net/tun c 10 200
SH
}

add_program() { # MACHINE NAME FILE
  install "$3" "$CLUSTER_DIR/hosts/$1/usr/local/bin/$2"
}

# Lets alice log in from one machine to another.
allow_ssh() { # FROM TO
  local keys=$CLUSTER_DIR/hosts/$1/home/alice/.ssh authorized=$CLUSTER_DIR/hosts/$2/home/alice/.ssh
  mkdir -p "$keys" "$authorized"
  [ -e "$keys/id_ed25519" ] || ssh-keygen -q -t ed25519 -N '' -f "$keys/id_ed25519"
  cp "$keys/id_ed25519.pub" "$authorized/authorized_keys"
  ssh-keygen -q -t ed25519 -N '' -f "$CLUSTER_DIR/hosts/$2/root/host-key"
  sed 's/^/* /' "$CLUSTER_DIR/hosts/$2/root/host-key.pub" >>"$keys/known_hosts"
  chown -R $USER_ID:$USER_ID "$keys" "$authorized"
  on "$2" mkdir /run/sshd
  on "$2" /usr/sbin/sshd -f /dev/null -h /root/host-key -E /var/log/sshd.log
}

# Runs the page that has the name of the calling script, and keeps the logs of the machines' services.
follow_page() {
  local status=0 log
  "$suite/follow.py" "$suite/../../../docs/tutorials/$(basename "$0" .sh).md" "$CLUSTER_DIR/hosts" "$logs" || status=$?
  for log in "$CLUSTER_DIR"/hosts/*/var/log/*.log; do
    [ ! -e "$log" ] || cp "$log" "$logs/$(basename "${log%/var/log/*}")-${log##*/}"
  done
  return $status
}
