//! `minik8s undelete`: lists, restores and purges deleted objects and volumes.

use anyhow::Result;
use api::meta::time::{self, human_duration};
use jiff::Timestamp;
use operations::{
    diagnosis::target,
    undelete::{
        Name,
        list::{self, Listed, Listing},
        purge::{self, Scope},
        restore::{self, Options},
    },
};
use utils::text::fractional_size;

use crate::cli::{
    cluster_choice::Effect,
    flags::{ChangeOutput, undelete::Undelete},
    output, prompt,
    terminal::{self, terminal},
};

const HEADER: [&str; 10] = ["KIND", "NAMESPACE", "NAME", "ID", "DELETED", "EXPIRES", "OBJECTS", "DATA", "BY", "NOTE"];

pub async fn run(flags: Undelete) -> Result<()> {
    let Undelete { target, namespace, id, to_claim, allow_empty, yes, dry_run, .. } = flags;
    let is_change = !dry_run && (flags.purge || target.is_some());
    let admin = flags.server.connect(if is_change { Effect::change(yes) } else { Effect::Read })?;
    let name = target.as_deref().map(target::split).transpose()?.map(|(kind, name)| Name {
        kind: kind.to_owned(),
        namespace: namespace.as_deref().or(admin.namespace()).unwrap_or("default").to_owned(),
        name: name.to_owned(),
        id,
    });
    if flags.purge {
        let scope = name.map(Scope::One).or(namespace.map(Scope::Namespace)).unwrap_or(Scope::Everything);
        let confirm = |summary: &str| prompt::confirm(summary, "purged", yes);
        let change = ChangeOutput { output: flags.output }.begin();
        let options = purge::Options { dry_run, ignore_not_found: flags.ignore_not_found };
        purge::purge(admin, &scope, options, confirm, terminal()).await?;
        return change.finish_operation();
    }
    if let Some(name) = name {
        let change = ChangeOutput { output: flags.output }.begin();
        restore::restore(admin, &name, &Options { to_claim, allow_empty, dry_run }, terminal()).await?;
        return change.finish_operation();
    }
    let reporter = terminal::for_format(flags.output);
    let listing = list::list(admin, namespace.as_deref(), &reporter).await?;
    listing.warnings.iter().for_each(|warning| reporter.warning(warning));
    output::report(flags.output, &listing, |listing| {
        to_text(listing, namespace.as_deref(), Timestamp::now().as_second())
    })
}

fn to_text(listing: &Listing, namespace: Option<&str>, now: i64) -> String {
    match (listing.deletions.is_empty(), listing.disabled) {
        (true, true) => "This cluster keeps no deleted objects.\n".to_owned(),
        (true, false) => match namespace {
            Some(name) => {
                format!("The trash has nothing of the namespace {name:?}. Without -n, this lists all of it.\n")
            }
            None => "The trash is empty.\n".to_owned(),
        },
        (false, _) => output::table(HEADER, listing.deletions.iter().map(|deletion| row(deletion, now))),
    }
}

fn row(deletion: &Listed, now: i64) -> [String; HEADER.len()] {
    let or_dash = |text: &str| if text.is_empty() { "-" } else { text }.to_owned();
    let seconds_until = |text: &str| time::parse(text).unwrap_or(now) - now;
    let data = match (deletion.volumes, deletion.bytes) {
        (0, _) => "-".to_owned(),
        (_, None) => "unknown".to_owned(),
        (_, Some(bytes)) => fractional_size(bytes),
    };
    let mut notes = Vec::from_iter(deletion.exists.then_some("exists again"));
    notes.extend(deletion.unavailable.iter().map(String::as_str));
    [
        deletion.kind.to_lowercase().replace("persistentvolumeclaim", "pvc").replace("customresourcedefinition", "crd"),
        or_dash(&deletion.namespace),
        deletion.name.clone(),
        deletion.id.clone(),
        format!("{} ago", human_duration((-seconds_until(&deletion.deleted_at)).max(0))),
        format!("in {}", human_duration(seconds_until(&deletion.expires_at).max(0))),
        deletion.objects.to_string(),
        data,
        or_dash(&deletion.deleted_by),
        notes.join("; "),
    ]
}
