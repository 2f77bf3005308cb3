# shellcheck shell=bash
# CloudNativePG runs three instances on local volumes, and loses no acknowledged row when the primary's node dies.

: "${here:?}" "${out:?}" "${work:?}"
# shellcheck disable=SC2034
NODE_COUNT=3
# Instances are created one after another, and a failover first waits for the node to become NotReady.
DATABASE_TIMEOUT_SECONDS=480

addon_install() {
  kubectl apply --server-side -f "$out/operator.yaml" >/dev/null
  kubectl create namespace cnpg-demo
  expect "CloudNativePG's webhooks accept a Cluster" demo apply -f "$here/database.yaml"
  expect_healthy
  expect 'a client creates a table' sql rw 'create table if not exists items (id bigint primary key)'
}

addon_verify() {
  expect_healthy
  expect 'the primary accepts a row' insert_row
  expect 'a replica has every acknowledged row' has_acknowledged_rows ro
}

addon_check() {
  local primary node writer rows start
  expect 'the operator got its new Secret without a restart' \
    prints '^0$' field '.items[*].status.containerStatuses[*].restartCount' -n cnpg-system pods
  primary=$(field .status.currentPrimary -n cnpg-demo cluster/db)
  node=$(field .spec.nodeName -n cnpg-demo "pod/$primary")
  # The operator and the client must survive. Cordoning the node would cause a switchover instead.
  move_off "$node" cnpg-system cnpg-controller-manager
  move_off "$node" cnpg-demo client

  rows=$(wc -l <"$work/acknowledged")
  until [ -e "$work/stop" ]; do insert_row || sleep 1; done 2>/dev/null &
  writer=$!
  expect 'the client is writing' awk "END { exit NR < $rows + 20 }" "$work/acknowledged"
  expect "$primary is still the primary" prints "^$primary$" field .status.targetPrimary -n cnpg-demo cluster/db
  power_off "$node"
  start=$SECONDS
  touch "$work/stop"
  wait $writer
  rm "$work/stop"
  TIMEOUT_SECONDS=$DATABASE_TIMEOUT_SECONDS expect 'a new primary accepts a row' insert_row
  echo "the failover took $((SECONDS - start)) s"
  expect 'it has every acknowledged row' has_acknowledged_rows rw

  power_on "$node"
  expect 'the former primary rejoins as a replica' prints '^streaming$' \
    demo exec "$primary" -c postgres -- psql -Atc 'select status from pg_stat_wal_receiver'
  addon_verify
}

move_off() { # NODE NAMESPACE DEPLOYMENT
  local other='node-1'
  [ "$1" != $other ] || other='node-2'
  kubectl -n "$2" patch "deployment/$3" --patch "spec: {template: {spec: {nodeName: $other}}}"
  expect "$3 runs on $other" kubectl -n "$2" rollout status --timeout 10s "deployment/$3"
}

expect_healthy() {
  TIMEOUT_SECONDS=$DATABASE_TIMEOUT_SECONDS expect 'three instances are ready' \
    prints '^3$' field .status.readyInstances -n cnpg-demo cluster/db
}

# Values come from the client, because a sequence can repeat the values of lost rows.
insert_row() {
  local id=${EPOCHREALTIME//[!0-9]/}
  sql rw "insert into items values ($id)" && echo "$id" >>"$work/acknowledged"
}

has_acknowledged_rows() { # rw|ro
  prints "^$(wc -l <"$work/acknowledged")$" \
    sql "$1" "select count(*) from items where id in ($(paste -sd , "$work/acknowledged"))"
}

sql() { # rw|ro STATEMENT
  timeout 10 kubectl -n cnpg-demo exec deployment/client -- psql "host=db-$1 user=app connect_timeout=3" -qAtc "$2"
}

demo() { kubectl --namespace cnpg-demo "$@"; }
