//! What happens during an operation. `Display` gives one line, which is not yet escaped. Pure.

use std::{
    fmt::{self, Display, Formatter},
    time::Duration,
};

use utils::text::{count, size};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A step for one volume, or for several that belong together.
    Volume {
        volume: String,
        step: VolumeStep,
    },
    MovePlanned {
        volume: String,
        to: String,
        pods: usize,
    },
    Pod {
        namespace: String,
        name: String,
        step: PodStep,
    },
    Node {
        name: String,
        step: NodeStep,
    },
    /// A machine's state in an upgrade.
    Machine {
        name: String,
        state: String,
    },
    ObjectsCopied {
        done: usize,
        total: usize,
    },
    Retrying {
        cause: String,
        period: Duration,
    },
    /// Any other result, or what to do next.
    Info(String),
    /// A remark that is no part of the result.
    Notice(String),
    Warning(String),
    /// A part has failed, and the operation goes on with the others.
    Failure(String),
}

/// The steps of a move in their order, then those of backups and restores.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum VolumeStep {
    AlreadyOn { node: String },
    WouldMove { from: String, to: String },
    CheckingHolder,
    Moving { from: String, to: String },
    Continuing { from: String, to: String },
    PullingImages { node: String },
    Copying { pass: usize },
    Sent { bytes: u64, time: Duration },
    Waiting { reason: String },
    WaitingForBudget,
    StoppingPods,
    Verifying,
    Switching { to: String },
    DeletingSource { node: String },
    Moved { to: String },
    RollingBack,
    RolledBack { to: String },
    CreatedEmpty,
    Recovered { node: String, old_copy: String },

    Saved { bytes: u64, frozen_millis: Option<u64> },
    Restored { bytes: u64, node: String, earlier_backup: Option<String> },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PodStep {
    EvictionPlanned,
    Evicted,
    StillTerminating,
    Deleted,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeStep {
    CanBeDrained,
    Cordoned,
    Drained,
}

impl Display for Event {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Event::Volume { volume, step } => write!(f, "{volume}: {step}"),
            Event::MovePlanned { volume, to, pods } => {
                write!(f, "{volume} will move to node {to}, with {}", count(*pods, "pod"))
            }
            Event::Pod { namespace, name, step } => write!(f, "pod {namespace}/{name} {step}"),
            Event::Node { name, step } => write!(f, "node {name} {step}"),
            Event::Machine { name, state } => write!(f, "{name}: {state}"),
            Event::ObjectsCopied { done, total } => write!(f, "{done} of {}", count(*total, "object")),
            Event::Retrying { cause, period } => write!(f, "warning: {cause}; retrying for {} s", period.as_secs()),
            Event::Warning(text) => write!(f, "warning: {text}"),
            Event::Info(text) | Event::Notice(text) | Event::Failure(text) => f.write_str(text),
        }
    }
}

impl Display for VolumeStep {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            VolumeStep::AlreadyOn { node } => write!(f, "already on node {node}"),
            VolumeStep::WouldMove { from, to } => write!(f, "would move from node {from} to node {to} (dry run)"),
            VolumeStep::CheckingHolder => write!(f, "checking whether the command that began the move still runs"),
            VolumeStep::Moving { from, to } => write!(f, "moving from node {from} to node {to}"),
            VolumeStep::Continuing { from, to } => write!(f, "continuing the move from node {from} to node {to}"),
            VolumeStep::PullingImages { node } => write!(f, "pulling images on node {node}"),
            VolumeStep::Copying { pass } => write!(f, "copying (pass {pass})"),
            VolumeStep::Sent { bytes, time } => write!(f, "sent {} in {:.1} s", size(*bytes), time.as_secs_f64()),
            VolumeStep::Waiting { reason } => write!(f, "waiting: {reason}"),
            VolumeStep::WaitingForBudget => write!(f, "waiting for a PodDisruptionBudget"),
            VolumeStep::StoppingPods => write!(f, "stopping pods"),
            VolumeStep::Verifying => write!(f, "copying the rest and verifying"),
            VolumeStep::Switching { to } => write!(f, "switching to node {to}"),
            VolumeStep::DeletingSource { node } => write!(f, "deleting the source on node {node}"),
            VolumeStep::Moved { to } => write!(f, "moved to node {to}"),
            VolumeStep::RollingBack => write!(f, "rolling back"),
            VolumeStep::RolledBack { to } => write!(f, "rolled back to node {to}"),
            VolumeStep::CreatedEmpty => write!(f, "created empty, since the backup has no data of it"),
            VolumeStep::Recovered { node, old_copy } => {
                write!(f, "now on node {node}; its old copy is the volume {old_copy}")
            }

            VolumeStep::Saved { bytes, frozen_millis: None } => f.write_str(&size(*bytes)),
            VolumeStep::Saved { bytes, frozen_millis: Some(millis) } => {
                write!(f, "{}, frozen for {millis} ms", size(*bytes))
            }
            VolumeStep::Restored { bytes, node, earlier_backup: None } => {
                write!(f, "restored {} on node {node}", size(*bytes))
            }
            VolumeStep::Restored { bytes, node, earlier_backup: Some(id) } => {
                write!(f, "restored {} on node {node}, from the earlier backup {id}", size(*bytes))
            }
        }
    }
}

impl Display for PodStep {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            PodStep::EvictionPlanned => "will be evicted",
            PodStep::Evicted => "evicted",
            PodStep::StillTerminating => "is still terminating: not waiting for it",
            PodStep::Deleted => "deleted",
        })
    }
}

impl Display for NodeStep {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            NodeStep::CanBeDrained => "can be drained (dry run)",
            NodeStep::Cordoned => "cordoned",
            NodeStep::Drained => "drained",
        })
    }
}
