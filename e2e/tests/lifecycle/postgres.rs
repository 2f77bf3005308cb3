//! PostgreSQL in the pod `db-0`, on a node with the label `role=db`.

use anyhow::Result;
use e2e::Cluster;
use serde_json::{Value, json};

use crate::backup::{self, exec};

/// In the image and on the machine.
pub const BIN_DIR: &str = "/usr/lib/postgresql/15/bin";

const START: &str = "[ -s $PGDATA/PG_VERSION ] || initdb --auth=trust --locale=C --data-checksums --waldir=/wal/db
    printf 'local all all trust\\nhost all all all trust\\n' >$PGDATA/pg_hba.conf
    exec postgres -k /tmp -h 0.0.0.0 -c max_wal_size=128MB";

pub fn push_image(cluster: &Cluster) -> Result<()> {
    e2e::images::push_optional(cluster, "postgres")
}

/// The write-ahead log has a volume of its own, so the database starts only if both are of the same instant.
pub fn stateful_set() -> Value {
    let mut set = backup::stateful_set("db", &["data", "wal"], START);
    let pod = &mut set["spec"]["template"]["spec"];
    pod["nodeSelector"] = json!({"role": "db"});
    pod["securityContext"] = json!({"runAsUser": 999});
    let path = format!("{BIN_DIR}:/bin");
    let env = [("PATH", path.as_str()), ("PGDATA", "/data/db"), ("PGHOST", "/tmp")];
    pod["containers"][0]["env"] = json!(env.map(|(name, value)| json!({"name": name, "value": value})));
    pod["containers"][0]["image"] = "postgres".into();
    set
}

pub fn sql(cluster: &Cluster, query: &str) -> Result<String> {
    exec(cluster, "db-0", &format!("psql -qAtc \"{query}\""))
}
