//! What a HelmChart needs: an image that contains only the `helm` binary, and a repository.

use std::fs;

use anyhow::Result;

use crate::{Cluster, host::Running, tools};

/// Pushes the image `helm:test` and the chart `demo` to the registry. Serves the chart on port 8080 of that host, to
/// the user `u`. Returns the chart in base64, and the HTTP server.
pub fn publish(cluster: &Cluster, template: &str, password: &str) -> Result<(String, Running)> {
    let (helm, dir, host) = (tools::find("helm")?, cluster.path("helm"), cluster.registry.host());
    fs::create_dir_all(dir.join("demo/templates"))?;
    fs::write(dir.join("demo/Chart.yaml"), "apiVersion: v2\nname: demo\nversion: 1.0.0\n")?;
    fs::write(dir.join("demo/values.yaml"), "data: {from: chart}\n")?;
    fs::write(dir.join("demo/templates/all.yaml"), template)?;
    fs::write(dir.join("httpd.conf"), format!("/:u:{password}\n"))?;
    let archive = host.sh(&format!(
        "set -e; cd {dir}; export HOME=$PWD
        install -D $(command -v {helm}) root/bin/helm
        for library in $(ldd root/bin/helm | grep -o '/[^ ]*'); do install -D $library root$library; done
        tar -C root -c . | gzip -1 >image.tar.gz
        skopeo --insecure-policy copy -q --dest-tls-verify=false tarball:image.tar.gz \
            docker://127.0.0.1:5000/library/helm:test
        {helm} package demo -d repo >&2
        {helm} repo index repo
        {helm} push --plain-http repo/demo-1.0.0.tgz oci://127.0.0.1:5000/charts >&2
        base64 repo/demo-1.0.0.tgz",
        dir = dir.display()
    ))?;
    let mut httpd = host.command("busybox");
    httpd.args(["httpd", "-f", "-p", "8080", "-h"]).arg(dir.join("repo")).arg("-c").arg(dir.join("httpd.conf"));
    Ok((archive, Running(httpd.spawn()?)))
}
