# shellcheck shell=bash
# Certificates for programs other than minik8s. DIR holds the authority as ca.crt and ca.key, and all that it issues.

readonly NEW_KEY=(-newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes)

# Writes NAME.crt and NAME.key, for a server or a client. The first call creates the authority.
issue_certificate() { # DIR NAME SUBJECT [ALTERNATIVE-NAMES]
  if [ ! -e "$1/ca.crt" ]; then
    mkdir -p "$1"
    openssl req -x509 "${NEW_KEY[@]}" -keyout "$1/ca.key" -out "$1/ca.crt" -days 3650 -subj /CN=ca 2>/dev/null
  fi
  openssl req "${NEW_KEY[@]}" -keyout "$1/$2.key" -out "$1/$2.csr" -subj "$3" 2>/dev/null
  openssl x509 -req -in "$1/$2.csr" -CA "$1/ca.crt" -CAkey "$1/ca.key" -CAcreateserial -out "$1/$2.crt" -days 3650 \
    -extfile <(printf 'subjectAltName=%s\nextendedKeyUsage=serverAuth,clientAuth' "${4:-DNS:localhost}") 2>/dev/null
}

# Prints a kubeconfig that authenticates with an issued certificate.
certificate_kubeconfig() { # DIR NAME SERVER-URL
  cat <<YAML
apiVersion: v1
kind: Config
clusters: [{name: c, cluster: {server: "$3", certificate-authority: $1/ca.crt}}]
users: [{name: u, user: {client-certificate: $1/$2.crt, client-key: $1/$2.key}}]
contexts: [{name: c, context: {cluster: c, user: u}}]
current-context: c
YAML
}
