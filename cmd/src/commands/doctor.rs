//! `minik8s doctor`: prints what is wrong in a cluster, and why.

mod local_machine;
mod print;
mod stopped;

use std::{
    env,
    io::{self, IsTerminal},
    process::ExitCode,
};

use anyhow::Result;
use doctor::{Finding, Scope, Severity};
use operations::diagnosis::{bundle::Bundle, examine, reader::Reader};

use crate::cli::{
    flags::{
        Output,
        doctor::{Doctor, FailOn},
    },
    output,
    terminal::terminal,
};

pub async fn run(flags: Doctor) -> Result<ExitCode> {
    let admin = flags.server.connect()?;
    let bundle = flags.bundle.as_deref().map(Bundle::create).transpose()?;
    let reader = Reader::new(&admin);
    let local = local_machine::collect(&admin, &flags.server.cluster.data_dir());
    let outcome = examine(&reader, flags.namespace.as_deref(), flags.target.as_deref(), local).await?;
    let is_terminal = io::stdout().is_terminal();
    let allows_color =
        env::var_os("NO_COLOR").is_none_or(|it| it.is_empty()) && env::var("TERM").as_deref() != Ok("dumb");
    let format = print::Format {
        is_short: is_terminal && !flags.full && !matches!(outcome.scope, Scope::Object(_)),
        has_color: is_terminal && allows_color,
        has_cluster_flag: flags.server.kubeconfig.is_some() || flags.server.context.is_some(),
    };
    match flags.output {
        // The text is escaped, and has colors.
        Output::Text => output::write_data(print::text(&outcome.report, &outcome.scope, format).as_bytes()),
        Output::Json => output::json(&outcome.report)?,
    }
    if let Some(bundle) = bundle {
        bundle.write(&reader, &outcome, terminal()).await?;
    }
    let fails = |finding: &Finding| flags.fail_on == FailOn::Warning || finding.severity == Severity::Error;
    Ok(if outcome.report.findings.iter().any(fails) { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}
