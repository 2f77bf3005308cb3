//! What was revoked stays revoked, through any restore.

use std::fs;

use anyhow::{Context, Result, ensure};
use e2e::{
    Cluster,
    compat::shell::{request, run},
    wait::seconds,
};
use serde_json::Value;

const REPOSITORY: &str = "--repository repository --passphrase-file passphrase";

fn bearer(token: &str) -> String {
    format!("--oauth2-bearer {}", token.trim())
}

/// Returns a string from a command's JSON output.
fn field(cluster: &Cluster, args: &str, pointer: &str) -> Result<String> {
    let output: Value = serde_json::from_str(&run(cluster, &format!("$MINIK8S {args} -o json"))?)?;
    Ok(output.pointer(pointer).and_then(Value::as_str).with_context(|| format!("no {pointer} in {output}"))?.to_owned())
}

#[test]
fn restore_in_place_keeps_a_signing_key_revoked_and_its_successor_valid() -> Result<()> {
    let mut cluster = Cluster::start("kept-revoked", &[])?;
    let create_token = |cluster: &Cluster| {
        cluster.wait("a token", seconds(60), || cluster.kubectl(&["create", "token", "default"]).map(Some))
    };
    let revoked = create_token(&cluster)?;
    let key = field(&cluster, "signing status", "/keys/0/id")?;
    run(&cluster, &format!("$MINIK8S snapshot save before; $MINIK8S signing rotate; $MINIK8S signing forget {key}"))?;
    let current = create_token(&cluster)?;

    cluster.stop_server()?;
    let output = run(&cluster, "$MINIK8S snapshot restore --in-place before")?;
    ensure!(output.contains("revocation of 1 signing key") && !output.contains("tokens are new"), "{output}");
    cluster.start_server()?;
    assert_eq!(request(&cluster, &bearer(&revoked), "/api")?.code, 401);
    assert_eq!(request(&cluster, &bearer(&current), "/api")?.code, 200);
    Ok(())
}

#[test]
fn restore_on_a_new_machine_revives_no_certificate_or_join_token() -> Result<()> {
    let mut cluster = Cluster::start("new-machine", &[])?;
    let is_certificate_accepted =
        |cluster: &Cluster| request(cluster, "--cert old.pem", "/api/v1/nodes").is_ok_and(|it| it.code == 200);
    let join_token = fs::read_to_string(cluster.path("m/token"))?;
    run(&cluster, "echo a passphrase for tests >passphrase; cat m/tls/admin.crt m/tls/admin.key >old.pem")?;
    ensure!(is_certificate_accepted(&cluster));
    let create = format!("$MINIK8S backup create {REPOSITORY}");
    run(&cluster, &create)?;
    run(&cluster, "$MINIK8S certificate revoke --user minik8s-admin")?;
    cluster.wait("a second backup", seconds(60), || run(&cluster, &create).map(Some))?;
    // Only the key snapshot has the revocation then.
    let second = field(&cluster, &format!("backup ls {REPOSITORY}"), "/backups/1/id")?;
    fs::remove_file(cluster.path("repository/snapshots").join(second))?;

    cluster.stop_server()?;
    fs::remove_dir_all(cluster.path("m"))?;
    let output = run(&cluster, &format!("$MINIK8S backup restore {REPOSITORY}"))?;
    ensure!(output.contains("revocation of 1 certificate") && output.contains("tokens are new"), "{output}");
    cluster.start_server()?;
    ensure!(!is_certificate_accepted(&cluster), "the restore revived a certificate");
    assert_eq!(request(&cluster, &format!("-X POST {}", bearer(&join_token)), "/minik8s/v1/join")?.code, 401);
    let host = cluster.network.host("new-machine", "a", "10.77.0.11")?;
    cluster.join("a", host)?;
    cluster.wait_nodes_ready()?;
    Ok(())
}
