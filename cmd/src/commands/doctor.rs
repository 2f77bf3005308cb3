//! `minik8s doctor`: prints what is wrong in a cluster, and why.

mod local_machine;
mod print;
mod stopped;

use std::process::ExitCode;

use anyhow::Result;
use operations::diagnosis::{bundle::Bundle, examine, reader::Reader};

use crate::cli::{flags::doctor::Doctor, output, terminal::terminal};

pub async fn run(flags: Doctor) -> Result<ExitCode> {
    let admin = flags.server.connect()?;
    let bundle = flags.bundle.as_deref().map(Bundle::create).transpose()?;
    let reader = Reader::new(&admin);
    let local = local_machine::collect(&admin, &flags.server.cluster.data_dir());
    let outcome = examine(&reader, flags.namespace.as_deref(), flags.target.as_deref(), local).await?;
    output::report(flags.output, &outcome.report, |report| print::text(report, &outcome.scope))?;
    if let Some(bundle) = bundle {
        bundle.write(&reader, &outcome, terminal()).await?;
    }
    Ok(if outcome.report.findings.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
