# Reads cases, and defines the commands of their steps and checks. The caller sets netns and kubeconfig.
# shellcheck shell=bash disable=SC2154

suite=$(dirname "$(readlink -f "${BASH_SOURCE[0]}")")
# A rule may need more than one failed request, and a user would reload the page too.
REQUESTS=5

# select_cases [REGEX...]: sets cases to the files whose SAMPLE/NAME matches any REGEX.
select_cases() {
  local file IFS='|'
  cases=()
  for file in "$suite"/*/*.yaml; do
    if [[ ${file#"$suite"/} =~ ${*:-.} ]]; then cases+=("$file"); fi
  done
}

# open_case FILE: the functions below then refer to this case.
open_case() {
  case_file=$1
  namespace=${1##*/}
  namespace=${namespace%.yaml}
}
header() { sed -En "s/^# ($1): //p" "$case_file"; }
on_host() { nsenter --net="/var/run/netns/$netns" "$@"; }

k() { on_host kubectl --kubeconfig "$kubeconfig" --cache-dir "$kubeconfig.cache" -n "$namespace" "$@"; }
shows() { grep -Eq "$2" <<<"$(k get "$1" -o yaml)"; }
logged() { grep -Eq "$2" <<<"$(k logs -l "app=$1" --all-containers --tail=500)"; }

ready() {
  k get pods -o json | jq -es '[.[].items[] | select(.metadata.deletionTimestamp | not)]
    | length > 0 and all(any(.status.conditions[]?; .type == "Ready" and .status == "True"))'
}

responds() {
  local request status
  for ((request = 0; request < REQUESTS; request++)); do
    status=$(on_host curl -sk --noproxy '*' --max-time 10 -o /dev/null -w '%{http_code}' --connect-to ::10.78.0.1: \
      "${@:3}" "http://$namespace.test$2")
    [ "$status" = "$1" ] || { echo "GET $2 returned $status"; return 1; }
  done
}

tls_secret() {
  local file=$kubeconfig.$namespace
  openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 365 -subj "/CN=$namespace.test" \
    -addext "subjectAltName=DNS:$namespace.test" -keyout "$file.key" -out "$file.crt" &&
    k create secret tls tls --cert="$file.crt" --key="$file.key"
}
