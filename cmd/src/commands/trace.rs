//! `minik8s trace`: explains the path of a connection.

use anyhow::{Result, bail};
use operations::{
    trace,
    trace::peer::{TraceDestination, TracePeer},
};

use crate::cli::{
    cluster_choice::Effect,
    flags::{Output, RunningServer},
    output,
    terminal::for_format,
};

pub async fn run(server: RunningServer, from: TracePeer, to: TraceDestination, format: Output) -> Result<()> {
    let trace = trace::trace(&server.connect(Effect::Read)?, from, to, &for_format(format)).await?;
    // The text is printed step by step.
    output::report(format, &trace, |_| String::new())?;
    match trace.failure {
        Some(failure) => bail!(failure),
        None => Ok(()),
    }
}
