//! `minik8s doctor`: prints what is wrong in a cluster, and why.

mod local_machine;
mod print;
mod stopped;

use std::process::ExitCode;

use anyhow::Result;

use crate::{
    admin_client::AdminClient,
    cli::{
        flags::{Output, doctor::Doctor},
        output,
    },
    operations::diagnosis::{bundle::Bundle, examine, reader::Reader},
};

pub async fn run(flags: Doctor) -> Result<ExitCode> {
    let admin = AdminClient::for_user(&flags.server)?;
    let bundle = flags.bundle.as_deref().map(Bundle::create).transpose()?;
    let reader = Reader::new(&admin);
    let local = local_machine::collect(&admin, &flags.server.cluster.data_dir());
    let outcome = examine(&reader, flags.namespace.as_deref(), flags.target.as_deref(), local).await?;
    let text = match flags.output {
        Output::Json => serde_json::to_string_pretty(&outcome.report)? + "\n",
        Output::Text => print::text(&outcome.report, &outcome.scope),
    };
    output::write_stdout(text.as_bytes())?;
    if let Some(bundle) = bundle {
        bundle.write(&reader, &outcome).await?;
    }
    Ok(if outcome.report.findings.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
